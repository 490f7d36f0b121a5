package shop;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.net.CookieManager;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;

/** A logged-in customer. */
class Browser {
    private final HttpClient http = HttpClient.newBuilder().cookieHandler(new CookieManager()).build();
    private final int port;

    Browser(int port, String name) {
        this.port = port;
        var login = post("/login", "application/x-www-form-urlencoded", "password=secret&username=" + name);
        assertEquals(204, send(login).statusCode());
    }

    HttpResponse<String> order(String key) {
        return order(key, "visa");
    }

    HttpResponse<String> order(String key, String card) {
        String cart = "{\"product\":\"tea\",\"card\":\"" + card + "\"}";
        return send(post("/orders", "application/json", cart).header("Idempotency-Key", key));
    }

    void logOut() {
        send(post("/logout", "text/plain", ""));
    }

    private HttpRequest.Builder post(String path, String type, String body) {
        return HttpRequest.newBuilder(URI.create("http://127.0.0.1:" + port + path))
                .timeout(Duration.ofMinutes(2))
                .header("Content-Type", type)
                .POST(HttpRequest.BodyPublishers.ofString(body));
    }

    private HttpResponse<String> send(HttpRequest.Builder request) {
        return http.sendAsync(request.build(), HttpResponse.BodyHandlers.ofString()).join();
    }
}
