package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.MessageConsumer.Action;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.ConflictException;
import dev.semel.exception.DeclinedException;
import dev.semel.exception.InProgressException;
import dev.semel.exception.IndeterminateException;
import dev.semel.exception.NoEffectException;
import dev.semel.internal.Wire;
import dev.semel.internal.stored.DownstreamUuid;
import dev.semel.internal.values.Outcomes;
import dev.semel.internal.values.Refusals;
import dev.semel.junit.SemelExtension;
import java.io.IOException;
import java.nio.file.Files;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletionException;
import java.util.concurrent.TimeoutException;
import java.util.function.Consumer;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

/** The recovery settings in runOnce, explicit claims, consumers and imports. */
@ExtendWith(SemelExtension.class)
class RecoveryTest {
    private static final Duration DAY = Duration.ofDays(1);

    private final SemelClient client = Fixtures.client();
    private final String operation = UUID.randomUUID().toString();
    private final RunRequest.Builder request = Fixtures.request(operation).key("k");
    private final List<Claim> attempts = new ArrayList<>();

    private void run() {
        client.runOnce(request.build(), Boolean.class, attempts::add);
    }

    private void failWith(Exception error) {
        assertThrows(error.getClass(), () -> client.runOnce(request.build(), Boolean.class, claim -> {
            attempts.add(claim);
            throw error;
        }));
    }

    private Action deliver(Consumer<RunRequest.Builder> settings, MessageConsumer.MessageHandler handler) {
        return MessageConsumer.create(client)
                .process(r -> settings.accept(r.operation(operation).key("k").payload(1)), handler).action();
    }

    private Importer<String> importer(Consumer<RunRequest.Builder> settings) {
        return Importer.<String>builder(client)
                .request((row, r) -> settings.accept(r.operation(operation).key(row).payload(1)))
                .maxWait(Duration.ZERO)
                .build();
    }

    @Test
    void aFailureRunsAgainOnlyForTheSameRequestAndMethod() {
        request.onFailure(OnFailure.RESEND).resendFor(DAY);
        failWith(new IOException());
        failWith(new NoEffectException("rate limited"));
        ((Claim) client.claim(request.build())).close();
        request.payload(2);
        assertThrows(ConflictException.class, this::run);
        request.payload(1).onFailure(OnFailure.RETRY).resendFor(null);
        assertThat(assertThrows(IndeterminateException.class, this::run))
                .hasMessageContaining("method_changed").matches(IndeterminateException::isHeld);
        request.onFailure(OnFailure.RESEND).resendFor(DAY);
        run();
        run();
        assertThat(attempts).extracting(Claim::isRecovering).containsExactly(false, true, true);
        assertThat(attempts.get(2).downstreamUuid()).isEqualTo(attempts.get(0).downstreamUuid());
    }

    @Test
    void aRetryWaitsOnlyForWorkThatMayStillRun() {
        Fixtures.setPolicy(operation, "on_failure", "retry");
        failWith(new IOException());
        run();
        assertThat(attempts).extracting(Claim::attempt).containsExactly(1, 2);
        for (Exception error : List.of(new InterruptedException(), new CancellationException(),
                new CompletionException(new TimeoutException()))) {
            request.key(error.getClass().getName());
            failWith(error);
            assertThrows(InProgressException.class, this::run);
        }
    }

    @Test
    void noEffectAfterAResendKeepsTheFingerprint() {
        Fixtures.abandon(request.onFailure(OnFailure.RESEND).resendFor(DAY).maxWait(Fixtures.PATIENCE).build());
        failWith(new NoEffectException("rate limited"));
        request.payload(2);
        assertThrows(ConflictException.class, this::run);
    }

    @Test
    void aStoredRefusalIsNotReplayedAsAValue() {
        ObjectNode body = client.prepare(request.build()).put("staged", false);
        Grant old = new Grant(client.api(), body, client.api().call("claim", body));
        Outcome refusal = Refusals.outcome(new DeclinedException("sold out"));
        client.api().call("complete", old.completeCommand(Outcomes.toJson(refusal)));
        assertThat(assertThrows(DeclinedException.class,
                () -> client.runOnce(request.build(), String.class, claim -> "ran")).data(String.class))
                .isEqualTo("sold out");
    }

    @Test
    void aRenamedImportFinishesTheRecordsOfItsFormerName() {
        request.principal("u").onFailure(OnFailure.RETRY);
        failWith(new IOException());
        List<String> written = new ArrayList<>();
        importer(r -> r.operation(operation + ".v2").formerly(operation).principal("u").onFailure(OnFailure.RETRY))
                .run(List.of("k"), row -> written.add(row.downstreamKey()));
        assertThat(written).containsExactly(attempts.get(0).downstreamKey());
        assertThat(client.claim(request.build())).isInstanceOf(Replay.class);
    }

    @Test
    void aWrongSettingRunsNothingAndIsNotBlamedOnTheMessageOrRow() {
        List<Consumer<RunRequest.Builder>> mistakes = List.of(
                r -> r.onFailure(OnFailure.RESEND),
                r -> r.onFailure(OnFailure.RETRY).resendFor(DAY),
                r -> r.onFailure(OnFailure.RECEIPT),
                r -> r.onFailure(OnFailure.RESEND).resendFor(Duration.ZERO),
                r -> r.service("my shop"),
                r -> r.formerly(""),
                // Only the server can tell that these two are wrong.
                r -> r.onFailure(OnFailure.RESEND).resendFor(Duration.ofSeconds(2)),
                r -> r.resendFor(DAY));
        List<Object> effects = new ArrayList<>();
        for (Consumer<RunRequest.Builder> mistake : mistakes) {
            assertThat(deliver(mistake, effects::add)).isEqualTo(Action.RETRY_LATER);
            assertThrows(ConfigurationException.class, () -> importer(mistake).run(List.of("a"), effects::add));
        }
        assertThat(effects).isEmpty();
    }

    @Test
    void theServiceComesFromTheRequestOrTheEnvironment() {
        SemelClient shop = new SemelClientBuilder(Map.of("SEMEL_SERVICE", " shop\n"))
                .endpoints(Fixtures.KIT.endpoint()).build();
        assertThat(shop.prepare(request.build()).path("service").asText()).isEqualTo("shop");
        assertThat(shop.prepare(request.service("mail").build()).path("service").asText()).isEqualTo("mail");
        assertThrows(ConfigurationException.class, new SemelClientBuilder(Map.of("SEMEL_SERVICE", "*"))::build);
    }

    @Test
    void aRedeliveryRunsAFailedMessageAgain() {
        assertThat(deliver(r -> r.onFailure(OnFailure.RETRY), claim -> {
            throw new IOException();
        })).isEqualTo(Action.RETRY_LATER);
        assertThat(deliver(r -> r.onFailure(OnFailure.RETRY), attempts::add)).isEqualTo(Action.ACK);
        assertThat(attempts).extracting(Claim::attempt).containsExactly(2);
    }

    @Test
    void aSecondImportWritesTheFailedRowAgain() {
        Importer<String> importer = importer(r -> r.onFailure(OnFailure.RETRY));
        List<UUID> written = new ArrayList<>();
        assertThrows(IOException.class, () -> importer.run(List.of("a", "b"), row -> {
            written.add(row.downstreamUuid());
            throw new IOException();
        }));
        assertThat(importer.run(List.of("a", "b"), row -> written.add(row.downstreamUuid())).isComplete()).isTrue();
        assertThat(written).hasSize(3).startsWith(written.get(1));
    }

    @Test
    void keptRequestsAreBoundedSinglyAndInBatches() {
        Consumer<RunRequest.Builder> tooLarge = r -> r.payload("é".repeat(33_000)).keepRequest(true);
        assertThat(deliver(tooLarge, attempts::add)).isEqualTo(Action.DEAD_LETTER);
        assertThat(importer(tooLarge).run(List.of("a"), row -> { }).count(ImportStatus.INVALID)).isOne();
        // Escaped, these rows exceed the size of one call.
        List<String> rows = IntStream.range(0, 36).mapToObj(Integer::toString).toList();
        Importer<String> large = importer(r -> r.payload("\"".repeat(32_000)).keepRequest(true));
        assertThat(large.run(rows, row -> { }).count(ImportStatus.IMPORTED)).isEqualTo(36);
    }

    @Test
    void downstreamUuidsMatchTheSharedVectors() throws IOException {
        JsonNode vectors = Wire.parse(Files.readAllBytes(Fixtures.ROOT.resolve("tests/vectors/downstream-uuid.json")));
        assertThat(vectors).isNotEmpty().allSatisfy(vector ->
                assertThat(DownstreamUuid.of(Wire.text(vector, "downstream_key"), Wire.text(vector, "step")))
                        .hasToString(Wire.text(vector, "uuid")));
    }
}
