package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.ConflictException;
import dev.semel.exception.IndeterminateException;
import dev.semel.exception.NoEffectException;
import dev.semel.internal.Wire;
import dev.semel.junit.SemelExtension;
import dev.semel.spring.CurrentClaim;
import dev.semel.spring.IdempotencyFilterCustomizer;
import dev.semel.spring.Idempotent;
import dev.semel.spring.SemelAutoConfiguration;
import java.net.http.HttpResponse;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.web.context.servlet.AnnotationConfigServletWebApplicationContext;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import org.springframework.core.env.MapPropertySource;
import org.springframework.http.HttpStatus;
import org.springframework.http.ResponseEntity;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionSystemException;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.DefaultTransactionStatus;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.util.Assert;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.server.ResponseStatusException;
import org.springframework.web.servlet.ModelAndView;
import org.springframework.web.servlet.mvc.method.annotation.RequestMappingHandlerMapping;

/** The starter in a running Spring Boot application. */
@ExtendWith(SemelExtension.class)
class SpringBootTest {
    private static ConfigurableApplicationContext context;

    private final Caller caller = new Caller(context.getEnvironment().getProperty("local.server.port", int.class));
    private final Billing billing = context.getBean(Billing.class);

    @BeforeAll
    static void start(@TempDir Path directory) {
        context = SpringApplication.run(Shop.class, "--server.address=127.0.0.1", "--server.port=0",
                "--server.tomcat.basedir=" + directory, "--server.shutdown=immediate", "--semel.service=shop",
                "--semel.endpoint=" + Fixtures.KIT.endpoint(), "--semel.api-call-timeout=1m",
                "--semel.http.ignore-cookies=theme, _ga*", "--semel.http.max-body-bytes=64KB",
                "--semel.http.fingerprint-headers=X-Currency", "--semel.http.upgrade=read");
    }

    @AfterAll
    static void stop() {
        if (context != null) {
            context.close();
        }
    }

    @Test
    void passesTheConformanceSuite() throws Exception {
        caller.assertConforms();
    }

    @Test
    void protectsOnlyAnnotatedHandlersUnderAllTheirPaths() throws Exception {
        assertThat(caller.post("/plain", "").body()).isNotEqualTo(caller.post("/plain", "").body());
        HttpResponse<String> first = caller.post("/pay/7", "{\"at\":1}");
        assertThat(first.statusCode()).isEqualTo(201);
        Caller.assertReplay(first, caller.post("/pay/7", "{\"at\":2}"));
        Caller.assertProblem(caller.post("/pay/007", "{}"), 422, "key_reused");
        Caller.assertProblem(caller.post("/v1/pay/7", "{}"), 422, "key_reused");
        Caller.assertProblem(caller.post("/pay/7", "{}", "Authorization", "Bearer b"), 422, "key_reused");
        Caller.assertProblem(caller.post("/pay/7", "{}", "X-User", "b"), 422, "key_reused");
        Caller.assertProblem(caller.post("/pay/7", "{\"other\":1}", "X-User", "b"), 422, "key_reused");
        assertThat(new Caller(caller.port()).post("/pay/7", "{}", "X-User", "b").statusCode()).isEqualTo(201);
    }

    @Test
    void aRecordsNameDoesNotDependOnTheHandlersOtherMappings() throws Exception {
        caller.post("/v1/pay/7", "{}");
        assertThat(Fixtures.get("POST /v1/pay/7", caller.key()).at("/record/operation").asText())
                .isEqualTo("POST /v1/pay/7");
        assertThat(caller.post("/v1/pay/8", "{}").statusCode()).isEqualTo(201);
    }

    @Test
    void anUpgradeThatAddsAMappingRunsNoKeyAgain() throws Exception {
        // What 0.2.0 claimed while the handler had only /v1/pay/{id}. The added /pay/{id} sorts before it.
        RunRequest.Builder released = RunRequest.builder().operation("POST /v1/pay/{}").principal("ann")
                .fingerprint(Fingerprint.ofHttp("POST", "/v1/pay/7", null, Map.of(), Fingerprint.ofJson("{}")));
        Fixtures.client().runOnce(released.key(caller.key()).build(), Integer.class, claim -> -1);
        assertThat(caller.post("/v1/pay/7", "{}", "X-User", "ann").body()).isEqualTo("-1");

        // That name is only looked up.
        Caller later = new Caller(caller.port());
        assertThat(later.post("/v1/pay/7", "{}", "X-User", "ann").statusCode()).isEqualTo(201);
        assertThat(Fixtures.client().status(r -> r.operation("POST /v1/pay/{}").principal("ann").key(later.key()))
                .state()).isEqualTo(KeyStatus.State.NOT_STARTED);
    }

    @Test
    void anExceptionHandlerFreesTheKeyOnlyForARefusal() throws Exception {
        for (String failure : List.of("advised", "view", "async", "deliberate")) {
            assertThat(caller.post("/fail/" + failure, "").statusCode()).isEqualTo(429);
            assertThat(Fixtures.get("POST /fail/" + failure, caller.key()).toString())
                    .contains("; if that status always comes before any effect");
            Caller.assertProblem(caller.post("/fail/" + failure, ""), 409, "outcome_indeterminate");
        }
        for (String body : List.of("1", "2")) {
            assertThat(caller.post("/fail/expired", body).statusCode()).isEqualTo(401);
            assertThat(caller.post("/fail/no-effect", body).statusCode()).isEqualTo(500);
        }
    }

    @Test
    void a401FreesOnlyAGuestsKey() throws Exception {
        for (String user : List.of("anonymousUser", "ann")) {
            Caller one = new Caller(caller.port());
            assertThat(one.post("/fail/expired", "", "X-User", user).statusCode()).isEqualTo(401);
            assertThat(one.post("/fail/expired", "", "X-User", user).statusCode())
                    .isEqualTo(user.equals("ann") ? 409 : 401);
        }
    }

    @Test
    void aRelayedErrorFreesNoKey() throws Exception {
        assertThat(caller.post("/relay", "").headers().firstValue("Semel-Effect")).contains("unknown");
        Caller.assertProblem(caller.post("/relay", ""), 409, "outcome_indeterminate");
    }

    @Test
    void behindAProxyAHandledExceptionIsMarkedAndNothingIsReported() throws Exception {
        SemelClient proxy = Fixtures.client();
        RunRequest outer = Fixtures.request("POST /fail/advised").key(caller.key()).build();
        ObjectNode body = proxy.prepare(outer);
        try (Claim claim = MiddlewareSupport.claim(proxy, outer, body, "POST", Map.of(), Set.of())
                .claim().orElseThrow()) {
            HttpResponse<String> inner = caller.post("/fail/advised", "", "Semel-Claim", Wire.text(body, "attempt_id"));
            assertThat(inner.statusCode()).isEqualTo(429);
            assertThat(inner.headers().firstValue("Semel-Effect")).contains("unknown");
            assertThat(proxy.api().call("get", claim.id().command()).path("state").asText()).isEqualTo("in_progress");
        }
    }

    @Test
    void behindAProxyOnlyTheHandlersOwnNoEffectProvesARefusal() throws Exception {
        for (String path : List.of("/fail/no-effect", "/pay/0", "/fail/nested")) {
            RunRequest outer = Fixtures.request("POST " + path).key(caller.key()).build();
            ObjectNode body = Fixtures.client().prepare(outer);
            String attempt = Wire.text(body, "attempt_id");
            Claim proxy = MiddlewareSupport.claim(Fixtures.client(), outer, body, "", Map.of(), Set.of())
                    .claim().orElseThrow();
            assertThat(caller.post(path, "", "Semel-Claim", attempt).headers().allValues("Semel-Refused"))
                    .isEqualTo(path.equals("/fail/nested") ? List.of() : List.of(attempt + " POST " + path));
            proxy.close();
        }
    }

    @Test
    void anErrorPageSaysThatTheEffectIsUnknown() throws Exception {
        assertThat(caller.post("/charge", "{}").headers().firstValue("Semel-Effect")).contains("unknown");
        assertThat(caller.post("/pay/0", "").headers().firstValue("Semel-Effect")).isEmpty();
    }

    @Test
    void takesOptionsFromPropertiesAndAttributes() throws Exception {
        Caller.assertReplay(caller.post("/orders", "1", "Cookie", "_gat=1"), caller.post("/orders", "1"));
        Caller.assertProblem(caller.post("/orders", "1", "X-Currency", "EUR"), 422, "key_reused");
        Caller.assertProblem(caller.post("/orders", "1".repeat(65_537)), 413, "body_too_large");
        Caller other = new Caller(caller.port());
        Caller.assertReplay(caller.post("/hook", "{\"id\":1}"), other.post("/hook", "{\"id\":1,\"try\":2}"));
        Caller.assertProblem(caller.post("/hook", "{}"), 400, "key_missing");
        Caller.assertReplay(caller.post("/submit", "{}"), other.post("/submit", "{}"));
    }

    @Test
    void aForwardCannotBypassTheAnnotation() throws Exception {
        assertThat(caller.post("/forward", "").statusCode()).isEqualTo(500);
    }

    @Test
    void replaysAClientErrorAndFreesTheKeyAfterNoEffect() throws Exception {
        assertThat(caller.post("/pay/0", "").statusCode()).isEqualTo(500);
        assertThat(caller.post("/pay/x", "").statusCode()).isEqualTo(400);
        HttpResponse<String> retry = caller.post("/pay/x", "");
        assertThat(retry.body()).contains("\"status\":400");
        assertThat(retry.headers().firstValue("Idempotent-Replayed")).isPresent();
    }

    @Test
    void replaysTheValueOfABeanMethod() {
        Invoice invoice = new Invoice(UUID.randomUUID(), 100);
        assertThat(billing.split(invoice)).isEqualTo(billing.split(invoice));
        assertThrows(ConflictException.class, () -> billing.split(new Invoice(invoice.id(), 999)));
        List<String> sent = new ArrayList<>();
        billing.send(7, sent);
        billing.send(7, sent);
        billing.deliver(7, sent);
        assertThat(sent).hasSize(1);
        assertThrows(IllegalStateException.class, CurrentClaim::get);
        assertThatThrownBy(() -> billing.misspelled("a")).hasMessageContaining("#typo");
    }

    @Test
    void recordsOnlyWhatHasCommitted() {
        TransactionTemplate outer = new TransactionTemplate(context.getBean(PlatformTransactionManager.class));
        outer.executeWithoutResult(status -> {
            billing.send(8, new ArrayList<>());
            status.setRollbackOnly();
        });
        assertThrows(IndeterminateException.class, () -> billing.send(8, new ArrayList<>()));
        assertThrows(TransactionSystemException.class, () -> billing.book("a"));
        assertThrows(IndeterminateException.class, () -> billing.book("a"));
    }

    @Test
    void rejectsAnnotationsThatWouldProtectNothing() {
        for (Class<?> bean : List.of(NoKey.class, FinalMethod.class, ReturnsFuture.class, PresetWithKey.class)) {
            assertThatThrownBy(() -> context.getAutowireCapableBeanFactory().createBean(bean))
                    .hasMessageContaining("Invalid @Idempotent");
        }
    }

    @Test
    void passesRecoverySettingsOn() throws Exception {
        assertThat(caller.post("/charge", "{}", "X-Region", "eu").statusCode()).isEqualTo(500);
        JsonNode charge = Fixtures.get("POST /charge", caller.key());
        assertThat(charge.path("service").asText()).isEqualTo("shop");
        assertThat(charge.path("kept_request").asText()).contains("x-region");
        assertThat(caller.post("/charge", "{}").body()).isEqualTo("2");

        assertThrows(IllegalStateException.class, () -> billing.remind(7));
        assertThat(Fixtures.get("remind", "7").path("service").asText()).isEqualTo("mail");
        assertThat(Fixtures.get("remind", "7").path("kept_request").asText()).isEqualTo("7");
        assertThat(billing.remind(7)).isEqualTo(2);
    }

    @Test
    void wrongSettingsStopStartup() {
        Map.of(NoWindow.class, "needs resendFor", NoUnit.class, "needs a unit").forEach((bean, message) ->
                assertThatThrownBy(() -> context.getAutowireCapableBeanFactory().createBean(bean))
                        .hasMessageContaining(message));
        assertThatThrownBy(() -> context.getAutowireCapableBeanFactory().createBean(NoDatabase.class))
                .hasMessageContaining("RECEIPT needs");
        assertStartupFails("authorization is a credential", Map.of());
        assertStartupFails("semel.http.relase-on", Map.of("semel.http.relase-on", "400"));
        assertStartupFails("semel.http.lease needs a unit", Map.of("semel.http.lease", "30"));
    }

    @Test
    void withoutALoginAHandlerMustSayWhoItsCallersAre() {
        assertThatThrownBy(() -> startUp(NoCallers.class, Map.of()))
                .hasStackTraceContaining("semel.http.credential-headers=Authorization");
    }

    @Test
    void withoutALoginAHandlerMustSayWhatA401Means() {
        Map<String, Object> credentials = Map.of("semel.http.credential-headers", "Authorization");
        assertThatThrownBy(() -> startUp(NoCallers.class, credentials)).hasStackTraceContaining("release-on=401");
        startUp(NoCallers.class, Map.of("semel.http.shared", "true", "semel.http.in-flight-statuses", "401"));
    }

    @Test
    void theStatusesOfAllHandlersAreNotAWebhooksOwn() {
        assertThatThrownBy(() -> startUp(NoRefusals.class, Map.of("semel.http.release-on", "401")))
                .hasStackTraceContaining("releaseOn = {400, 404}");
    }

    @Test
    void onlyTheAnnotationThatWritesAReceiptCanPromiseOne() {
        IdempotencyFilterCustomizer promise = filter -> filter.onFailure(OnFailure.RECEIPT);
        assertStartupFails("the filter writes no receipt", Map.of(), promise);
        assertStartupFails("semel.http.on-failure", Map.of("semel.http.on-failure", "receipt"));
        RunRequest customized = Fixtures.request("promise").onFailure(OnFailure.RECEIPT).build();
        assertThatThrownBy(() -> MiddlewareSupport.prepare(Fixtures.client(), customized))
                .hasMessageContaining("JdbcReceipts");
    }

    private static void assertStartupFails(String message, Map<String, Object> properties, Object... beans) {
        assertThatThrownBy(() -> startUp(KeepsCredential.class, properties, beans)).hasStackTraceContaining(message);
    }

    private static void startUp(Class<?> controller, Map<String, Object> properties, Object... beans) {
        try (AnnotationConfigServletWebApplicationContext web = new AnnotationConfigServletWebApplicationContext()) {
            web.getEnvironment().getPropertySources().addFirst(new MapPropertySource("test", properties));
            List.of(beans).forEach(bean -> web.getBeanFactory().registerSingleton(bean.toString(), bean));
            web.register(controller, RequestMappingHandlerMapping.class, SemelAutoConfiguration.class);
            web.refresh();
        }
    }

    private static int failOnce() {
        Assert.state(CurrentClaim.get().isRecovering(), "the provider timed out");
        return CurrentClaim.get().attempt();
    }

    record Invoice(UUID id, long amount) {
    }

    static class Billing {
        @Idempotent(operation = "split", key = "#invoice.id", maxWait = "5s")
        public List<Invoice> split(Invoice invoice) {
            return List.of(new Invoice(UUID.randomUUID(), invoice.amount()));
        }

        @Idempotent(operation = "send", key = "#id", payload = "#id", principal = "'account'")
        public void send(int id, List<String> sent) {
            sent.add(CurrentClaim.get().downstreamKey());
        }

        @Idempotent(operation = "deliver", formerly = "send", key = "#id", payload = "#id", principal = "'account'")
        public void deliver(int id, List<String> sent) {
            sent.add("again");
        }

        @Idempotent(operation = "misspelled", key = "'order-' + #typo")
        public void misspelled(String id) {
        }

        @Idempotent(
                operation = "remind", key = "#id", onFailure = OnFailure.RETRY, service = "mail", keepRequest = true)
        public int remind(int id) {
            return failOnce();
        }

        @Transactional
        @Idempotent(operation = "book", key = "#id")
        public String book(String id) {
            return id;
        }
    }

    static class NoKey {
        @Idempotent
        public void run() {
        }
    }

    static class PresetWithKey {
        @Idempotent(operation = "run", key = "#id", preset = "twilio")
        public void run(String id) {
        }
    }

    static class NoDatabase {
        @Idempotent(operation = "run", key = "#id", onFailure = OnFailure.RECEIPT)
        public void run(String id) {
        }
    }

    static class NoWindow {
        @Idempotent(operation = "run", key = "#id", onFailure = OnFailure.RESEND)
        public void run(String id) {
        }
    }

    static class NoUnit {
        @PostMapping("/run")
        @Idempotent(onFailure = OnFailure.RESEND, resendFor = "86400")
        public void run() {
        }
    }

    @RestController
    static class KeepsCredential {
        @PostMapping("/run")
        @Idempotent(keepRequest = true, keepHeaders = "Authorization")
        public void run() {
        }
    }

    static class FinalMethod {
        @Idempotent(operation = "run", key = "#id")
        public final void run(String id) {
        }
    }

    static class ReturnsFuture {
        @Idempotent(operation = "run", key = "#id")
        public Future<String> run(String id) {
            return null;
        }
    }

    @RestController
    static class NoCallers {
        @Idempotent
        @PostMapping("/anyone")
        void run() {
        }
    }

    @RestController
    static class NoRefusals {
        @Idempotent(preset = "github-webhook")
        @PostMapping("/hook")
        void run() {
        }
    }

    static class FailingCommits extends AbstractPlatformTransactionManager {
        private static final long serialVersionUID = 1L;

        @Override
        protected Object doGetTransaction() {
            return this;
        }

        @Override
        protected void doBegin(Object transaction, TransactionDefinition definition) {
        }

        @Override
        protected void doCommit(DefaultTransactionStatus status) {
            throw new TransactionSystemException("connection reset");
        }

        @Override
        protected void doRollback(DefaultTransactionStatus status) {
        }
    }

    @RestController
    @EnableAutoConfiguration
    @Import({Billing.class, FailingCommits.class})
    static class Shop {
        @Bean
        IdempotencyFilterCustomizer principal() {
            return filter -> filter.principal(request -> request.getHeader("X-User"));
        }

        @PostMapping("/orders")
        @Idempotent(required = false)
        Map<String, Object> order(@RequestBody String body) {
            return Map.of("id", UUID.randomUUID(), "request", body);
        }

        @Idempotent
        @PostMapping("/slow")
        CompletableFuture<UUID> slow() {
            return new CompletableFuture<UUID>().completeOnTimeout(UUID.randomUUID(), 1, TimeUnit.SECONDS);
        }

        @Idempotent
        @PostMapping("/required")
        void required() {
        }

        @Idempotent(ignore = "/at")
        @PostMapping({"/pay/{id}", "/v1/pay/{id}"})
        ResponseEntity<Long> pay(@PathVariable int id) {
            if (id == 0) {
                throw new NoEffectException("connection refused");
            }
            return ResponseEntity.status(201).body(CurrentClaim.get().fence());
        }

        @PostMapping("/charge")
        @Idempotent(onFailure = OnFailure.RESEND, resendFor = "23h", keepRequest = true, keepHeaders = "X-Region",
                keepAnonymous = true)
        int charge() {
            return failOnce();
        }

        @PostMapping("/hook")
        @Idempotent(preset = "webhook", keyFrom = "json:/id", releaseOn = 400)
        UUID hook() {
            return UUID.randomUUID();
        }

        @PostMapping("/submit")
        @Idempotent(duplicateWindow = "1 h", keyFrom = "query:token", recordStatuses = 403)
        ResponseEntity<UUID> submit() {
            return ResponseEntity.status(403).body(UUID.randomUUID());
        }

        @Idempotent
        @PostMapping("/fail/{how}")
        CompletableFuture<String> fail(@PathVariable String how) {
            return switch (how) {
                case "advised" -> throw new ArithmeticException();
                case "view" -> throw new UnsupportedOperationException();
                case "deliberate" -> throw new ResponseStatusException(HttpStatus.TOO_MANY_REQUESTS);
                case "expired" -> throw new SecurityException();
                case "no-effect" -> throw new NoEffectException("advised");
                case "nested" -> CompletableFuture.completedFuture(
                        Fixtures.client().runOnce(Fixtures.request("inner").build(), String.class, claim -> {
                            throw new NoEffectException("advised");
                        }).value());
                default -> CompletableFuture.failedFuture(new ArithmeticException());
            };
        }

        @Idempotent
        @PostMapping("/relay")
        ResponseEntity<String> relay() {
            return ResponseEntity.status(503).header("Semel-Error", "store_unavailable").body("down");
        }

        @ExceptionHandler(SecurityException.class)
        ResponseEntity<String> expired() {
            return ResponseEntity.status(401).body("expired");
        }

        @ExceptionHandler(ArithmeticException.class)
        ResponseEntity<String> busy() {
            return ResponseEntity.status(429).body("busy");
        }

        @ExceptionHandler(UnsupportedOperationException.class)
        ModelAndView busyPage() {
            return new ModelAndView((model, request, response) -> response.setStatus(429));
        }

        @ExceptionHandler
        ResponseEntity<String> noEffect(NoEffectException error) {
            if (!error.getMessage().equals("advised")) {
                throw error;
            }
            return ResponseEntity.status(500).build();
        }

        @PostMapping("/plain")
        UUID plain() {
            return UUID.randomUUID();
        }

        @PostMapping("/forward")
        ModelAndView forward() {
            return new ModelAndView("forward:/required");
        }
    }
}
