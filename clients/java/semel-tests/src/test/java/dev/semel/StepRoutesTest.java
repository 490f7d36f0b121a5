package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.fasterxml.jackson.annotation.JsonView;
import dev.semel.exception.DeclinedException;
import dev.semel.exception.PendingException;
import dev.semel.exception.UnrecordedException;
import dev.semel.junit.SemelExtension;
import dev.semel.servlet.IdempotencyFilter;
import dev.semel.spring.CurrentClaim;
import dev.semel.spring.Idempotent;
import example.Checkout;
import jakarta.servlet.Filter;
import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletRequestWrapper;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.net.http.HttpResponse;
import java.nio.file.Path;
import java.security.Principal;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.web.servlet.FilterRegistrationBean;
import org.springframework.boot.web.servlet.ServletContextInitializer;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.dao.OptimisticLockingFailureException;
import org.springframework.http.HttpStatus;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestHeader;
import org.springframework.web.bind.annotation.ResponseStatus;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.bind.annotation.RestControllerAdvice;
import org.springframework.web.context.request.RequestContextHolder;
import org.springframework.web.server.ResponseStatusException;

/** Steps in a Spring Boot application on H2: the checkout that the README links to, and one that fails on demand. */
@ExtendWith(SemelExtension.class)
class StepRoutesTest {
    private static final Map<String, RuntimeException> FAULTS = new ConcurrentHashMap<>();
    private static final Set<String> CHARGES = ConcurrentHashMap.newKeySet();
    private static final List<String> MAILS = new CopyOnWriteArrayList<>();
    private static ConfigurableApplicationContext context;

    private final int port = context.getEnvironment().getProperty("local.server.port", int.class);
    private final JdbcTemplate sql = context.getBean(JdbcTemplate.class);
    private final SemelClient client = context.getBean(SemelClient.class);
    private final Routes routes = context.getBean(Routes.class);
    private Caller caller = new Caller(port);

    @BeforeAll
    static void start(@TempDir Path directory) {
        Class<?>[] sources = {Checkout.class, Routes.class, Servlets.class, Moved.class, Waiting.class, Advice.class};
        context = SpringApplication.run(sources, new String[] {
            "--server.address=127.0.0.1", "--server.port=0", "--server.tomcat.basedir=" + directory,
            "--server.shutdown=immediate", "--spring.autoconfigure.exclude=", "--semel.receipts.create-table=true",
            "--semel.endpoint=" + Fixtures.KIT.endpoint(), "--semel.api-call-timeout=1m", "--semel.service=shop"});
    }

    @AfterAll
    static void stop() {
        if (context != null) {
            context.close();
        }
    }

    @BeforeEach
    void reset() {
        FAULTS.clear();
        CHARGES.clear();
        MAILS.clear();
        sql.update("DELETE FROM orders");
    }

    private HttpResponse<String> post(String path) throws Exception {
        return caller.post(path, "{\"cents\":7}", "X-User", "ann");
    }

    private List<Integer> effects() {
        return List.of(sql.queryForObject("SELECT count(*) FROM orders", int.class), CHARGES.size(), MAILS.size());
    }

    @Test
    void theDocumentedCheckoutWorks() throws Exception {
        HttpResponse<String> first = post("/checkout");
        assertThat(first.body()).contains(sql.queryForObject("SELECT id FROM orders", String.class), "ch_1");
        Caller.assertReplay(first, post("/checkout"));
    }

    @ParameterizedTest
    @ValueSource(strings = {"start", "in order", "after order", "in charge", "after charge", "in mail", "end"})
    void aCheckoutFinishesAfterAFailureAtAnyPoint(String point) throws Exception {
        for (RuntimeException error
                : List.of(new IllegalStateException(), new ResponseStatusException(HttpStatus.TOO_MANY_REQUESTS))) {
            reset();
            caller = new Caller(port);
            FAULTS.put(point, error);
            assertThat(post("/orders").statusCode() == 200).isEqualTo(point.equals("in mail"));
            assertThat(post("/orders").body()).isEqualTo(MAILS.get(0));
            assertThat(effects()).containsExactly(1, 1, 1);
        }
    }

    @Test
    void aRefusalThatSkipsAnEarlierStepIsNotRecorded() throws Exception {
        FAULTS.put("after order", new IllegalStateException());
        post("/orders");
        FAULTS.put("start", new ResponseStatusException(HttpStatus.BAD_REQUEST));
        Caller.assertProblem(post("/orders"), 503, "outcome_indeterminate");
        assertThat(post("/orders").statusCode()).isEqualTo(200);
    }

    @Test
    void aTransactionThatWasCutShortCanStillBeRefused() throws Exception {
        // An Error is not reported as a rollback, so the step stays open.
        assertThatThrownBy(() -> client.runOnce(
                r -> r.operation("order.place").key("k").payload("k").steps(true), String.class,
                claim -> Steps.of(claim).transaction("order", context.getBean(JdbcReceipts.class), String.class, db -> {
                    throw new LinkageError();
                }))).isInstanceOf(LinkageError.class);
        FAULTS.put("in order", new ResponseStatusException(HttpStatus.GONE));
        assertThatThrownBy(() -> routes.placeOrder("k")).isInstanceOf(ResponseStatusException.class);
        // An open step would have to be reached first.
        assertThat(client.runOnce(r -> r.operation("order.place").key("k").payload("k").steps(true), String.class,
                claim -> "sold out").value()).isEqualTo("sold out");
        assertThat(effects()).containsExactly(0, 0, 0);
    }

    @Test
    void aStepWhoseReportIsLostInACrashIsReadFromItsReceipt() throws Exception {
        Fixtures.KIT.crashAfterEffect();
        assertThatThrownBy(() -> routes.placeOrder("k")).isInstanceOf(UnrecordedException.class);
        assertThat(effects()).containsExactly(1, 0, 0);
        assertThat(routes.placeOrder("k")).isEqualTo(sql.queryForObject("SELECT id FROM orders", String.class));
        assertThat(effects()).containsExactly(1, 1, 1);
    }

    @Test
    void aTransactionStepRefusesAnEnclosingTransaction() {
        assertThatThrownBy(() -> context.getBean(TransactionTemplate.class).executeWithoutResult(status -> {
            try {
                routes.placeOrder("k");
            } catch (SQLException e) {
                throw new IllegalStateException(e);
            }
        })).hasMessageContaining("commits its own transaction");
        assertThat(effects()).containsExactly(0, 0, 0);
    }

    @ParameterizedTest
    @ValueSource(strings = {"/ship", "/servlet"})
    void aHeldStepIsNamedInTheResponse(String path) throws Exception {
        FAULTS.put("in ship", new IllegalStateException());
        assertThat(post(path).statusCode()).isEqualTo(500);
        HttpResponse<String> held = post(path);
        Caller.assertProblem(held, 409, "outcome_indeterminate");
        assertThat(held.body()).contains("`ship`");
    }

    @Test
    void aRouteNeedsAPrincipalUnlessItIsAnonymousAndCountsTheAccount() throws Exception {
        Caller.assertProblem(caller.post("/orders", ""), 401, "invalid_argument");
        Caller.assertProblem(caller.post("/servlet", ""), 401, "invalid_argument");
        assertThat(caller.post("/ship", "").statusCode()).isEqualTo(200);
        HttpResponse<String> first = caller.post("/orders", "", "X-User", "ann", "Stripe-Account", "a");
        Caller.assertProblem(caller.post("/orders", "", "X-User", "ann", "Stripe-Account", "b"), 422, "key_reused");
        Caller.assertReplay(first, caller.post("/orders", "", "X-User", "ann", "Stripe-Account", "a"));
        assertThatThrownBy(() -> IdempotencyFilter.builder(client).steps(true).anonymous(true).build()
                .register(null, "/*")).hasMessageContaining("only for the paths");
    }

    @ParameterizedTest
    @ValueSource(strings = {"/old /orders", "/orders /old"})
    void aRouteWithoutAPrincipalMovesToStepsAndNoKeyRunsAgain(String paths) throws Exception {
        for (String path : paths.split(" ")) {
            post(path);
        }
        assertThat(MAILS).hasSize(1);
    }

    @Test
    void anAbandonedCheckoutIsFinishedByTheSameFunction() throws Exception {
        Steps.Finisher finisher = (left, steps) -> {
            assertThat(left.principal()).contains("ann");
            assertThat(left.body(Map.class).get("cents")).isEqualTo(7);
            return left.response(201, routes.place(steps));
        };
        FAULTS.put("after order", new IllegalStateException());
        post("/orders");
        assertThat(Steps.finish(client, "POST /orders", finisher)).isZero();
        assertThat(Steps.finish(client, "POST /orders", Duration.ZERO, finisher)).isOne();
        assertThat(effects()).containsExactly(1, 1, 1);
        assertThat(post("/orders").statusCode()).isEqualTo(201);
    }

    @ParameterizedTest
    @ValueSource(strings = {"/orders", "/servlet", "/moved"})
    void aRefusalIsAnsweredAndRecorded(String path) throws Exception {
        List.of("in order", "in ship").forEach(point -> FAULTS.put(point, new DeclinedException("sold out")));
        Caller.assertProblem(post(path), 422, "declined");
        assertThat(post(path).body()).contains("sold out");
        assertThat(effects()).containsExactly(0, 0, 0);
    }

    @ParameterizedTest
    @ValueSource(strings = {"start", "after charge"})
    void aDenialSaysWhetherAStepHasActed(String point) throws Exception {
        FAULTS.put(point, new ResponseStatusException(HttpStatus.FORBIDDEN));
        assertThat(post("/orders").headers().firstValue("Semel-Effect").isEmpty()).isEqualTo(point.equals("start"));
    }

    @Test
    void aRefusalAfterAChargeAndAFailedStepCanBeFound() throws Exception {
        FAULTS.put("in paid", new OptimisticLockingFailureException("changed"));
        assertThat(post("/orders").statusCode()).isEqualTo(409);
        assertThat(client.api().call("find", Wire.object().put("text", "paid")).findValuesAsText("failed_step"))
                .containsExactly("paid");
    }

    @Test
    void adviceForItsCauseDoesNotFailAPendingCall() throws Exception {
        FAULTS.put("in paid", new OptimisticLockingFailureException("changed"));
        Caller.assertProblem(post("/moved"), 503, "outcome_indeterminate");
        FAULTS.put("in paid", new OptimisticLockingFailureException("changed"));
        assertThat(post("/waiting").body()).isEqualTo("please wait");
        Fixtures.await(() -> context.getBean(DurableFunctions.class).finishDue() == 1);
        assertThat(post("/moved").statusCode()).isEqualTo(200);
        assertThat(effects()).containsExactly(1, 1, 1);
    }

    @ParameterizedTest
    @ValueSource(strings = {"/orders /moved", "/old /moved", "/moved /orders", "/moved /old"})
    void aRouteMovesToADurableFunctionAndNoKeyRunsAgain(String paths) throws Exception {
        assertThat(post(paths.split(" ")[0]).statusCode()).isEqualTo(200);
        Caller.assertProblem(post(paths.split(" ")[1]), 422, "key_reused");
        assertThat(MAILS).hasSize(1);
    }

    @Test
    void aCallNeedsAPrincipalAndNoTransaction() throws Exception {
        Caller.assertProblem(caller.post("/moved", ""), 401, "invalid_argument");
        assertThatThrownBy(() -> context.getBean(TransactionTemplate.class).execute(
                status -> context.getBean(Moved.class).place("k", () -> "ann"))).hasMessageContaining("@Transactional");
        assertThat(effects()).containsExactly(0, 0, 0);
    }

    @Test
    void anOpenRequestOfAMovedRouteIsFinishedWithItsRefusal() throws Exception {
        FAULTS.put("after order", new IllegalStateException());
        post("/orders");
        Caller.assertProblem(post("/moved"), 422, "key_reused");
        FAULTS.put("after order", new ResponseStatusException(HttpStatus.PAYMENT_REQUIRED));
        assertThat(Steps.finish(client, "POST /Orders/", Duration.ZERO, (left, steps) -> routes.place(steps))).isOne();
        assertThat(post("/orders").statusCode()).isEqualTo(402);
    }

    @Test
    void finishingShowsNoFieldThatTheRouteHides() throws Exception {
        FAULTS.put("end", new IllegalStateException());
        post("/viewed");
        assertThat(Steps.finish(client, "POST /viewed", Duration.ZERO, (left, steps) -> routes.viewed(steps))).isOne();
        Caller.assertProblem(post("/viewed"), 409, "outcome_not_stored");
    }

    private static void pass(String point) {
        Optional.ofNullable(FAULTS.remove(point)).ifPresent(error -> {
            throw error;
        });
    }

    @RestController
    static class Routes {
        @Autowired
        JdbcReceipts receipts;
        @Autowired
        DataSource dataSource;

        @PostMapping("/orders")
        @Idempotent(steps = true, keepRequest = true)
        String place(Steps steps) throws SQLException {
            pass("start");
            String order = steps.transaction("order", receipts, String.class, db -> {
                UUID id = UUID.randomUUID();
                // A second connection has to join the step.
                try (Connection second = dataSource.getConnection(); Statement insert = second.createStatement()) {
                    insert.execute("INSERT INTO orders (id) VALUES ('" + id + "')");
                }
                pass("in order");
                return id.toString();
            });
            return pay(steps, receipts, order);
        }

        static String pay(Steps steps, JdbcReceipts receipts, String order) throws SQLException {
            pass("after order");
            steps.resend("charge", Duration.ofHours(23), String.class, key -> {
                CHARGES.add(key);
                pass("in charge");
                return "ch_1";
            });
            pass("after charge");
            steps.transaction("paid", receipts, Void.class, db -> {
                pass("in paid");
                return null;
            });
            steps.optional().once("mail", () -> {
                MAILS.add(order);
                pass("in mail");
            });
            pass("end");
            return order;
        }

        @Idempotent(operation = "order.place", key = "#key", steps = true)
        String placeOrder(String key) throws SQLException {
            return place(CurrentClaim.steps());
        }

        @PostMapping("/viewed")
        @JsonView(Routes.class)
        @Idempotent(steps = true, keepRequest = true)
        Sale viewed(Steps steps) throws SQLException {
            return new Sale(place(steps), "secret");
        }

        @PostMapping("/ship")
        @Idempotent(steps = true, anonymous = true)
        void ship(Steps steps) {
            steps.once("ship", () -> pass("in ship"));
        }
    }

    record Sale(@JsonView(Routes.class) String order, String margin) {
    }

    @RestController
    static class Moved {
        private final DurableFunction<Void, String> checkout;

        Moved(DurableFunctions functions, JdbcReceipts receipts, JdbcTemplate sql) {
            checkout = functions.register("moved", Void.class, String.class, (steps, none) -> {
                assertThat(RequestContextHolder.getRequestAttributes()).isNull();
                return Routes.pay(steps, receipts, steps.transaction("order", receipts, String.class, db -> {
                    UUID id = UUID.randomUUID();
                    sql.update("INSERT INTO orders (id) VALUES (?)", id);
                    pass("in order");
                    return id.toString();
                }));
            }, "POST /Orders/");
        }

        @PostMapping("/moved")
        String place(@RequestHeader("Idempotency-Key") String key, Principal user) {
            return checkout.call(null, key, user);
        }
    }

    @RestController
    static class Waiting {
        @PostMapping("/waiting")
        String place(@RequestHeader("Idempotency-Key") String key, Principal user) {
            return context.getBean(Moved.class).place(key, user);
        }

        @ExceptionHandler(PendingException.class)
        String pending() {
            return "please wait";
        }
    }

    @RestControllerAdvice
    static class Advice {
        @ResponseStatus(HttpStatus.CONFLICT)
        @ExceptionHandler(OptimisticLockingFailureException.class)
        String changed() {
            return "try again";
        }
    }

    static class Servlets {
        /** Stands for a login. */
        @Bean
        FilterRegistrationBean<Filter> login() {
            FilterRegistrationBean<Filter> login = new FilterRegistrationBean<>((request, response, chain) ->
                    chain.doFilter(new HttpServletRequestWrapper((HttpServletRequest) request) {
                        @Override
                        public Principal getUserPrincipal() {
                            return getHeader("X-User") == null ? null : () -> getHeader("X-User");
                        }
                    }, response));
            login.setOrder(0);
            return login;
        }

        @Bean
        ServletContextInitializer servlets(SemelClient client) {
            return container -> {
                IdempotencyFilter.builder(client).steps(true).principal(request -> request.getHeader("X-User")).build()
                        .register(container, "/servlet");
                IdempotencyFilter.builder(client).operation("POST /orders").build().register(container, "/old");
                container.addServlet("plain", new Plain()).addMapping("/servlet", "/old");
            };
        }
    }

    private static final class Plain extends HttpServlet {
        private static final long serialVersionUID = 1L;

        @Override
        protected void doPost(HttpServletRequest request, HttpServletResponse response) throws IOException {
            if (request.getServletPath().equals("/old")) {
                MAILS.add("old");
            } else {
                IdempotencyFilter.steps(request).once("ship", () -> pass("in ship"));
            }
        }
    }
}
