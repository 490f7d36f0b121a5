package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.core.type.TypeReference;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.ConflictException;
import dev.semel.exception.InProgressException;
import dev.semel.exception.IndeterminateException;
import dev.semel.exception.LeaseLostException;
import dev.semel.exception.NoEffectException;
import dev.semel.exception.NotStoredException;
import dev.semel.exception.SemelException;
import dev.semel.junit.SemelExtension;
import java.io.IOException;
import java.io.InputStream;
import java.math.BigDecimal;
import java.time.Duration;
import java.time.Instant;
import java.time.OffsetDateTime;
import java.util.List;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

@ExtendWith(SemelExtension.class)
class RunOnceTest {
    private final SemelClient client = Fixtures.client();
    private final RunRequest.Builder request = Fixtures.request("run");

    record Charge(UUID id, BigDecimal amount, OffsetDateTime at, Optional<String> note) {
    }

    private <E extends Exception> RunResult<Object> run(Handler<Object, E> handler) throws E {
        return client.runOnce(request.build(), Object.class, handler);
    }

    @Test
    void replaysOrdinaryValuesAndRejectsAnotherPayload() {
        List<Charge> charges = List.of(new Charge(UUID.randomUUID(), new BigDecimal("10.10"),
                OffsetDateTime.parse("2026-01-02T03:04:05+02:00"), Optional.of("café")));
        TypeReference<List<Charge>> type = new TypeReference<>() { };
        request.payload(charges).firstSentAt(Instant.now()).replayWindow(Duration.ofHours(1)).putLabel("a", "b");
        assertThat(client.runOnce(request.build(), type, claim -> charges).replayed()).isFalse();
        assertThat(client.runOnce(request.build(), type, claim -> null)).isEqualTo(new RunResult<>(charges, true));
        request.payload(2);
        assertThrows(ConflictException.class, () -> run(claim -> 1));
        request.principal("someone else");
        assertThat(run(claim -> 1).replayed()).isFalse();
    }

    @Test
    void findsUnserializableTypesBeforeTheEffect() {
        for (Class<?> type : List.of(InputStream.class, Runnable.class, CompletableFuture.class)) {
            assertThrows(IllegalArgumentException.class, () -> client.runOnce(request.build(), type, claim -> null));
        }
        request.payload(new Object());
        assertThrows(IllegalArgumentException.class, () -> run(claim -> 1));
        request.payload(1);
        assertThat(run(claim -> 1).replayed()).isFalse();
    }

    @Test
    void aResultThatCannotBeStoredStillCompletesTheKey() {
        for (Object value : List.of(new Object(), "x".repeat(1 << 20), "x".repeat(5 << 20))) {
            request.key(UUID.randomUUID().toString());
            assertThat(run(claim -> value).value()).isSameAs(value);
            assertThrows(NotStoredException.class, () -> run(claim -> 1));
        }
    }

    @Test
    void anExceptionSuspendsTheKeyAsInFlight() {
        request.key("throws");
        assertThrows(IOException.class, () -> run(claim -> {
            throw new IOException("é\n".repeat(2000));
        }));
        assertThat(assertThrows(IndeterminateException.class, () -> run(claim -> 1)).reason()).contains("IOException");
        ObjectNode body = new RecordId(null, null, "run", "throws").command();
        body.set("version", client.api().call("get", body).get("version"));
        body.put("actor", "test").setAll(Verdict.noEffect("too early").toJson());
        assertThat(assertThrows(SemelException.class, () -> client.api().call("resolve", body)).code())
                .isEqualTo("owner_may_act");
    }

    @Test
    void noEffectFreesOnlyTheInnermostKey() {
        RunRequest inner = Fixtures.request("inner").build();
        assertThrows(NoEffectException.class, () -> run(outer -> client.runOnce(inner, Void.class, claim -> {
            throw new NoEffectException("connection refused");
        })));
        assertThat(client.runOnce(inner, Void.class, claim -> null).replayed()).isFalse();
        assertThrows(IndeterminateException.class, () -> run(claim -> 1));
    }

    @Test
    void renewsTheLeaseWhileTheHandlerRuns() throws Exception {
        request.lease(Duration.ofSeconds(3));
        run(claim -> {
            Callable<JsonNode> deadline = () -> client.api().call("get", claim.id().command()).get("lease_deadline");
            JsonNode first = deadline.call();
            Fixtures.await(() -> !deadline.call().equals(first));
            return assertThrows(InProgressException.class, () -> run(twin -> 1)).code();
        });
    }

    @Test
    void recordsTheOutcomeOfAnInterruptedThread() {
        run(claim -> {
            Thread.currentThread().interrupt();
            return 1;
        });
        assertThat(Thread.interrupted()).isTrue();
        assertThat(run(claim -> 2).value()).isEqualTo(1);
    }

    @Test
    void aManualClaimIsReleasedIfStagedAndKeepsItsCheckpoint() {
        ((Claim) client.claim(request.build())).close();
        Outcome outcome = Outcome.of(201, "text/plain", "ok").withHeader("Location", "/1");
        try (Claim claim = (Claim) client.claim(request.build())) {
            claim.checkpoint("charged", new byte[] {-1, 2});
            ResolverRequest stored = ResolverRequest.fromJson(client.api().call("get", claim.id().command()));
            assertThat(stored.checkpoint().orElseThrow().data()).containsExactly(-1, 2);
            claim.complete(outcome);
            assertThrows(LeaseLostException.class, claim::ensureLive);
        }
        assertThat(client.runOnce(request.build(), Outcome.class, claim -> null).value()).isEqualTo(outcome);
    }

    @Test
    void anUnstartedTakeoverKeepsTheEarlierCheckpoint() {
        request.onFailure(OnFailure.RESEND).resendFor(Duration.ofHours(1)).lease(Duration.ofSeconds(3))
                .maxWait(Duration.ofSeconds(20));
        Claim first = (Claim) client.claim(request.build());
        first.checkpoint("charged", new byte[] {1});
        first.stopRenewing();
        ((Claim) client.claim(request.build())).close();
        try (Claim third = (Claim) client.claim(request.build())) {
            assertThat(third.lastCheckpoint()).isPresent();
        }
    }
}
