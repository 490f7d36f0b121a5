package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.semel.exception.UnavailableException;
import dev.semel.exception.UnrecordedException;
import dev.semel.internal.Background;
import dev.semel.junit.SemelExtension;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Phaser;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.function.Executable;

/** Late reports of imports, their events, and the JVM's exit. conformance/clients has the rules of the queue. */
@ExtendWith(SemelExtension.class)
class ReportQueueTest {
    private final SemelClientBuilder builder = Fixtures.builder(Fixtures.KIT.endpoint());
    private final Phaser handler = new Phaser(2);

    /** Takes the store down while the handler of the call is in {@link #pause}. */
    private void assertUnrecorded(Runnable call, Executable whileDown) {
        CompletableFuture<Void> running = CompletableFuture.runAsync(call, task -> Background.daemon(task).start());
        assertDoesNotThrow(() -> handler.awaitAdvanceInterruptibly(handler.arrive()));
        Fixtures.KIT.storeDown(() -> {
            handler.forceTermination();
            assertThatThrownBy(running::get).hasCauseInstanceOf(UnrecordedException.class);
            whileDown.execute();
        });
    }

    private int pause() {
        handler.arriveAndAwaitAdvance();
        handler.arriveAndAwaitAdvance();
        return 7;
    }

    @Test
    void eventsTellOfAnOutage() {
        List<String> events = new CopyOnWriteArrayList<>();
        SemelClient client = builder.onEvent(event -> events.add(event.toString())).build();
        RunRequest request = Fixtures.request("outage").build();
        assertUnrecorded(() -> client.runOnce(request, int.class, claim -> pause()),
                () -> assertThrows(UnavailableException.class, () -> client.claim(request)));
        assertThat(client.runOnce(request, int.class, claim -> 8).value()).isEqualTo(7);
        assertThat(events).containsSubsequence("call complete outage unavailable", "report complete outage queued",
                "run run outage unrecorded", "run run outage unavailable", "run run outage replayed");
    }

    @Test
    void closeDrainsTheOutcomesOfAnImport() {
        try (SemelClient client = builder.drainTimeout(Fixtures.PATIENCE).build()) {
            Importer<String> importer =
                    Importer.<String>builder(client).request((id, r) -> r.operation("late").key(id).payload(1)).build();
            assertUnrecorded(() -> importer.run(List.of("a", "b"), row -> pause()), () -> { });
        }
        assertThat(Fixtures.get("late", "a").path("state").asText()).isEqualTo("completed");
    }

    @Test
    void theJvmWaitsForARunningHandlerBeforeItExits() throws Exception {
        Process child = new ProcessBuilder(System.getProperty("java.home") + "/bin/java", "-XX:TieredStopAtLevel=1",
                "-XX:+UseSerialGC", "-cp", System.getProperty("java.class.path"), Exiting.class.getName(),
                Fixtures.KIT.endpoint()).redirectErrorStream(true).start();
        assertThat(child.getInputStream()).asString(UTF_8).doesNotContain("shutdown");
        assertThat(Fixtures.get("exit", "k").path("state").asText()).isEqualTo("completed");
    }

    static class Exiting {
        public static void main(String[] args) throws InterruptedException {
            SemelClient client = new SemelClientBuilder(Map.of("SEMEL_ENDPOINT", args[0])).build();
            client.runOnce(r -> r.operation("exit").key("k").payload(1), int.class, claim -> {
                new Thread(() -> System.exit(0)).start();
                Thread.sleep(1000);
                return 1;
            });
        }
    }
}
