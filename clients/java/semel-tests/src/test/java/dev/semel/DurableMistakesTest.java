package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertAll;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.semel.exception.DeclinedException;
import dev.semel.exception.LaterException;
import dev.semel.exception.NoEffectException;
import dev.semel.exception.PendingException;
import dev.semel.exception.SemelException;
import dev.semel.servlet.ErrorAnswer;
import java.io.IOException;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.logging.Logger;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Common ways to pass on an exception in Java, and what the caller and the operator then see. */
class DurableMistakesTest extends DurableFixture {
    private final Logger log = Logger.getLogger("dev.semel.SemelClient");
    private final List<String> logged = new CopyOnWriteArrayList<>();

    @BeforeEach
    void readLog() {
        log.setFilter(entry -> !logged.add(entry.getMessage()));
    }

    @AfterEach
    void restoreLog() {
        log.setFilter(null);
    }

    @Test
    void anExceptionIsNeverTheDataThatTheCallerSees() {
        IOException cause = new IOException("402 for the key sk_live_1");
        for (Object data : List.of(cause, Map.of("error", cause))) {
            var checkout = deploy(Void.class, (steps, none) -> steps.once("charge", String.class, () -> {
                throw new DeclinedException(data);
            }));
            assertThat(assertThrows(DeclinedException.class, () -> checkout.call(null, data.hashCode(), "ann")).json())
                    .isEqualTo("null");
            assertThatThrownBy(() -> new LaterException(HOUR, data)).hasMessageContaining("stack trace");
        }
        assertThat(logged).anyMatch(line -> line.contains("stack trace")).noneMatch(line -> line.contains("sk_live"));
    }

    @Test
    void theReasonNamesWhatTheApplicationHasWrapped() {
        for (var hidden : List.of(new DeclinedException("no"), new NoEffectException(), new LaterException(HOUR))) {
            String name = hidden.getClass().getSimpleName();
            var checkout = deploy(Void.class, (steps, none) -> steps.resend("charge", HOUR, String.class, key -> {
                throw new IllegalStateException("sk_live_1", hidden);
            }));
            assertThat(assertThrows(PendingException.class, () -> checkout.call(null, name, "ann")).reason())
                    .contains("IllegalStateException, which hides a " + name).doesNotContain("sk_live");
        }
    }

    @Test
    void whatAFutureHasWrappedIsNotCalledHidden() {
        var checkout = deploy(Void.class, (steps, none) -> {
            steps.once("order", () -> effects.add("order"));
            return steps.once("charge", String.class, () -> {
                throw new CompletionException(new NoEffectException());
            });
        });
        assertThat(assertThrows(PendingException.class, () -> checkout.call(null, "k", "ann")).reason())
                .doesNotContain("hides");
    }

    @Test
    void aRefusalThatMayHaveMissedItsCatchHoldsTheCall() {
        var checkout = deploy(String.class, (steps, way) -> {
            steps.once("charge", () -> effects.add("charge"));
            CountDownLatch started = new CountDownLatch(1);
            Thread function = Thread.currentThread();
            Runnable ship = () -> steps.once("ship", () -> {
                started.countDown();
                if (way.equals("left")) {
                    awaitReturn(function);
                }
                throw new DeclinedException("no");
            });
            switch (way) {
                case "plain" -> ship.run();
                case "joined" -> CompletableFuture.runAsync(ship).join();
                case "item" -> steps.map(List.of(1), item -> CompletableFuture.runAsync(ship).join());
                default -> {
                    CompletableFuture.runAsync(ship);
                    started.await();
                }
            }
            return "shipped";
        });
        assertThrows(DeclinedException.class, () -> checkout.call("plain", "plain", "ann"));
        assertAll(Stream.of("joined", "item", "left").map(way -> () -> {
            PendingException pending = assertThrows(PendingException.class, () -> checkout.call(way, way, "ann"), way);
            assertThat(pending.held()).as(way).contains("code");
            assertThat(pending.reason()).as(way).contains("steps.map");
        }));
    }

    private static void awaitReturn(Thread function) {
        assertDoesNotThrow(() -> Fixtures.await(() -> Stream.of(function.getStackTrace())
                .noneMatch(frame -> frame.getMethodName().equals("runFunction"))));
    }

    @Test
    void aClosedClientAsksForARetry() {
        var checkout = deploy(Void.class, (steps, none) -> "done");
        client.close();
        ErrorAnswer answer = ErrorAnswer.of(assertThrows(SemelException.class, () -> checkout.call(null, "k", "ann")));
        assertThat(answer.status()).isEqualTo(503);
        assertThat(answer.headers()).containsEntry("x-should-retry", "true");
    }

    @Test
    void aFailedOptionalStepAndAFailedCheckNameTheirCall() throws Exception {
        var checkout = deploy(Void.class, (steps, none) -> {
            steps.optional().once("mail", () -> {
                throw new IOException();
            });
            return steps.once("ship", String.class, () -> {
                throw new IOException();
            }, Check.of(HOUR, key -> {
                throw new IOException();
            }));
        });
        Fixtures.await(() -> {
            assertThrows(PendingException.class, () -> checkout.call(null, "k", "ann"));
            return logged.stream().anyMatch(line -> line.startsWith("The check"));
        });
        assertThat(logged).filteredOn(line -> line.contains("optional step 'mail'") || line.startsWith("The check"))
                .hasSizeGreaterThan(1).allMatch(line -> line.contains("operation=checkout key_hash="));
    }
}
