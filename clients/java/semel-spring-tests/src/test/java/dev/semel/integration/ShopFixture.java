package dev.semel.integration;

import static java.nio.charset.StandardCharsets.UTF_8;

import dev.semel.junit.SemelExtension;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.Base64;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.boot.test.util.TestPropertyValues;
import org.springframework.boot.test.web.server.LocalServerPort;
import org.springframework.context.ApplicationContext;
import org.springframework.context.ApplicationContextInitializer;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.test.context.ContextConfiguration;

/** The running shop, on the driver that {@code test.driver} names. Spring caches it between test classes. */
@SpringBootTest(classes = Shop.class, webEnvironment = SpringBootTest.WebEnvironment.RANDOM_PORT, properties = {
    "server.address=127.0.0.1", "server.shutdown=immediate", "spring.jpa.hibernate.ddl-auto=update",
    "semel.receipts.create-table=true", "management.endpoint.health.show-details=always",
    "semel.http.credential-headers=Authorization", "semel.http.release-on=401"})
@ContextConfiguration(initializers = ShopFixture.FreshDatabase.class)
abstract class ShopFixture {
    @RegisterExtension
    static SemelExtension semel = new SemelExtension();
    static final HttpClient HTTP = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();

    @LocalServerPort
    int port;
    @Autowired
    JdbcTemplate sql;
    @Autowired
    ApplicationContext context;

    @BeforeEach
    void reset() {
        Shop.EFFECTS.set(0);
        Shop.DENYING.clear();
        sql.update("DELETE FROM purchase");
    }

    HttpRequest request(String path, String user, String... headers) {
        HttpRequest.Builder request = HttpRequest.newBuilder(URI.create("http://127.0.0.1:" + port + path))
                .header("Idempotency-Key", "k").POST(HttpRequest.BodyPublishers.noBody());
        if (user != null) {
            request.header("Authorization", basic(user));
        }
        return (headers.length == 0 ? request : request.headers(headers)).build();
    }

    HttpResponse<String> post(String path, String user, String... headers) throws Exception {
        return HTTP.send(request(path, user, headers), HttpResponse.BodyHandlers.ofString());
    }

    static String basic(String user) {
        return "Basic " + Base64.getEncoder().encodeToString((user + ":secret").getBytes(UTF_8));
    }

    static class FreshDatabase implements ApplicationContextInitializer<ConfigurableApplicationContext> {
        @Override
        public void initialize(ConfigurableApplicationContext starting) {
            String driver = starting.getEnvironment().getProperty("test.driver", "postgresql");
            TestPropertyValues.of("spring.datasource.url=" + Database.create(driver)).applyTo(starting);
        }
    }
}
