package dev.semel.bench;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.ObjectMapper;
import com.sun.net.httpserver.HttpHandler;
import com.sun.net.httpserver.HttpServer;
import com.zaxxer.hikari.HikariDataSource;
import dev.semel.DurableFunctions;
import dev.semel.JdbcReceipts;
import dev.semel.SemelClient;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.URI;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.concurrent.Executors;

/**
 * The application that benches/checkout/run measures. It serves /plain, and /NAME for each argument NAME=ENDPOINTS. It
 * uses the JDK's HTTP server, because Spring Boot takes minutes to warm up on a small machine.
 */
public final class Shop {
    private static final Duration WINDOW = Duration.ofHours(23);
    private static final String PROVIDER_URL = System.getenv("PROVIDER_URL");
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final HikariDataSource POOL = new HikariDataSource();

    record Cart(String id) {
    }

    record Purchase(int order, int charge, int mail) {
    }

    interface Checkout {
        Purchase call(String cart, String key) throws IOException, SQLException;
    }

    private Shop() {
    }

    private static int insert(Connection db, String cart) throws SQLException {
        try (var statement = db.prepareStatement("INSERT INTO orders (cart) VALUES (?) RETURNING id")) {
            statement.setString(1, cart);
            var rows = statement.executeQuery();
            rows.next();
            return rows.getInt(1);
        }
    }

    static int post(String path, String cart, String key) throws IOException {
        var request = URI.create(PROVIDER_URL + path).toURL().openConnection();
        request.setRequestProperty("Idempotency-Key", key);
        request.setDoOutput(true);
        request.getOutputStream().write(cart.getBytes(UTF_8));
        try (var body = request.getInputStream()) {
            return Integer.parseInt(new String(body.readAllBytes(), UTF_8));
        }
    }

    private static Purchase unprotected(String cart, String key) throws IOException, SQLException {
        int order;
        try (Connection db = POOL.getConnection()) {
            db.setAutoCommit(false);
            order = insert(db, cart);
            db.commit();
        }
        return new Purchase(order, post("/charges", cart, key), post("/mails", cart, ""));
    }

    private static Checkout durable(String endpoints) throws SQLException {
        SemelClient semel = SemelClient.builder().endpoints(endpoints.split(",")).build();
        JdbcReceipts receipts = JdbcReceipts.create(semel, POOL);
        receipts.createTable();
        DurableFunctions functions = DurableFunctions.of(semel);
        var checkout = functions.register("checkout", String.class, Purchase.class, (steps, cart) -> new Purchase(
                steps.transaction("order", receipts, int.class, db -> insert(db, cart)),
                steps.resend("charge", WINDOW, int.class, key -> post("/charges", cart, key)),
                steps.once("mail", int.class, () -> post("/mails", cart, ""))));
        functions.startWorker();
        return (cart, key) -> checkout.call(cart, key, "anonymous");
    }

    private static HttpHandler route(Checkout checkout) {
        return exchange -> {
            try (exchange) {
                Cart cart = JSON.readValue(exchange.getRequestBody(), Cart.class);
                String key = exchange.getRequestHeaders().getFirst("Idempotency-Key");
                byte[] body = JSON.writeValueAsBytes(checkout.call(cart.id(), key));
                exchange.getResponseHeaders().set("Content-Type", "application/json");
                exchange.sendResponseHeaders(200, body.length);
                exchange.getResponseBody().write(body);
            } catch (IOException | SQLException | RuntimeException error) {
                error.printStackTrace(); // The closed connection fails the run.
            }
        };
    }

    public static void main(String[] args) throws IOException, SQLException {
        System.setProperty("sun.net.httpserver.nodelay", "true");
        System.setProperty("http.maxConnections", System.getenv("POOL_SIZE"));
        URI database = URI.create(System.getenv("POSTGRES_URL"));
        POOL.setJdbcUrl("jdbc:" + database.toString().replace(database.getUserInfo() + "@", ""));
        POOL.setUsername(database.getUserInfo());
        POOL.setMaximumPoolSize(Integer.parseInt(System.getenv("POOL_SIZE")));

        HttpServer server = HttpServer.create();
        server.createContext("/plain", route(Shop::unprotected));
        for (String cluster : args) {
            String[] parts = cluster.split("=", 2);
            server.createContext("/" + parts[0], route(durable(parts[1])));
        }
        server.setExecutor(Executors.newCachedThreadPool());
        server.bind(new InetSocketAddress("127.0.0.1", Integer.parseInt(System.getenv("PORT"))), 0);
        server.start();
    }
}
