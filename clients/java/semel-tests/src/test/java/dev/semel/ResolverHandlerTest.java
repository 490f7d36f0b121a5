package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.ByteArrayInputStream;
import java.math.BigDecimal;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Base64;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import javax.crypto.Mac;
import javax.crypto.spec.SecretKeySpec;
import org.junit.jupiter.api.Test;

class ResolverHandlerTest {
    private static final String QUESTION = """
            {"record": {"operation": "charge", "key": "k"}, "downstream_key": "d", "fence": "7", "version": "9",
             "fingerprints": [], "reason": "restored", "since": "2026-01-02T03:04:05.000Z", "checkpoint": null}""";

    private static ResolverHandler.Response ask(ResolverHandler handler, String secret, int age, String body)
            throws Exception {
        String timestamp = Long.toString(Instant.now().getEpochSecond() - age);
        Mac mac = Mac.getInstance("HmacSHA256");
        mac.init(new SecretKeySpec(secret.getBytes(UTF_8), "HmacSHA256"));
        byte[] signature = mac.doFinal(("m." + timestamp + "." + body).getBytes(UTF_8));
        Map<String, String> headers = Map.of("webhook-id", "m", "webhook-timestamp", timestamp,
                "webhook-signature", "v1,b2xk v1," + Base64.getEncoder().encodeToString(signature));
        return handler.handle(headers::get, new ByteArrayInputStream(body.getBytes(UTF_8)));
    }

    @Test
    void answersOnlyFreshSignedQuestions() throws Exception {
        for (String secret : List.of("abc\r\n", "whsec_YWJj")) {
            ResolverHandler handler = ResolverHandler.create(secret, q -> Verdict.noEffect("fence " + q.fence()));
            assertThat(ask(handler, "abc", 0, QUESTION).body()).contains("no_effect", "fence 7");
            assertThat(ask(handler, "abd", 0, QUESTION).status()).isEqualTo(401);
            assertThat(ask(handler, "abc", 600, QUESTION).status()).isEqualTo(401);
            assertThat(ask(handler, "abc", -600, QUESTION).status()).isEqualTo(401);
            assertThat(ask(handler, "abc", 0, " ".repeat(2 << 20)).status()).isEqualTo(413);
        }
        assertThrows(IllegalArgumentException.class, () -> ResolverHandler.create(null, q -> Verdict.unknown()));
    }

    record Order(BigDecimal amount) {
    }

    @Test
    void passesOnWhatAResolverNeedsToResend() throws Exception {
        List<ResolverRequest> asked = new ArrayList<>();
        ResolverHandler handler = ResolverHandler.unsigned(question -> {
            asked.add(question);
            return Verdict.unknown();
        });
        ask(handler, "x", 0, """
                {"service": "shop", "on_failure": "resend", "attempt": 3, "resend_ms_left": 600000,
                 "labels": {"a": "b"}, "request": {"amount": 12345678901234567890.10},""" + QUESTION.substring(1));
        ResolverRequest full = asked.get(0);
        assertThat(full.service()).contains("shop");
        assertThat(full.onFailure()).contains(OnFailure.RESEND);
        assertThat(full.attempt()).isEqualTo(3);
        assertThat(full.labels()).isEqualTo(Map.of("a", "b"));
        assertThat(full.resendTimeLeft()).isPositive().isLessThan(Duration.ofMinutes(10));
        assertThat(full.keptRequest(Order.class)).contains(new Order(new BigDecimal("12345678901234567890.10")));
        ask(handler, "x", 0, "{\"request\": null, \"on_failure\": null," + QUESTION.substring(1));
        assertThat(asked.get(1).keptJson()).isEmpty();
        assertThat(asked.get(1).onFailure()).isEmpty();
        assertThat(asked.get(1).resendTimeLeft()).isZero();
    }

    @Test
    void aFailureIsUnknownAndADamagedQuestionNeverThrows() throws Exception {
        ResolverHandler failing = ResolverHandler.unsigned(q -> Verdict.noEffect(" "));
        assertThat(ask(failing, "x", 0, QUESTION).body()).isEqualTo("{\"verdict\":\"unknown\"}");
        Set<Integer> statuses = new HashSet<>();
        for (int at = 0; at < QUESTION.length(); at++) {
            statuses.add(ask(failing, "x", 0, new StringBuilder(QUESTION).deleteCharAt(at).toString()).status());
        }
        assertThat(statuses).containsOnly(200, 400);
    }
}
