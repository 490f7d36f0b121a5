package dev.semel.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.semel.SemelClientBuilder;
import dev.semel.servlet.Upgrade;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.springframework.boot.context.properties.bind.BindException;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.source.MapConfigurationPropertySource;

class SemelPropertiesTest {
    private static SemelClientBuilder bind(Map<String, String> properties) {
        return new Binder(new MapConfigurationPropertySource(properties))
                .bindOrCreate("semel", SemelProperties.class).toBuilder();
    }

    @Test
    void sharesRequestsUnlessThePropertySaysOtherwise() {
        assertThat(bind(Map.of())).hasFieldOrPropertyWithValue("shareRequests", true);
        assertThat(bind(Map.of("semel.share-requests", ""))).hasFieldOrPropertyWithValue("shareRequests", true);
        assertThat(bind(Map.of("semel.share-requests", "off"))).hasFieldOrPropertyWithValue("shareRequests", false);
    }

    @Test
    void anUnknownUpgradeStopsStartup() {
        assertThat(bindUpgrade("read")).isEqualTo(Upgrade.READ);
        assertThat(bindUpgrade(" Done ")).isEqualTo(Upgrade.DONE);
        assertThat(bindUpgrade("")).isNull();
        assertThatThrownBy(() -> bindUpgrade("rolling")).isInstanceOf(BindException.class);
    }

    private static Upgrade bindUpgrade(String value) {
        return new Binder(new MapConfigurationPropertySource(Map.of("semel.http.upgrade", value)))
                .bindOrCreate("semel.http", HttpProperties.class).upgrade();
    }
}
