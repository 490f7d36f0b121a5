package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.semel.exception.DeclinedException;
import dev.semel.exception.PendingException;
import dev.semel.junit.SemelExtension;
import dev.semel.servlet.IdempotencyFilter;
import dev.semel.spring.Idempotent;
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
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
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

/** A durable checkout that fails on demand, in a Spring Boot application on H2. */
@ExtendWith(SemelExtension.class)
class DurableRoutesTest {
    private static final Map<String, RuntimeException> FAULTS = new ConcurrentHashMap<>();
    private static final Set<String> CHARGES = ConcurrentHashMap.newKeySet();
    private static final List<String> MAILS = new CopyOnWriteArrayList<>();
    private static ConfigurableApplicationContext context;

    private final int port = context.getEnvironment().getProperty("local.server.port", int.class);
    private final JdbcTemplate sql = context.getBean(JdbcTemplate.class);
    private final Caller caller = new Caller(port);

    @BeforeAll
    static void start(@TempDir Path directory) {
        Class<?>[] sources = {Routes.class, Servlets.class, Moved.class, Waiting.class, Advice.class};
        context = SpringApplication.run(sources, new String[] {
            "--server.address=127.0.0.1", "--server.port=0", "--server.tomcat.basedir=" + directory,
            "--server.shutdown=immediate", "--spring.autoconfigure.exclude=", "--semel.receipts.create-table=true",
            "--semel.http.credential-headers=Authorization", "--semel.http.release-on=401",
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

    @ParameterizedTest
    @ValueSource(strings = {"start", "in order", "after order", "in charge", "after charge", "in mail", "end"})
    void aCheckoutFinishesAfterAFailureAtAnyPoint(String point) throws Exception {
        FAULTS.put(point, new IllegalStateException());
        assertThat(post("/moved").statusCode() == 200).isEqualTo(point.equals("in mail"));
        assertThat(post("/moved").body()).isEqualTo(MAILS.get(0));
        assertThat(effects()).containsExactly(1, 1, 1);
    }

    @Test
    void aStepWhoseReportIsLostInACrashIsReadFromItsReceipt() throws Exception {
        Fixtures.KIT.crashAfterEffect();
        Caller.assertProblem(post("/moved"), 503, "outcome_indeterminate");
        assertThat(effects()).containsExactly(1, 0, 0);
        assertThat(post("/moved").body()).isEqualTo(sql.queryForObject("SELECT id FROM orders", String.class));
        assertThat(effects()).containsExactly(1, 1, 1);
    }

    @ParameterizedTest
    @ValueSource(strings = {"/servlet", "/moved"})
    void aRefusalIsAnsweredAndRecorded(String path) throws Exception {
        FAULTS.put("in order", new DeclinedException("sold out"));
        Caller.assertProblem(post(path), 422, "declined");
        assertThat(post(path).body()).contains("sold out");
        assertThat(effects()).containsExactly(0, 0, 0);
    }

    @ParameterizedTest
    @ValueSource(strings = {"/servlet", "/moved"})
    void aBrowsersFormGetsARefusalAsAPage(String path) throws Exception {
        FAULTS.put("in order", new DeclinedException("<sold out>"));
        HttpResponse<String> page = caller.post(path, "cents=7", "X-User", "ann",
                "Content-Type", "application/x-www-form-urlencoded", "Accept", "text/html");
        assertThat(page.statusCode()).isEqualTo(422);
        assertThat(page.body()).endsWith("<p>declined: &lt;sold out>");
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

    @ParameterizedTest
    @ValueSource(strings = {"/old /orders", "/orders /old"})
    void aRouteMovesFromAFilterWithoutAPrincipalAndNoKeyRunsAgain(String paths) throws Exception {
        for (String path : paths.split(" ")) {
            post(path);
        }
        assertThat(MAILS).hasSize(1);
    }

    @Test
    void aCallNeedsAPrincipalAndNoTransaction() throws Exception {
        Caller.assertProblem(caller.post("/moved", ""), 401, "invalid_argument");
        assertThatThrownBy(() -> context.getBean(TransactionTemplate.class).execute(
                status -> context.getBean(Moved.class).place("k", () -> "ann"))).hasMessageContaining("@Transactional");
        assertThat(effects()).containsExactly(0, 0, 0);
    }

    private static void pass(String point) {
        Optional.ofNullable(FAULTS.remove(point)).ifPresent(error -> {
            throw error;
        });
    }

    @RestController
    @EnableAutoConfiguration
    static class Routes {
        @Idempotent
        @PostMapping("/orders")
        void place() {
            MAILS.add("plain");
        }
    }

    @RestController
    static class Moved {
        private final DurableFunction<Void, String> checkout;

        Moved(DurableFunctions functions, JdbcReceipts receipts, DataSource dataSource, JdbcTemplate sql) {
            sql.execute("CREATE TABLE IF NOT EXISTS orders (id uuid PRIMARY KEY)");
            checkout = functions.register("moved", Void.class, String.class, (steps, none) -> {
                assertThat(RequestContextHolder.getRequestAttributes()).isNull();
                pass("start");
                return pay(steps, receipts, steps.transaction("order", receipts, String.class, db -> {
                    UUID id = UUID.randomUUID();
                    // A second connection has to join the step.
                    try (Connection second = dataSource.getConnection(); Statement insert = second.createStatement()) {
                        insert.execute("INSERT INTO orders (id) VALUES ('" + id + "')");
                    }
                    pass("in order");
                    return id.toString();
                }));
            }, "POST /Orders/");
        }

        private static String pay(Steps steps, JdbcReceipts receipts, String order) throws SQLException {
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
                IdempotencyFilter.builder(client).principal(request -> request.getHeader("X-User")).build()
                        .register(container, "/servlet");
                IdempotencyFilter.builder(client).operation("POST /orders").credentialHeaders("Authorization")
                        .releaseOn(401).build().register(container, "/old");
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
                pass("in order");
            }
        }
    }
}
