package dev.semel.junit;

import dev.semel.SemelClient;
import dev.semel.SemelClientBuilder;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.reflect.UndeclaredThrowableException;
import java.time.Duration;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.ReentrantLock;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.function.Executable;

/**
 * Gives each test an empty key space on a real node, and injects faults. A Spring Boot application under test connects
 * to it by itself. All tests of a JVM share one node and one endpoint, so those with this extension run one at a time.
 *
 * <pre>{@code @RegisterExtension static SemelExtension semel = new SemelExtension();}</pre>
 *
 * <p>With MockMvc, use {@code @SpringBootTest} and {@code @AutoConfigureMockMvc}. Under {@code @WebMvcTest} or
 * {@code standaloneSetup} the starter is not loaded, so routes run unprotected. On H2, its own {@code LOCK_TIMEOUT}
 * replaces that of the receipts.
 */
public final class SemelExtension implements BeforeEachCallback, AfterEachCallback {
    private static final ReentrantLock TURN = new ReentrantLock();
    private static final Set<String> CALLS = Set.of(
            "claim", "begin", "renew", "checkpoint", "complete", "release", "suspend", "batch", "cancel", "key-status");
    private static Relay relay;
    private static SemelClient client;

    /** Starts the node unless it is running, from {@code SEMEL_BIN} or the PATH. */
    public SemelExtension() {
        start();
    }

    private static synchronized void start() {
        if (relay != null) {
            return;
        }
        try {
            relay = new Relay(DevNode.start().address());
        } catch (IOException e) {
            throw new UncheckedIOException(e.getMessage(), e);
        }
        // For Spring Boot, where these override application.properties and the environment.
        System.setProperty("semel.endpoint", relay.endpoint());
        System.setProperty("semel.drain-timeout", "0s");
        client = newBuilder().build();
    }

    private static SemelClientBuilder newBuilder() {
        return SemelClient.builder().endpoints(relay.endpoint()).drainTimeout(Duration.ZERO)
                .token(null).tenant(null).service(null).ca(null).clientCertificate(null, null);
    }

    /** The address for the application's own client. It stays the same for all tests. */
    public String endpoint() {
        return relay.endpoint();
    }

    /** A client that all tests share. Do not close it. */
    public SemelClient client() {
        return client;
    }

    /** Starts a further client for this node. */
    public SemelClientBuilder clientBuilder() {
        return newBuilder();
    }

    /** The store applies the next {@code complete}, but its answer is lost. */
    public void loseAnswer() {
        loseAnswer("complete");
    }

    /** The store applies the next call with this name, such as {@code claim}, but its answer is lost. */
    public void loseAnswer(String call) {
        if (!CALLS.contains(call)) {
            throw new IllegalArgumentException("call must be one of " + new TreeSet<>(CALLS));
        }
        relay.state().lostAnswers.add(call);
    }

    /**
     * The next handler runs, but its outcome never reaches the store. Its caller gets the "unrecorded" error.
     *
     * <p>Nor does that of an attempt that began earlier, such as an enclosing route. A retry need not wait for the
     * lease.
     */
    public void crashAfterEffect() {
        relay.state().crash.set(true);
    }

    /**
     * Runs the code while every call to the store fails at once.
     *
     * <p>A client with a time-out above 60 seconds retries instead.
     */
    public void storeDown(Executable code) {
        AtomicInteger outages = relay.state().outages;
        outages.incrementAndGet();
        try {
            code.execute();
        } catch (RuntimeException | Error e) {
            throw e;
        } catch (Throwable checked) {
            throw new UndeclaredThrowableException(checked);
        } finally {
            outages.decrementAndGet();
        }
    }

    @Override
    public void beforeEach(ExtensionContext context) {
        TURN.lock();
        relay.reset();
    }

    @Override
    public void afterEach(ExtensionContext context) {
        // JUnit calls this also if another extension failed before beforeEach.
        if (TURN.isHeldByCurrentThread()) {
            TURN.unlock();
        }
    }
}
