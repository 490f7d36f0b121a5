package dev.semel.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.semel.SemelClientBuilder;
import java.util.Map;
import org.junit.jupiter.api.Test;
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
    void aRollingUpgradeStopsStartup() {
        Binder binder = new Binder(new MapConfigurationPropertySource(Map.of("semel.http.upgrade", "rolling")));
        assertThatThrownBy(() -> binder.bind("semel.http", HttpProperties.class)).rootCause()
                .hasMessageContaining("was removed: stop every instance of 0.2.0");
    }
}
