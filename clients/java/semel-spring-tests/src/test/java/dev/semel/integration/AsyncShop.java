package dev.semel.integration;

import dev.semel.DurableFunction;
import dev.semel.DurableFunctions;
import dev.semel.JdbcReceipts;
import dev.semel.Steps;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import org.springframework.boot.SpringApplication;
import org.springframework.context.annotation.Import;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.scheduling.annotation.Async;
import org.springframework.scheduling.annotation.EnableAsync;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestParam;
import org.springframework.web.bind.annotation.RestController;

/**
 * The process that {@link AsyncHostTest} ends. Its route calls a durable function in an {@code @Async} method, and the
 * function runs steps in others. The table {@code effects} stands for the providers.
 */
@RestController
@EnableAsync
@Import(AsyncShop.Tasks.class)
@AutoConfigured("TomcatServletWebServer|DispatcherServlet|WebMvc|Lifecycle|TaskExecution"
        + "|DataSource|DataSourceTransactionManager|JdbcTemplate")
class AsyncShop {
    private static final int MAILS = 4;

    private final JdbcTemplate sql;
    private final JdbcReceipts receipts;
    private final Tasks tasks;
    private final DurableFunction<String, String> checkout;

    AsyncShop(DurableFunctions functions, JdbcReceipts receipts, JdbcTemplate sql, Tasks tasks) {
        this.sql = sql;
        this.receipts = receipts;
        this.tasks = tasks;
        this.checkout = functions.register("checkout", String.class, String.class, this::checkOut);
    }

    static class Tasks {
        @Async
        public <T> CompletableFuture<T> run(Callable<T> task) throws Exception {
            return CompletableFuture.completedFuture(task.call());
        }
    }

    public static void main(String[] args) throws IOException {
        var context = SpringApplication.run(AsyncShop.class, args);
        DurableFunctions functions = context.getBean(DurableFunctions.class);
        functions.startWorker();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> announceExit(functions)));
        Files.writeString(Path.of(args[0]), context.getEnvironment().getProperty("local.server.port"));
        // Ends with the test, even if that is killed.
        System.in.read();
        Runtime.getRuntime().halt(0);
    }

    /** A worker refuses to start once it knows of the exit. */
    private static void announceExit(DurableFunctions functions) {
        try {
            while (true) {
                functions.startWorker();
                Thread.sleep(10);
            }
        } catch (IllegalStateException | InterruptedException e) {
            System.out.println("the exit has begun");
        }
    }

    @PostMapping("/checkout")
    void post(@RequestParam String order) throws Exception {
        tasks.run(() -> checkout.call(order, order, "ann"));
    }

    @PostMapping("/start")
    void start(@RequestParam String order) {
        checkout.start(order, order, "ann");
    }

    private String checkOut(Steps steps, String order) throws Exception {
        steps.transaction("order", receipts, int.class, db -> record(order, "order", null));
        steps.map(List.of("card", "voucher"), part -> tasks.run(() -> steps.forItem(part).resend(
                "charge", Duration.ofHours(1), int.class, key -> send(order, part, key))).join());
        for (int mail = 0; mail < MAILS; mail++) {
            String name = "mail" + mail;
            steps.once(name, int.class, () -> send(order, name, null));
        }
        return "done";
    }

    /** Has the effect, and then waits for as long as the test keeps its answer back. */
    private int send(String order, String effect, String key) throws InterruptedException {
        record(order, effect, key);
        while (!sql.queryForList("SELECT 1 FROM slow WHERE id = ? AND effect = ?", order, effect).isEmpty()) {
            Thread.sleep(50);
        }
        return 1;
    }

    private int record(String order, String effect, String key) {
        return sql.update("INSERT INTO effects VALUES (?, ?, ?, ?) ON CONFLICT DO NOTHING",
                order, effect, key, ProcessHandle.current().pid());
    }
}
