package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.internal.Wire;
import dev.semel.junit.SemelExtension;
import dev.semel.servlet.IdempotencyFilter;
import dev.semel.spring.CurrentClaim;
import dev.semel.spring.Idempotent;
import jakarta.servlet.http.HttpServletRequest;
import java.net.http.HttpResponse;
import java.nio.file.Path;
import java.security.Principal;
import java.util.Map;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.web.servlet.ServletContextInitializer;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestHeader;
import org.springframework.web.bind.annotation.RestController;

/** A cancel finds a route's key under every name that the starter and the filter give it. */
@ExtendWith(SemelExtension.class)
class CancelRoutesTest {
    private static final AtomicInteger EFFECTS = new AtomicInteger();
    private static ConfigurableApplicationContext context;

    private final int port = context.getEnvironment().getProperty("local.server.port", int.class);
    private final SemelClient client = context.getBean(SemelClient.class);

    @BeforeAll
    static void start(@TempDir Path directory) {
        context = SpringApplication.run(new Class<?>[] {Routes.class, DurableRoutesTest.Servlets.class}, new String[] {
            "--server.address=127.0.0.1", "--server.port=0", "--server.tomcat.basedir=" + directory,
            "--server.shutdown=immediate", "--server.servlet.context-path=/shop", "--spring.autoconfigure.exclude=",
            "--semel.http.credential-headers=Authorization", "--semel.http.release-on=401",
            "--semel.endpoint=" + Fixtures.KIT.endpoint(), "--semel.api-call-timeout=1m"});
    }

    @AfterAll
    static void stop() {
        if (context != null) {
            context.close();
        }
    }

    private static void assertRefused(HttpResponse<String> response) {
        Caller.assertProblem(response, 410, "key_expired");
        assertThat(response.body()).contains("was cancelled", "\"effect\":\"none\"");
    }

    @ParameterizedTest
    @CsvSource({
        // The path, the signed-in user, and the cancel's operation, principal and tenant.
        "/orders/007/Pay, ann, POST /shop/orders/007/Pay, login,",
        "/orders/7/Pay, , POST /shop/orders/7/pay, '',",
        "/second, ann, POST /shop/second, ann,",
        "/named, ann, order, login,",
        "/shared, ann, POST /shop/shared, ,",
        "/keyed, ann, keyed, login,",
        "/keyed-by-number, , numbered, 42,",
        "/filter/default, ann, POST /shop/filter/default, ,",
        "/filter/hashed, ann, POST /shop/filter/hashed, ann,",
        "/filter/hashed, , POST /shop/filter/hashed, '',",
        "/filter/unhashed, ann, POST /shop/filter/unhashed, ann,",
        "/filter/fixed, ann, POST /shop/filter/fixed, everyone,",
        "/filter/tenant, ann, POST /shop/filter/tenant, , ann",
        "/filter/operation, ann, for ann, ,"})
    void aCancelEitherStopsTheRequestOrSeesIt(String path, String user, String operation, String id, String tenant)
            throws Exception {
        Object principal = "login".equals(id) ? (Principal) () -> user : "42".equals(id) ? (Object) 42L : id;
        Consumer<KeyRequest> name = r -> r.operation(operation).principal(principal).tenant(tenant);
        String[] headers = user == null ? new String[0] : new String[] {"X-User", user};
        EFFECTS.set(0);

        assertThat(client.cancel(name.andThen(r -> r.key("late"))).isCancelled()).isTrue();
        HttpResponse<String> late = new Caller(port, "late").post("/shop" + path, "", headers);
        if (!path.startsWith("/keyed")) {
            assertRefused(late);
        }
        assertThat(EFFECTS).hasValue(0);

        assertThat(new Caller(port, "early").post("/shop" + path, "", headers).body()).isEqualTo("1");
        assertThat(client.cancel(name.andThen(r -> r.key("early"))).outcome().orElseThrow().bodyAsUtf8String())
                .isEqualTo("1");
    }

    @ParameterizedTest
    @CsvSource({
        "POST /shop/named, order", "POST /named, order", "POST /orders/7/Pay?x=1, POST /shop/orders/7/Pay"})
    void aPathThatAHandlersRecordsDoNotHaveIsRefused(String given, String actual) {
        Consumer<KeyRequest> name = r -> r.operation(given).key("k").principal("ann");
        assertThatThrownBy(() -> client.cancel(name)).hasMessageContaining("the operation '" + actual + "'");
        assertThat(client.cancel(name.andThen(r -> r.formerly(actual))).isCancelled()).isTrue();
    }

    @Test
    void aRouteIsFoundByItsLabel() throws Exception {
        new Caller(port, "k").post("/shop/labelled", "", "X-User", "ann");
        JsonNode found = client.api().call("find", Wire.object().put("text", "A-1007"));
        assertThat(found.at("/records/0/record/key").asText()).isEqualTo("k");
    }

    @Test
    void aLoginIsRefusedWhereTheApplicationChoosesThePrincipal() {
        try (SemelClient own = Fixtures.KIT.clientBuilder().build()) {
            MiddlewareSupport.useUserIds(own, user -> "ann");
            IdempotencyFilter.builder(own).deferClaim(request -> "ann", true).principal(request -> "7").build();
            assertThatThrownBy(() -> own.cancel(r -> r.operation("order").key("k").principal((Principal) () -> "ann")))
                    .hasMessageContaining("principal must be the id");
        }
    }

    @RestController
    @EnableAutoConfiguration
    static class Routes {
        @Bean
        static ServletContextInitializer filters(SemelClient client) {
            return container -> Map.<String, IdempotencyFilter.Builder>of(
                    "default", withoutPrincipal(client),
                    "hashed", IdempotencyFilter.builder(client).principal(Routes::user),
                    "unhashed", IdempotencyFilter.builder(client).principal(Routes::user).hashPrincipal(false),
                    "fixed", IdempotencyFilter.builder(client).fixedPrincipal("everyone").releaseOn(401),
                    "tenant", withoutPrincipal(client).tenant(Routes::user),
                    "operation", withoutPrincipal(client).operation(request -> "for " + user(request)))
                    .forEach((name, filter) -> filter.build().register(container, "/filter/" + name));
        }

        private static IdempotencyFilter.Builder withoutPrincipal(SemelClient client) {
            return IdempotencyFilter.builder(client).credentialHeaders("Authorization").releaseOn(401);
        }

        private static String user(HttpServletRequest request) {
            return request.getHeader("X-User");
        }

        @PostMapping("/filter/*")
        int filtered() {
            return EFFECTS.incrementAndGet();
        }

        @PostMapping({"/orders/{id}/Pay", "/second"})
        @Idempotent
        int plain() {
            return EFFECTS.incrementAndGet();
        }

        @PostMapping("/named")
        @Idempotent(operation = "order")
        int named() {
            return EFFECTS.incrementAndGet();
        }

        @PostMapping("/shared")
        @Idempotent(shared = true)
        int shared() {
            return EFFECTS.incrementAndGet();
        }

        @Idempotent
        @PostMapping("/labelled")
        void labelled() {
            CurrentClaim.get().label("order", "A-1007");
        }

        @PostMapping("/keyed")
        @Idempotent(operation = "keyed", key = "#key")
        int keyed(@RequestHeader("Idempotency-Key") String key) {
            return EFFECTS.incrementAndGet();
        }

        @PostMapping("/keyed-by-number")
        @Idempotent(operation = "numbered", key = "#key", principal = "42")
        int numbered(@RequestHeader("Idempotency-Key") String key) {
            return EFFECTS.incrementAndGet();
        }
    }
}
