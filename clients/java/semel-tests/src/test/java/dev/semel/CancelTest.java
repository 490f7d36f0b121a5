package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.fail;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.KeyStatus.State;
import dev.semel.exception.Effect;
import dev.semel.exception.ExpiredException;
import dev.semel.exception.UnrecordedException;
import dev.semel.internal.Wire;
import dev.semel.junit.SemelExtension;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Consumer;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.function.Executable;

/** Asking about a key, cancelling it, and labelling its outcome. */
@ExtendWith(SemelExtension.class)
class CancelTest {
    private final SemelClient client = Fixtures.client();

    private static RunRequest.Builder request(String key) {
        return Fixtures.request("pay").key(key);
    }

    private static Consumer<KeyRequest> key(Object key) {
        return r -> r.operation("pay").key(key).reason("paid in cash");
    }

    private static void assertCancelled(Executable run) {
        ExpiredException error = assertThrows(ExpiredException.class, run);
        assertThat(error).hasMessageContaining("has not run");
        assertThat(List.of(error.reason(), error.effect())).containsExactly("cancelled", Effect.NONE);
    }

    @Test
    void aCancelWinsOnlyBeforeTheEffect() {
        assertThat(client.status(key("late")).state()).isEqualTo(State.NOT_STARTED);
        Fixtures.KIT.loseAnswer("cancel");
        assertThat(client.cancel(key("late")).isCancelled()).isTrue();
        assertThat(client.status(key("late")).isCancelled()).isTrue();
        assertCancelled(() -> client.runOnce(request("late").build(), int.class, claim -> fail()));

        assertThat(client.runOnce(request("ran").build(), State.class, claim -> client.cancel(key("ran")).state())
                .value()).isEqualTo(State.IN_PROGRESS);
        KeyStatus lost = client.cancel(key("ran"));
        assertThat(List.of(lost.state(), lost.isCancelled())).containsExactly(State.COMPLETED, false);
        assertThat(lost.outcome().orElseThrow().bodyAsUtf8String()).isEqualTo("\"IN_PROGRESS\"");

        client.runOnce(request("large").build(), Outcome.class, claim -> Outcome.notStored(200));
        assertThat(client.status(key("large")).outcome()).isEmpty();
        assertThrows(Error.class, () -> client.runOnce(request("failed").build(), int.class, claim -> fail()));
        assertThat(client.cancel(key("failed")).state()).isEqualTo(State.INDETERMINATE);
    }

    @Test
    void aKeyIsFoundUnderItsPrincipalTenantAndFormerName() {
        UUID user = UUID.randomUUID();
        client.runOnce(request("k").principal(user.toString()).tenant("acme").build(), int.class, claim -> 1);
        assertThat(client.cancel(r -> r.operation("charge").formerly("pay").key("k").tenant("acme").principal(user))
                .state()).isEqualTo(State.COMPLETED);
        assertThatThrownBy(() -> client.cancel(key("k").andThen(r -> r.tenant("acme"))))
                .hasMessageContaining("belong to users");
        assertThat(client.status(key("k").andThen(r -> r.tenant("acme").principal(""))).state())
                .isEqualTo(State.NOT_STARTED);
        assertThatThrownBy(() -> client.cancel(key("k").andThen(r -> r.principal(Map.of("id", 7)))))
                .hasMessageContaining("principal must be the id");
        assertThatThrownBy(() -> client.cancel(r -> r.key("k"))).hasMessage("Set operation and key");
    }

    @Test
    void aStagedClaimLosesToACancel() {
        try (Claim staged = (Claim) client.claim(request("staged").build())) {
            assertThat(client.cancel(key("staged")).isCancelled()).isTrue();
            assertCancelled(staged::begin);
        }
        assertThat(client.reports().size()).isZero();
    }

    @Test
    void aConsumerAcknowledgesACancelledMessageAndAnImportSkipsItsRow() {
        client.cancel(key("café"));
        assertThat(MessageConsumer.create(client).process(r -> r.operation("pay").key("café").payload(1), c -> fail())
                .action()).isEqualTo(MessageConsumer.Action.ACK);
        List<String> events = new ArrayList<>();
        ImportSummary summary = Importer.<String>builder(client)
                .request((row, r) -> r.operation("pay").key(row).payload(1))
                .listener(result -> events.add(result.value() + " " + result.status() + " " + result.detail()))
                .build().run(List.of("café", "a", "waiting", "b"),
                        row -> events.add(row.value() + " " + client.cancel(key("waiting")).state()));
        assertThat(events).containsExactly("a CANCELLED", "b CANCELLED",
                "café INVALID cancelled", "a IMPORTED ", "waiting INVALID cancelled", "b IMPORTED ");
        assertThat(summary.isComplete()).isFalse();
    }

    @Test
    void aStateOfALaterReleaseIsIndeterminate() throws Exception {
        try (FakeServer newer = new FakeServer(exchange -> FakeServer.reply(exchange, 200, "{\"state\":\"odd\"}"));
                SemelClient toNewer = Fixtures.builder(newer.address()).build()) {
            assertThat(toNewer.cancel(key("k")).state()).isEqualTo(State.INDETERMINATE);
        }
    }

    @Test
    void labelsAreCutToFitAndOutlastAnOutage() throws Exception {
        try (SemelClient own = Fixtures.KIT.clientBuilder().build();
                Claim claim = (Claim) own.claim(request("k").putLabel("cart", "c").build())) {
            claim.begin();
            claim.label("order", 7);
            claim.label("n".repeat(99), "x" + "é".repeat(200));
            claim.label("broken", "\ud800");
            claim.label(null, "x");
            claim.label("null", null);
            List<Object> cycle = new ArrayList<>();
            cycle.add(List.of(cycle));
            claim.label("cycle", cycle);
            for (int more = 0; more < 20; more++) {
                claim.label("more" + more, more);
            }
            Fixtures.KIT.storeDown(
                    () -> assertThrows(UnrecordedException.class, () -> claim.complete(Outcome.of(200, null, "ok"))));
            assertThat(own.claim(request("k").build())).isInstanceOf(Replay.class);
        }
        assertThat(Wire.strings(Fixtures.get("pay", "k").path("labels"))).hasSize(17).containsAllEntriesOf(
                Map.of("cart", "c", "order", "7", "n".repeat(64), "x" + "é".repeat(127), "broken", "?"));
    }

    @Test
    void labelsBehindAProxyAreLogged() {
        ObjectNode body = client.prepare(request("k").putLabel("path", "/pay").putLabel("cart", "c").build());
        JsonNode grant = client.api().call("claim", body).<ObjectNode>deepCopy().put("nested", true);
        List<String> warnings = new CopyOnWriteArrayList<>();
        Logger log = Logger.getLogger("dev.semel.SemelClient");
        log.setFilter(entry -> warnings.add(entry.getMessage()));
        try (Claim claim = new Claim(client, new ClaimAnswer(client.api(), body, grant, client.newClock()))) {
            claim.label("order", 7);
        } finally {
            log.setFilter(null);
        }
        assertThat(warnings).filteredOn(text -> text.contains("Location header"))
                .map(text -> text.split(" ")[2]).containsExactly("cart", "order");
    }
}
