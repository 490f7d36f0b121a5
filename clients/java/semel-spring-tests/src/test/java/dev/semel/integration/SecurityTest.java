package dev.semel.integration;

import static org.assertj.core.api.Assertions.assertThat;

import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.Claim;
import dev.semel.Fingerprint;
import dev.semel.MiddlewareSupport;
import dev.semel.RunRequest;
import dev.semel.SemelClient;
import dev.semel.servlet.ClaimGate;
import dev.semel.servlet.IdempotencyFilter;
import jakarta.servlet.http.HttpServletRequest;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.zip.GZIPInputStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.mock.web.MockHttpServletRequest;
import org.springframework.mock.web.MockHttpServletResponse;
import org.springframework.security.authentication.AnonymousAuthenticationToken;
import org.springframework.security.authentication.UsernamePasswordAuthenticationToken;
import org.springframework.security.core.authority.AuthorityUtils;

class SecurityTest extends ShopFixture {
    @ParameterizedTest
    @ValueSource(strings = {"filter", "interceptor", "method"})
    void aDenialLeavesTheKeyFreeAndAppliesToReplays(String layer) throws Exception {
        for (int round = 0; round < 2; round++) {
            Shop.DENYING.add(layer);
            assertThat(post("/pay", "ann").statusCode()).isEqualTo(403);
            Shop.DENYING.clear();
            assertThat(post("/pay", "ann").body()).isEqualTo("1");
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"https://app.test", "https://other.test"})
    void anAllowedOriginCanReadAnErrorFromBeforeTheClaim(String origin) throws Exception {
        HttpRequest twoKeys = request("/pay", "ann", "Origin", origin, "Idempotency-Key", "second");
        HttpRequest noKey = HttpRequest.newBuilder(twoKeys, (name, value) -> !name.equals("Idempotency-Key")).build();
        for (var sent : Map.of("key_invalid", twoKeys, "key_missing", noKey).entrySet()) {
            var response = HTTP.send(sent.getValue(), HttpResponse.BodyHandlers.ofString());
            assertThat(response.statusCode()).isEqualTo(400);
            assertThat(response.body()).startsWith("{").contains(sent.getKey());
            assertThat(response.headers().allValues("Access-Control-Allow-Origin"))
                    .isEqualTo(origin.contains("app") ? List.of(origin) : List.of());
        }
        assertThat(Shop.EFFECTS).hasValue(0);
    }

    @Test
    void theUserIsThePrincipalAndAnonymousCallersHaveNone() throws Exception {
        assertThat(post("/pay", "ann", "Cookie", "session=old").body()).isEqualTo("1");
        assertThat(post("/pay", "ann", "Cookie", "session=renewed").body()).isEqualTo("1");
        assertThat(post("/pay", "ann", "X-Merchant-Id", "other").statusCode()).isEqualTo(422);
        assertThat(post("/pay", "bob").body()).isEqualTo("2");
        assertThat(post("/pay", null).statusCode()).isEqualTo(422);
    }

    @Test
    void aCancelTakesItsPrincipalFromALoginAsTheHandlerDoes() throws Exception {
        SemelClient client = context.getBean(SemelClient.class);
        var ann = UsernamePasswordAuthenticationToken.authenticated("ann", null, List.of());
        assertThat(client.cancel(r -> r.operation("POST /pay").key("k").principal(ann)).isCancelled()).isTrue();
        assertThat(post("/pay", "ann").statusCode()).isEqualTo(410);
        assertThat(post("/pay", null).body()).isEqualTo("1");
        var guest = new AnonymousAuthenticationToken("k", "anonymousUser", AuthorityUtils.createAuthorityList("guest"));
        assertThat(client.cancel(r -> r.operation("POST /pay").key("k").principal(guest)).outcome()).isPresent();
    }

    @Test
    void recordsFromBeforeThePrincipalRunNothingAgain() throws Exception {
        Map<String, String> credentials = new TreeMap<>(Map.of(":user", "ann", "authorization", basic("ann")));
        Fingerprint released = Fingerprint.ofHttp("POST", "/pay", null, credentials, Fingerprint.ofBytes(new byte[0]));
        semel.client().runOnce(r -> r.operation("POST /pay").key("k").fingerprint(released), int.class, claim -> -1);
        assertThat(post("/pay", "ann").body()).isEqualTo("-1");
        assertThat(post("/pay", "bob").statusCode()).isEqualTo(422);
        semel.client().runOnce(r -> r.operation("keyed").key("k").payload("k"), int.class, claim -> -1);
        assertThat(post("/keyed", "bob").body()).isEqualTo("conflict");
    }

    @Test
    void aRecordOfTheUserBeforeAuthenticationIsAConflict() throws Exception {
        Fingerprint released = Fingerprint.ofHttp("POST", "/", null, Map.of(), Fingerprint.ofBytes(new byte[0]));
        semel.client().runOnce(
                r -> r.operation("POST /").principal("guest").key("k").fingerprint(released), int.class, claim -> -1);
        MockHttpServletRequest request = new MockHttpServletRequest("POST", "/");
        request.addHeader("Idempotency-Key", "k");
        request.setRemoteUser("guest");
        MockHttpServletResponse response = new MockHttpServletResponse();
        IdempotencyFilter.builder(semel.client()).principal(HttpServletRequest::getRemoteUser)
                .deferClaim(r -> null, true).build().doFilter(request, response, (inner, recording) -> {
                    request.setRemoteUser("bob");
                    assertThat(((ClaimGate) request.getAttribute(ClaimGate.ATTRIBUTE)).enter(request)).isFalse();
                });
        assertThat(response.getStatus()).isEqualTo(422);
    }

    @Test
    void aKeyedHandlerGivesNobodyAnotherUsersResult() throws Exception {
        assertThat(post("/keyed", "ann").body()).isEqualTo("1");
        assertThat(post("/keyed", "bob").body()).isEqualTo("2");
        assertThat(post("/keyed", "ann").body()).isEqualTo("1");
        assertThat(post("/refund/7", "ann").body()).isEqualTo("3");
        assertThat(post("/refund/7", "bob").body()).isEqualTo("conflict");
    }

    @ParameterizedTest
    @ValueSource(strings = {"true", "false"})
    void aDenialAfterTheEffectHoldsTheKey(String advice) throws Exception {
        Shop.DENYING.add("result");
        for (String path : List.of("/pay", "/fail/result")) {
            assertThat(post(path, "ann", "X-Advice", advice).statusCode()).isEqualTo(403);
            assertThat(post(path, "ann").body()).contains("outcome_indeterminate");
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"true", "false"})
    void behindAProxyADenialAfterTheEffectIsMarked(String advice) throws Exception {
        RunRequest outer = RunRequest.builder().operation("POST /pay").key("k").payload(1).build();
        ObjectNode body = MiddlewareSupport.prepare(semel.client(), outer);
        try (Claim proxy = MiddlewareSupport.claim(semel.client(), outer, body, "", Map.of(), Set.of())
                .claim().orElseThrow()) {
            Shop.DENYING.add("result");
            var response = post("/pay", "ann", "X-Advice", advice, "Semel-Claim", body.get("attempt_id").asText());
            assertThat(response.statusCode()).isEqualTo(403);
            assertThat(response.headers().firstValue("Semel-Effect")).contains("unknown");
            proxy.checkpoint("still the owner", new byte[0]);
        }
    }

    @Test
    void noEffectFreesTheKeyUnderControllerAdvice() throws Exception {
        assertThat(post("/fail/no-effect", "ann").body()).isEqualTo("no_effect");
        assertThat(post("/fail/no-effect?other", "ann").body()).isEqualTo("no_effect");
    }

    @ParameterizedTest
    @ValueSource(strings = {"/fail/stream", "/fail/upstream"})
    void aResponseThatWasCutShortIsNotReplayed(String path) throws Exception {
        assertThat(post(path, "ann").statusCode()).isEqualTo(path.equals("/fail/stream") ? 200 : 500);
        assertThat(post(path, "ann").body()).contains("outcome_indeterminate");
    }

    @Test
    void aCallerThatLeavesNeverGetsHalfAStream() throws Exception {
        Shop.DENYING.add("events");
        HTTP.send(request("/events", "ann"), HttpResponse.BodyHandlers.ofInputStream()).body().close();
        Shop.DENYING.clear();
        assertThat(post("/events", "ann", "Prefer", "wait=20").body())
                .containsAnyOf("data: 6", "outcome_indeterminate");
    }

    @ParameterizedTest
    @ValueSource(strings = {"gzip", "none"})
    void aReplayIsRightUnderACompressingFilter(String first) throws Exception {
        post("/pay", "ann", first.equals("gzip") ? "Accept-Encoding" : "X-Other", "gzip");
        assertThat(post("/pay", "ann").body()).isEqualTo("1");
        var retry = HTTP.send(
                request("/pay", "ann", "Accept-Encoding", "gzip"), HttpResponse.BodyHandlers.ofInputStream());
        boolean isCompressed = retry.headers().firstValue("Content-Encoding").isPresent();
        assertThat(isCompressed ? new GZIPInputStream(retry.body()) : retry.body()).hasContent("1");
    }
}
