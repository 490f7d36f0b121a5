package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.exception.DeclinedException;
import dev.semel.exception.NotStoredException;
import dev.semel.exception.PendingException;
import dev.semel.internal.stored.Digests;
import dev.semel.junit.SemelExtension;
import java.io.IOException;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.stream.IntStream;
import org.h2.jdbcx.JdbcDataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** What is Java's own in durable functions. The generated handlers cover the rules that all SDKs share. */
@ExtendWith(SemelExtension.class)
class DurableTest {
    private final List<SemelClient> clients = new ArrayList<>();
    private final List<Object> effects = new CopyOnWriteArrayList<>();
    private final List<SemelEvent> events = new CopyOnWriteArrayList<>();
    private SemelClient client;

    record Cart(String item) {
    }

    record GiftCart(String item, String note) {
    }

    /** Stands for a new process with this code. */
    private <I> DurableFunction<I, String> deploy(Class<I> input, DurableFunction.Body<I, String> body) {
        client = Fixtures.builder(Fixtures.KIT.endpoint()).onEvent(events::add).build();
        clients.add(client);
        return DurableFunctions.of(client).register("checkout", input, String.class, body);
    }

    @AfterEach
    void close() {
        clients.forEach(SemelClient::close);
    }

    @Test
    void aWorkerFinishesAfterACrashWithTheFirstRead() throws Exception {
        AtomicInteger price = new AtomicInteger(5);
        var checkout = deploy(Cart.class, (steps, cart) -> {
            int cents = steps.retry("price", int.class, price::getAndIncrement);
            return steps.resend("charge", Duration.ofHours(1), String.class, key -> {
                if (effects.isEmpty()) {
                    Fixtures.KIT.crashAfterEffect();
                }
                effects.add(Steps.uuidOf(key));
                return cart.item() + cents;
            });
        });
        assertThrows(PendingException.class, () -> checkout.call(new Cart("tea"), "k", "ann"));
        DurableFunctions.of(client).startWorker();
        Fixtures.await(() -> client.status(r -> r.operation("checkout").key("k").principal("ann")).outcome()
                .isPresent());
        assertThat(checkout.call(new Cart("tea"), "k", "ann")).isEqualTo("tea5");
        assertThat(effects).containsExactly(effects.get(0), effects.get(0));
        assertThat(checkout.call(new Cart("tea"), "k", "bob")).isEqualTo("tea6");
    }

    @ParameterizedTest
    @CsvSource({"16, 1, 0", "18, 1, 1", "1, 16384, 1"})
    void readsAreClaimedOnlyBeyondTheirLimits(int count, int bytes, int claims) {
        AtomicInteger attempts = new AtomicInteger();
        var checkout = deploy(Void.class, (steps, none) -> {
            for (int item = 0; item < count; item++) {
                steps.forItem(item).retry("price", String.class, () -> effects.add("read") + "x".repeat(bytes));
            }
            steps.once("charge", () -> effects.add("charge"));
            if (attempts.incrementAndGet() == 1) {
                throw new IOException();
            }
            return "done";
        });
        assertThrows(PendingException.class, () -> checkout.call(null, "k", "ann"));
        List<SemelEvent> ofReads = events.stream().filter(event -> "price".equals(event.operation())).toList();
        assertThat(ofReads).filteredOn(event -> event.name().equals("claim")).hasSize(claims);
        assertThat(ofReads).filteredOn(event -> event.result().equals("ran")).hasSize(count);
        assertThat(checkout.call(null, "k", "ann")).isEqualTo("done");
        assertThat(effects).hasSize(count + 1);
    }

    @Test
    void aReadKeepsTheRulesOfAStep() {
        var checkout = deploy(Boolean.class, (steps, nests) -> {
            for (int turn = 0; turn < 2; turn++) {
                catchThrowable(() -> steps.retry("price", boolean.class,
                        () -> nests && steps.once("inner", boolean.class, () -> effects.add("inner"))));
            }
            return "" + steps.once("charge", boolean.class, () -> effects.add("charge"));
        });
        assertThatThrownBy(() -> checkout.call(true, "k", "ann")).hasMessageContaining("inside the step");
        assertThatThrownBy(() -> checkout.call(false, "k", "ann")).hasMessageContaining("two steps");
        assertThat(effects).isEmpty();
        assertThat(events).filteredOn(event -> "price".equals(event.operation()))
                .extracting(SemelEvent::result).containsExactly("no_effect", "ran");
    }

    @Test
    void anInputThatCannotBeStoredIsRefusedBeforeAnyEffect() {
        var checkout = deploy(Object.class, (steps, input) -> "" + effects.add(input));
        assertThatThrownBy(() -> checkout.call(new Cart("tea"), "k", "ann")).hasMessageContaining("exact types");
        assertThatThrownBy(() -> checkout.call("x".repeat(64 << 10), "k", "ann")).hasMessageContaining("pass its id");
        assertThatThrownBy(() -> DurableFunctions.of(client).register("pay", Cart.class, Cart.class,
                (steps, cart) -> cart, "POST /orders/{id}")).hasMessageContaining("off the route");
        assertThat(effects).isEmpty();
    }

    @Test
    void anUnusableResultEndsTheAttemptUntilItsTypeIsDeclared() {
        var untyped = deploy(Void.class, (steps, none) -> {
            try {
                return "" + steps.once("charge", Object.class, () -> new Cart("tea"));
            } catch (RuntimeException e) {
                return "" + steps.once("backup", boolean.class, () -> effects.add("backup"));
            }
        });
        assertThatThrownBy(() -> untyped.call(null, "k", "ann")).isInstanceOf(PendingException.class)
                .hasMessageContainingAll("`charge`", "exact type");
        var typed = deploy(Void.class, (steps, none) -> steps.once("charge", Cart.class, () -> null).item());
        assertThat(typed.call(null, "k", "ann")).isEqualTo("tea");
        assertThat(effects).isEmpty();
        var large = deploy(Void.class, (steps, none) -> "x".repeat(2 << 20));
        assertThrows(NotStoredException.class, () -> large.call(null, "other", "ann"));
    }

    @Test
    void olderCodeFinishesACallOnlyIfItsNewFieldIsEmpty() throws Exception {
        var newer = deploy(GiftCart.class, (steps, cart) -> {
            steps.once("ship", () -> { });
            throw new IOException();
        });
        assertThrows(PendingException.class, () -> newer.call(new GiftCart("cake", "for Bob"), "gift", "ann"));
        assertThrows(PendingException.class, () -> newer.call(new GiftCart("tea", null), "plain", "ann"));
        var older = deploy(Cart.class, (steps, cart) -> {
            steps.once("ship", () -> { });
            return "" + effects.add(cart.item());
        });
        JsonNode gift = new RecordId(null, Digests.sha256Hex("ann".getBytes(UTF_8)), "checkout", "gift").command();
        Fixtures.await(() -> {
            DurableFunctions.of(client).finishDue();
            return !effects.isEmpty() && client.api().call("get", gift).path("attempt").asInt() > 1;
        });
        assertThat(older.call(new Cart("tea"), "plain", "ann")).isEqualTo("true");
        assertThat(effects).containsExactly("tea");
    }

    @Test
    void oneDeclinedStepDoesNotStopThoseBesideIt() {
        var mails = deploy(Void.class, (steps, none) -> "" + CompletableFuture.allOf(IntStream.range(0, 6)
                .mapToObj(to -> CompletableFuture.runAsync(() -> steps.forItem(to).once("mail", () -> {
                    if (to == 0) {
                        throw new DeclinedException(new Cart("bounced"));
                    }
                    effects.add(to);
                }))).toArray(CompletableFuture[]::new)).handle((done, error) -> error.getCause())
                .thenApply(DeclinedException.class::cast).join().data(Cart.class).equals(new Cart("bounced")));
        for (int turn = 0; turn < 2; turn++) {
            assertThat(mails.call(null, 7, 42)).isEqualTo("true");
        }
        assertThat(effects).hasSize(5);
    }

    @Test
    void aRenamedFunctionIsAskedAboutUnderAllItsNames() {
        deploy(Void.class, (steps, none) -> steps.once("charge", String.class, () -> "paid")).call(null, "old", "ann");
        try (SemelClient next = Fixtures.builder(Fixtures.KIT.endpoint()).build()) {
            DurableFunctions.of(next).register("pay", Void.class, String.class, (steps, none) -> "again", "checkout");
            Consumer<KeyRequest> key = r -> r.operation("pay").key("old").principal("ann");
            assertThat(next.cancel(key).state()).isEqualTo(KeyStatus.State.COMPLETED);
            assertThat(next.status(key).state()).isEqualTo(KeyStatus.State.COMPLETED);
        }
    }

    @Test
    void theWorkerDeletesOnlyOldReceipts(@TempDir Path directory) throws SQLException {
        JdbcDataSource database = new JdbcDataSource();
        database.setURL("jdbc:h2:" + directory.resolve("shop"));
        var checkout = deploy(Void.class, (steps, none) ->
                steps.transaction("order", JdbcReceipts.create(client, database), String.class, db -> "1"));
        try (Connection db = database.getConnection(); Statement sql = db.createStatement()) {
            JdbcReceipts.create(client, database).createTable();
            checkout.call(null, "old", "ann");
            sql.execute("UPDATE semel_receipts SET touched_at = touched_at - INTERVAL '20' YEAR");
            checkout.call(null, "new", "ann");
            // A worker in a process of its own, which has run no step.
            try (SemelClient other = Fixtures.builder(Fixtures.KIT.endpoint()).build()) {
                JdbcReceipts.create(other, database);
                DurableWorker.of(other).cleanUp();
            }
            assertThat(sql.executeUpdate("DELETE FROM semel_receipts")).isOne();
        }
    }
}
