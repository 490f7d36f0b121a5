package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.semel.exception.IndeterminateException;
import dev.semel.exception.LeaseLostException;
import dev.semel.exception.PendingException;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.h2.jdbcx.JdbcDataSource;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.jdbc.datasource.DelegatingDataSource;

/** The driver follows the traces' rules for links, for a machine's sleep and for a receipt's tries. */
class SharedRulesTest extends DurableFixture {
    private final AtomicLong slept = new AtomicLong();
    private final JdbcDataSource database = new JdbcDataSource();
    private volatile MethodInterceptor onConnection = MethodInvocation::proceed;
    private JdbcReceipts receipts;
    private DurableFunction<Void, String> checkout;

    @BeforeEach
    void deploy(@TempDir Path directory) throws SQLException {
        database.setURL("jdbc:h2:" + directory.resolve("shop"));
        connect(settings -> settings.onEvent(event -> {
            if (event.name().equals("renew")) {
                effects.add("renew " + event.operation());
            }
        }));
        client.wallMillis = () -> System.currentTimeMillis() + slept.get();
        receipts = JdbcReceipts.create(client, new DelegatingDataSource(database) {
            @Override
            public Connection getConnection() throws SQLException {
                ProxyFactory proxy = new ProxyFactory(Connection.class, onConnection);
                proxy.setTarget(super.getConnection());
                return (Connection) proxy.getProxy();
            }
        });
        receipts.createTable();
        checkout = functions.register("checkout", Void.class, String.class,
                (steps, none) -> steps.transaction("order", receipts, String.class, this::write));
    }

    private String write(Connection db) {
        effects.add("write");
        return "done";
    }

    private String transact(boolean isStep) throws SQLException {
        return isStep ? checkout.call(null, "k", "ann")
                : receipts.runOnce(Fixtures.request("order").build(), String.class, this::write).value();
    }

    @Test
    void aCallAfterTheOuterFunctionHasEndedRunsWithoutALink() {
        AtomicReference<Steps> leaked = new AtomicReference<>();
        functions.register("outer", Void.class, Void.class, (steps, none) -> {
            leaked.set(steps);
            return null;
        }).call(null, "k", "ann");
        assertThat(leaked.get().map(List.of("k"), key -> checkout.call(null, key, "ann"))).containsExactly("done");
    }

    @Test
    void anInnerCallHasALinkUnlessItsStepIsOptional() {
        String[] steps = functions.register("outer", Void.class, String[].class, (own, none) -> {
            own.optional().once("mail", () -> checkout.call(null, "optional", "ann"));
            own.once("pay", () -> checkout.call(null, "required", "ann"));
            own.once("ship", () -> { });
            return client.status(r -> r.operation("outer").key("k").principal("ann")).steps().stream()
                    .map(KeyStatus.StepStatus::name).toArray(String[]::new);
        }).call(null, "k", "ann");
        assertThat(steps).containsOnlyOnce("semel.call");
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void afterASleepATransactionRunsOnlyWithARenewedLease(boolean isStep) throws SQLException {
        onConnection = call -> {
            slept.set(HOUR.toMillis());
            return call.proceed();
        };
        assertThat(transact(isStep)).isEqualTo("done");
        assertThat(effects).containsSubsequence("renew order", "write");
    }

    @Test
    void afterASleepAClaimIsNotLiveUntilItIsRenewed() throws Exception {
        try (Claim claim = (Claim) client.claim(Fixtures.request("pay").lease(Duration.ofMinutes(5)).build())) {
            claim.begin();
            Fixtures.KIT.storeDown(() -> {
                slept.set(HOUR.toMillis());
                assertThrows(LeaseLostException.class, claim::ensureLive);
            });
            Fixtures.await(claim::isLive);
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void conflictsAndLostCommitsShareFiveTries(boolean isStep) {
        onConnection = call -> {
            if (call.getMethod().getName().equals("commit")) {
                throw new SQLException("planned", Collections.frequency(effects, "write") % 2 == 0 ? "40001" : "08006");
            }
            return call.proceed();
        };
        Class<? extends Exception> unknown = isStep ? PendingException.class : IndeterminateException.class;
        assertThrows(unknown, () -> transact(isStep));
        assertThat(effects).filteredOn("write"::equals).hasSize(5);
    }
}
