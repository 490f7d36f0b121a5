package shop;

import static org.junit.jupiter.api.Assertions.assertEquals;

import dev.semel.junit.SemelExtension;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.boot.test.web.server.LocalServerPort;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.test.context.DynamicPropertyRegistry;
import org.springframework.test.context.DynamicPropertySource;
import org.springframework.web.client.RestClient;

@SpringBootTest(
        webEnvironment = SpringBootTest.WebEnvironment.RANDOM_PORT,
        properties = "server.address=127.0.0.1")
abstract class ShopFixture {
    @RegisterExtension
    static SemelExtension semel = new SemelExtension();

    static final Path MAILS = Path.of("target/mail.txt");
    static String providerUrl;

    @LocalServerPort
    int port;

    @Autowired
    JdbcTemplate sql;

    @Autowired
    Purchases purchases;

    private int earlierCharges;

    @DynamicPropertySource
    static void startProvider(DynamicPropertyRegistry properties) throws IOException {
        Process provider = new ProcessBuilder("python3", "../provider.py", "0")
                .redirectError(ProcessBuilder.Redirect.DISCARD).start();
        Runtime.getRuntime().addShutdownHook(new Thread(provider::destroy));
        providerUrl = provider.inputReader().readLine().replace("listening on ", "");
        properties.add("provider.url", () -> providerUrl);
        properties.add("mail.file", MAILS::toString);
    }

    private int charges() {
        return RestClient.create(providerUrl).get().uri("/charges").retrieve().body(int.class);
    }

    /** This many orders, charges and mails. */
    void assertEffects(int count) throws IOException {
        assertEquals(List.of(count, count, count),
                List.of((int) purchases.count(), charges() - earlierCharges, Files.readAllLines(MAILS).size()));
    }

    @BeforeEach
    void fillTheShop() throws IOException {
        earlierCharges = charges();
        Files.writeString(MAILS, "");
        sql.execute("TRUNCATE customer, product, purchase");
        sql.execute("INSERT INTO customer (name, password) VALUES ('a', '{noop}secret'), ('b', '{noop}secret')");
        sql.execute("INSERT INTO product (name, stock) VALUES ('tea', 9)");
    }
}
