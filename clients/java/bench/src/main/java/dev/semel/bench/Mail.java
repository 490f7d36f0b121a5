package dev.semel.bench;

import com.fasterxml.jackson.databind.ObjectMapper;
import dev.semel.DurableFunctions;
import dev.semel.ImportSummary;
import dev.semel.Importer;
import dev.semel.SemelClient;
import dev.semel.Steps;
import dev.semel.servlet.IdempotencyFilter;
import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.util.List;
import java.util.Map;
import org.apache.catalina.Context;
import org.apache.catalina.LifecycleException;
import org.apache.catalina.startup.Tomcat;

/**
 * One mail through each way into Semel. benches/checkout/features.py describes the routes. It uses Tomcat, because the
 * middleware is a servlet filter.
 */
public final class Mail {
    private static final ObjectMapper JSON = new ObjectMapper();

    record Item(String sku, int quantity) {
    }

    record Order(String id, List<Item> items) {
    }

    interface Route {
        int call(Order order, String key) throws IOException;
    }

    private Mail() {
    }

    private static int send(Order order) throws IOException {
        return Shop.post("/mails", order.id(), "");
    }

    private static int oneStep(Steps steps, Order order) throws IOException {
        return steps.once("mail", int.class, () -> send(order));
    }

    private static int importRows(SemelClient semel, Order order) throws IOException {
        ImportSummary summary = Importer.<Item>builder(semel)
                .request((item, r) -> r.operation("row").key(order.id() + " " + item.sku()).payload(item))
                .build()
                .run(order.items(), _ -> { });
        if (!summary.isComplete()) {
            throw new IOException("The import ended with " + summary);
        }
        return send(order);
    }

    private static Map<String, Route> routes(SemelClient semel) {
        DurableFunctions functions = DurableFunctions.of(semel);
        var durable = functions.register("durable", Order.class, Integer.class, Mail::oneStep);
        var manySteps = functions.register("steps", Order.class, Integer.class, (steps, order) -> {
            for (Item item : order.items()) {
                steps.once(item.sku(), () -> { });
            }
            return oneStep(steps, order);
        });
        var each = functions.register("each", Order.class, Integer.class, (steps, order) -> {
            steps.each("items", order.items(), Item::sku, (_, _) -> { });
            return oneStep(steps, order);
        });
        functions.startWorker();
        return Map.of(
                "/plain", (order, _) -> send(order),
                "/middleware", (order, _) -> send(order),
                "/run", (order, key) -> semel
                        .runOnce(r -> r.operation("run").key(key).payload(order), Integer.class, _ -> send(order))
                        .value(),
                "/durable", (order, key) -> durable.call(order, key, "anonymous"),
                "/steps", (order, key) -> manySteps.call(order, key, "anonymous"),
                "/each", (order, key) -> each.call(order, key, "anonymous"),
                "/import", (order, _) -> importRows(semel, order));
    }

    private static HttpServlet servlet(Route route) {
        return new HttpServlet() {
            @Override
            protected void doPost(HttpServletRequest request, HttpServletResponse response) throws IOException {
                Order order = JSON.readValue(request.getInputStream(), Order.class);
                int mail = route.call(order, request.getHeader("Idempotency-Key"));
                response.setContentType("application/json");
                response.getOutputStream().print("{\"mail\":" + mail + "}");
            }
        };
    }

    public static void main(String[] args) throws LifecycleException {
        System.setProperty("http.maxConnections", System.getenv("POOL_SIZE"));
        SemelClient semel = SemelClient.create();
        Tomcat tomcat = new Tomcat();
        tomcat.setPort(Integer.parseInt(System.getenv("PORT")));
        tomcat.getConnector().setProperty("address", "127.0.0.1");
        tomcat.getConnector().setProperty("maxKeepAliveRequests", "-1");
        Context context = tomcat.addContext("", null);
        context.addServletContainerInitializer((_, servlets) -> {
            routes(semel).forEach((path, route) -> servlets.addServlet(path, servlet(route)).addMapping(path));
            IdempotencyFilter.builder(semel).principal(_ -> "anonymous").build().register(servlets, "/middleware");
        }, null);
        tomcat.start();
        tomcat.getServer().await();
    }
}
