package dev.semel.internal.transport;

import dev.semel.exception.Effect;
import dev.semel.exception.SemelException;
import dev.semel.exception.UnavailableException;
import dev.semel.internal.Wire;
import java.time.Duration;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;

/** A circuit breaker for claims. See "A store that is down" in conformance/clients/README.md. */
public final class Outage {
    /** Longer than an election with a split vote. */
    private static final Duration DOWN_AFTER = Duration.ofSeconds(4);
    /** A client with a longer time limit has asked to wait that long. */
    private static final Duration USUAL_CALL_TIMEOUT = Duration.ofSeconds(15);
    /** A failure this long ago says nothing about the store. */
    private static final long FORGET_AFTER_NANOS = Duration.ofSeconds(10).toNanos();
    /** For how long after its start other claims wait for a probe. */
    private static final long PROBE_WAIT_NANOS = Duration.ofMillis(50).toNanos();

    private final int nodes;
    private final long downAfterNanos;
    /** Null since the last answer. */
    private final AtomicReference<Failures> failures = new AtomicReference<>();
    private final AtomicReference<Probe> probe = new AtomicReference<>();

    public Outage(int nodes, Duration callTimeout) {
        this.nodes = nodes;
        this.downAfterNanos = (callTimeout.compareTo(USUAL_CALL_TIMEOUT) > 0 ? callTimeout : DOWN_AFTER).toNanos();
    }

    /** The cause of an {@link UnavailableException} that only sends the call to the leader. */
    static final class Redirect extends Exception {
        private static final long serialVersionUID = 1L;

        Redirect(String leader) {
            super("the leader is " + leader, null, false, false);
        }
    }

    private record Failures(long first, long latest) {
    }

    private record Probe(long startedAt, CountDownLatch ended) {
    }

    static boolean isFailure(SemelException error) {
        return error instanceof UnavailableException && !(error.getCause() instanceof Redirect)
                && !(error.getCause() instanceof Wire.OlderNode);
    }

    int nodeCount() {
        return nodes;
    }

    void answered() {
        failures.set(null);
    }

    void failed(long tryStartedAt) {
        failures.updateAndGet(earlier -> {
            long now = System.nanoTime();
            boolean continues = earlier != null && tryStartedAt - earlier.latest() < FORGET_AFTER_NANOS;
            return new Failures(continues ? earlier.first() : now, now);
        });
    }

    boolean isDown() {
        Failures seen = failures.get();
        return seen != null && seen.latest() - seen.first() >= downAfterNanos
                && (probe.get() != null || System.nanoTime() - seen.latest() < FORGET_AFTER_NANOS);
    }

    boolean endsClaim(int failedTries) {
        return failedTries >= nodes && isDown();
    }

    /** Throws if a new claim may not be sent. On true the claim is the probe, and must call {@link #endProbe}. */
    boolean admit() throws InterruptedException {
        if (!isDown()) {
            return false;
        }
        Probe running = probe.compareAndExchange(null, new Probe(System.nanoTime(), new CountDownLatch(1)));
        if (running == null) {
            return true;
        }
        running.ended().await(running.startedAt() + PROBE_WAIT_NANOS - System.nanoTime(), TimeUnit.NANOSECONDS);
        refuseIfDown();
        return false;
    }

    void endProbe() {
        probe.getAndSet(null).ended().countDown();
    }

    void refuseIfDown() {
        if (isDown()) {
            throw new UnavailableException("no node has answered for several seconds, so the call was not sent",
                    Effect.NONE, Duration.ZERO, null);
        }
    }
}
