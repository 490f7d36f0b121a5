package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.internal.stored.Digests;
import dev.semel.junit.SemelExtension;
import dev.semel.servlet.ClaimGate;
import dev.semel.servlet.FingerprintMode;
import dev.semel.servlet.IdempotencyFilter;
import dev.semel.servlet.Upgrade;
import dev.semel.spring.Idempotent;
import jakarta.servlet.http.HttpServletRequest;
import java.net.http.HttpResponse;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HexFormat;
import java.util.UUID;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.web.servlet.ServletContextInitializer;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.http.ResponseEntity;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestHeader;
import org.springframework.web.bind.annotation.RestController;

/** The starter with the signed-in user as the principal. */
@ExtendWith(SemelExtension.class)
class SpringCallersTest {
    private static final String[] MERCHANT = {"X-User", "ann", "X-Merchant-Id", "m1"};
    /** The scheme 2 digest that release 0.3.0 gave an empty POST /pay with those headers. */
    private static final String RELEASED = "21b252d9d34d96eb5480299726bfa54a6fb61189397e7ec244694a9b3951062b";
    private static ConfigurableApplicationContext context;

    private final Caller caller = new Caller(context.getEnvironment().getProperty("local.server.port", int.class));

    @BeforeAll
    static void start(@TempDir Path directory) {
        context = SpringApplication.run(new Class<?>[] {Routes.class, DurableRoutesTest.Servlets.class}, new String[] {
            "--server.address=127.0.0.1", "--server.port=0", "--server.tomcat.basedir=" + directory,
            "--server.shutdown=immediate", "--spring.autoconfigure.exclude=", "--semel.receipts.create-table=true",
            "--semel.http.credential-headers=X-Remote-Uid,Authorization", "--semel.http.release-on=401",
            "--semel.endpoint=" + Fixtures.KIT.endpoint(), "--semel.api-call-timeout=1m"});
    }

    @AfterAll
    static void stop() {
        if (context != null) {
            context.close();
        }
    }

    @Test
    void aRetryAfterTheLoginHasExpiredRunsNothing() throws Exception {
        HttpResponse<String> first = caller.post("/fixed/v2", "", MERCHANT);
        Caller.assertProblem(caller.post("/fixed/v2", ""), 422, "key_reused");
        Caller.assertProblem(caller.post("/fixed/v2", "", "X-User", "ann"), 422, "key_reused");
        Caller.assertReplay(first, caller.post("/fixed/v2", "", MERCHANT));
        assertThat(caller.post("/fixed/v2", "", "X-User", "bob").body()).hasSize(38).isNotEqualTo(first.body());
    }

    @Test
    void aUserWithARenewedTokenGetsTheReplayAndAGuestDoesNot() throws Exception {
        HttpResponse<String> first = caller.post("/pay", "", "X-User", "ann", "Authorization", "Bearer old");
        Caller.assertReplay(first, caller.post("/pay", "", "X-User", "ann", "Authorization", "Bearer new"));

        Caller guest = new Caller(caller.port());
        assertThat(guest.post("/pay", "", "Authorization", "Bearer a").statusCode()).isEqualTo(200);
        Caller.assertProblem(guest.post("/pay", "", "Authorization", "Bearer b"), 422, "key_reused");
    }

    @Test
    void recordsAndReceiptsOfTheLastReleaseStillMatch() throws Exception {
        try (Claim old = (Claim) claimAsReleased(caller)) {
            old.complete(Outcome.of(200, "text/plain", "old".getBytes(StandardCharsets.UTF_8)));
        }
        assertThat(caller.post("/pay", "", MERCHANT).body()).isEqualTo("old");
        Caller.assertProblem(caller.post("/pay", "", "X-User", "ann", "X-Merchant-Id", "m2"), 422, "key_reused");

        Caller later = new Caller(caller.port());
        assertThat(later.post("/pay", "", MERCHANT).statusCode()).isEqualTo(200);
        assertThat(claimAsReleased(later)).isInstanceOf(Replay.class);
        assertThat(context.getBean(JdbcTemplate.class).queryForList(
                "SELECT fingerprint FROM semel_receipts", byte[].class)).contains(HexFormat.of().parseHex(RELEASED));
    }

    private static ClaimResult claimAsReleased(Caller caller) {
        ObjectNode body = Fixtures.client().prepare(Fixtures.request("POST /pay").key(caller.key())
                .principal(Digests.sha256Hex("ann".getBytes(StandardCharsets.UTF_8))).build());
        body.putArray("fingerprints").addObject().put("scheme", 2).put("digest", RELEASED);
        return Fixtures.client().resultOf(Fixtures.client().ask(body, Duration.ZERO));
    }

    @Test
    void aClientThatFollowsARedirectRunsOnce() throws Exception {
        assertThat(caller.post("/fixed/v1", "", MERCHANT).statusCode()).isEqualTo(308);
        Caller.assertProblem(caller.post("/fixed/v2", "other", MERCHANT), 422, "key_reused");
        Caller.assertReplay(caller.post("/fixed/v2", "", MERCHANT), caller.post("/fixed/v2/", "", MERCHANT));
    }

    @Test
    void guestsWhoDifferInANamedHeaderShareNoResult() throws Exception {
        for (String path : new String[] {"/pay", "/keyed"}) {
            String ann = caller.post(path, "", "X-Remote-Uid", "ann").body();
            assertThat(caller.post(path, "", "X-Remote-Uid", "bob").statusCode()).as(path).isNotEqualTo(200);
            assertThat(caller.post(path, "", "X-Remote-Uid", "ann").body()).hasSize(38).isEqualTo(ann);
        }
    }

    @Test
    void aGuestIsRefusedWhereOnlyTheLoginTellsCallersApart() throws Exception {
        assertThat(caller.post("/login-only", "").body()).contains("semel.http.credential-headers", "\"none\"");
        assertThat(caller.post("/login-only", "", "X-User", "ann").body()).isEqualTo("ran");
    }

    @Test
    void aLoginThatMayKnowNoCallerMustSayWhatA401Means() {
        var filter = IdempotencyFilter.builder(Fixtures.client()).deferClaim(request -> null, true)
                .credentialHeaders("X-Remote-Uid");
        assertThatThrownBy(filter::build).hasMessageContaining("401");
        filter.releaseOn(401).build();
    }

    @Test
    void aRouteThatGainsAPrincipalRunsNoKeyAgainInEitherOrder() throws Exception {
        String[] ann = {"X-Remote-Uid", "ann"};
        for (String[] paths : new String[][] {{"/before", "/after"}, {"/after", "/before"}}) {
            Caller one = new Caller(caller.port());
            assertThat(one.post(paths[0], "", ann).body()).isEqualTo("ran");
            Caller.assertProblem(one.post(paths[1], "", ann), 422, "key_reused");
        }
    }

    @RestController
    @EnableAutoConfiguration
    static class Routes {
        @Bean
        static ServletContextInitializer filters(SemelClient client) {
            return container -> {
                IdempotencyFilter.builder(client).operation("gains").fingerprint(FingerprintMode.NONE)
                        .credentialHeaders("X-Remote-Uid").releaseOn(401).build().register(container, "/before");
                IdempotencyFilter.builder(client).operation("gains").fingerprint(FingerprintMode.NONE)
                        .principal(request -> request.getHeader("X-Remote-Uid")).upgrade(Upgrade.DONE)
                        .build().register(container, "/after");
                IdempotencyFilter.builder(client).deferClaim(request -> request.getHeader("X-User"), true)
                        .build().register(container, "/login-only");
            };
        }

        @PostMapping({"/before", "/after", "/login-only"})
        String filtered(HttpServletRequest request) throws Exception {
            return ((ClaimGate) request.getAttribute(ClaimGate.ATTRIBUTE)).enter(request) ? "ran" : null;
        }

        @PostMapping("/keyed")
        @Idempotent(operation = "keyed-for-guests", key = "#key")
        UUID keyed(@RequestHeader("Idempotency-Key") String key) {
            return UUID.randomUUID();
        }

        @PostMapping("/pay")
        @Idempotent(onFailure = OnFailure.RECEIPT)
        UUID pay() {
            return UUID.randomUUID();
        }

        @PostMapping("/fixed/v1")
        @Idempotent(operation = "order")
        ResponseEntity<Void> moved() {
            return ResponseEntity.status(308).header("Location", "v2").build();
        }

        @Idempotent(operation = "order")
        @PostMapping({"/fixed/v2", "/fixed/v2/"})
        UUID order() {
            return UUID.randomUUID();
        }
    }
}
