package dev.semel;

import static dev.semel.Lease.NEVER;
import static dev.semel.Protocol.CALL;

import dev.semel.StepState.Answer;
import dev.semel.exception.LeaseLostException;
import dev.semel.exception.SemelException;
import dev.semel.internal.Log;
import java.util.ArrayList;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Consumer;
import java.util.function.Function;

/**
 * The only owner of a key: it drives {@link Protocol} through one attempt, with its timer, renewals and reports. Any
 * thread may report an event, and nothing waits for I/O under the lock. See conformance/durable.md.
 */
class Attempt<P extends Protocol> {
    final SemelClient client;
    final Lane call;
    final Map<String, Lane> lanes = Collections.synchronizedMap(new LinkedHashMap<>());
    final Writes writes;
    final ReentrantLock lock = new ReentrantLock();
    /** Guarded by the lock, except for its terms. */
    final P protocol;
    private final Clock clock;
    private final AtomicBoolean hasWarned = new AtomicBoolean();
    // Guarded by the lock.
    private Future<?> timer;
    private double timerAt = NEVER;
    private boolean isStopped;

    Attempt(SemelClient client, ClaimAnswer granted, P protocol) {
        this.client = client;
        this.clock = granted.clock();
        this.protocol = protocol;
        this.writes = new Writes(client, lanes, granted.json());
        this.call = new Lane(CALL, granted.claim(), granted.run());
        call.grant = granted.grant();
        lanes.put(CALL, call);
    }

    /** Starts to count and renew the lease. */
    final void start() {
        tell(same -> same.start(0, call.grant.leaseMillis()));
    }

    /** Leaves the leases to lapse. */
    final void stop() {
        read(same -> {
            isStopped = true;
            setTimer(NEVER);
            return null;
        });
    }

    final <R> R read(Function<P, R> question) {
        lock.lock();
        try {
            return question.apply(protocol);
        } finally {
            lock.unlock();
        }
    }

    final boolean isLive(Lane lane) {
        return read(same -> {
            // The machine may have slept since the last event.
            tell(nothing -> { });
            return same.isLive(clock.now(), lane.id);
        });
    }

    /** Renews a lease that may have run out, and throws if that fails. */
    final void confirmLease(Lane lane) {
        try {
            if (!isLive(lane)) {
                renew(lane);
            }
        } catch (SemelException e) {
            throw Grant.endsOwnership(e) ? new LeaseLostException() : e;
        }
    }

    /** Reports an event, and returns the actions that are for the calling thread. */
    final List<Action> tell(Consumer<P> event) {
        return read(same -> handle(event, false));
    }

    /** Needs the lock. */
    List<Action> handle(Consumer<P> event, boolean isTick) {
        long slept = clock.takeSleep();
        List<Action> own = new ArrayList<>();
        for (Action action : protocol.handle(clock.now(), () -> {
            if (slept > 0) {
                protocol.slept(slept);
            }
            event.accept(protocol);
        })) {
            if (action.type() == Action.Type.QUEUE) {
                client.reports().add(writes.report(action));
            } else {
                own.add(action);
            }
        }
        if (protocol.wakeAt != timerAt || isTick) {
            setTimer(protocol.wakeAt);
        }
        return own;
    }

    /** Sends a write, and returns the actions that follow from its answer. */
    List<Action> send(Action write) {
        Writes.Result result = writes.send(write);
        return tell(same -> same.answered(write.step(), result.answer(), result.millis()));
    }

    private void renew(Lane lane) {
        double sentAt = clock.now();
        try {
            long lease = writes.renew(lane);
            tell(same -> same.renewed(lane.id, Answer.OK, sentAt, lease));
        } catch (SemelException e) {
            tell(same -> same.renewed(lane.id, Grant.endsOwnership(e) ? Answer.REFUSED : Answer.LOST, sentAt, 0));
            throw e;
        }
    }

    private void setTimer(double at) {
        if (timer != null) {
            timer.cancel(false);
        }
        timerAt = at;
        timer = at == NEVER || isStopped ? null : client.background().later(this::tick, at - clock.now());
    }

    private void tick() {
        for (Action action : read(same -> handle(Protocol::tick, true))) {
            try {
                if (action.type() == Action.Type.SEND) {
                    send(action);
                } else {
                    renew(lanes.get(action.step()));
                }
            } catch (SemelException e) {
                // A report may have overtaken the renewal.
                if (read(same -> same.isRunning(action.step())) && !hasWarned.getAndSet(true)) {
                    Log.warn("Could not renew a lease of " + call.name + ". " + e.getMessage());
                }
            }
        }
    }
}
