package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.DeclinedException;
import dev.semel.exception.ExpiredException;
import dev.semel.exception.IndeterminateException;
import dev.semel.exception.PendingException;
import dev.semel.exception.SemelException;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Function;
import java.util.function.Supplier;

/** One attempt at a call of a durable function, by its caller or by a worker. See conformance/durable.md. */
final class DurableAttempt {
    private static final long POLL_NANOS = 10_000_000;

    private final Claim call;
    private final DurableWorker worker;
    private final DurableReads reads;
    private final AtomicReference<Failure> failure = new AtomicReference<>();
    private volatile DurableCompletion heldBack;
    private volatile boolean isFreed;
    // Guarded by this.
    private int underWay;
    private boolean hasEnded;

    DurableAttempt(Claim call, DurableWorker worker) {
        this.call = call;
        this.worker = worker;
        this.reads = new DurableReads(call);
    }

    /** The first error. {@code held} is the store's reason not to grant the step, or null. */
    private record Failure(Throwable error, String where, String held) {
    }

    /** Returns the recorded outcome. Throws {@link PendingException}, or the error itself if the key is free again. */
    Outcome run(Callable<Outcome> function) {
        try {
            call.begin();
        } catch (SemelException e) {
            throw call.isCancelled() ? e : new PendingException("its lease was lost", e);
        }
        Outcome outcome = outcomeOf(function);
        if (failure.get() == null) {
            complete(outcome);
        }
        if (failure.get() != null) {
            suspend(reason(failure.get()));
        }
        if (call.isCancelled()) {
            throw new ExpiredException(Claim.CANCELLED);
        }
        Failure first = failure.get();
        if (first == null) {
            return outcome;
        }
        // Uses up the evidence, which says nothing about an enclosing handler.
        Throwables.provesNoEffect(first.error());
        if (isFreed) {
            throw Throwables.unchecked(first.error());
        }
        Log.warn("A call has not finished: " + call.describe() + ". " + reason(first), first.error());
        throw new PendingException(reason(first), first.held(), Duration.ofSeconds(1), first.error());
    }

    /** Any error of a step but a refusal ends the attempt, even if the function catches it. */
    <T, E extends Exception> T step(String name, Supplier<String> held, StepProgress.Work<T, E> work) throws E {
        synchronized (this) {
            throwIfFailed();
            if (hasEnded) {
                throw new ConfigurationException(
                        "The step '" + name + "' comes after its function has ended. Wait for it there.");
            }
            underWay++;
        }
        try {
            return work.run();
        } catch (DeclinedException e) {
            throw e;
        } catch (Throwable e) {
            failure.compareAndSet(null, new Failure(e, "the step `" + name + "`", held.get()));
            throw e;
        } finally {
            synchronized (this) {
                underWay--;
            }
        }
    }

    /** Repeats a step's claim while it waits for the steps beside it. */
    ClaimAnswer claim(ObjectNode step) {
        long giveUp = System.nanoTime() + call.api().callNanos();
        while (true) {
            Api run = call.api().forRun(step.at("/record/operation").asText(), call.api().telemetry().headers());
            ObjectNode withReads = reads.attach(step);
            ClaimAnswer answer = write(withReads, body -> call.client().ask(run, body, Duration.ZERO));
            if (answer.granted() != null) {
                reads.noteRecorded(withReads);
            }
            long left = giveUp - System.nanoTime();
            if (!answer.is("in_progress") || left <= 0) {
                return answer;
            }
            Api.sleep(Math.max(POLL_NANOS, Math.min(left, Wire.retryAfter(answer.json()).toNanos())));
            throwIfFailed();
        }
    }

    /** Returns whether the step's completion is left to the next write. */
    synchronized boolean holdBack(Claim step, Outcome outcome) {
        if (underWay > 1 || call.isNested() || !step.isLive() || outcome.size() > DurableCompletion.MAX_BYTES) {
            return false;
        }
        heldBack = new DurableCompletion(step, outcome);
        return true;
    }

    DurableReads reads() {
        return reads;
    }

    void uses(JdbcReceipts receipts) {
        worker.cleansUp(receipts);
    }

    private <R> R write(ObjectNode body, Function<ObjectNode, R> send) {
        return heldBack == null ? send.apply(body) : heldBack.sendWith(body, send);
    }

    private void throwIfFailed() {
        if (failure.get() != null) {
            throw Throwables.unchecked(failure.get().error());
        }
    }

    /** Null if the function has failed. */
    private Outcome outcomeOf(Callable<Outcome> function) {
        try {
            try {
                return function.call();
            } finally {
                awaitSteps();
            }
        } catch (Throwable e) {
            Optional<Outcome> refusal = Throwables.refusal(e);
            if (refusal.isEmpty()) {
                failure.compareAndSet(null, new Failure(e, "the function", null));
            }
            return refusal.orElse(null);
        }
    }

    /** Waits for the steps that are under way, and for those that follow them at once. */
    private void awaitSteps() {
        // The thread is this attempt's own, so an interrupt concerned only the function.
        Thread.interrupted();
        for (boolean wasBusy = false; ; Api.sleep(POLL_NANOS)) {
            synchronized (this) {
                hasEnded = underWay == 0 && !wasBusy;
                if (hasEnded) {
                    return;
                }
                wasBusy = underWay > 0;
            }
        }
    }

    private void complete(Outcome outcome) {
        try {
            call.finish("ran", new Report(call, "complete", outcome, sender -> call.completion(outcome).send(
                    (verb, command) -> write(reads.attach((ObjectNode) command), body -> sender.send(verb, body)))));
        } catch (SemelException e) {
            if (!Report.isFinal(e)) {
                throw new PendingException("its result is not recorded yet", e);
            }
            failure.set(new Failure(e, "recording the result", null));
        }
    }

    /** Both reports go to the queue if the store is down. */
    private void suspend(String reason) {
        Api.Sender usual = call.api()::reportUnlessDown;
        if (heldBack != null) {
            Background.bestEffort(() -> heldBack.sendAlone(usual));
        }
        JsonNode command = call.suspendCommand(reason, true);
        Report report = new Report(call, "suspend", null,
                sender -> isFreed = sender.send("suspend", command).path("state").asText().equals("absent"));
        Background.bestEffort(call.isOpen()
                ? () -> call.finish("failed", report) : () -> call.client().reports().send(report, usual));
    }

    /** Only Semel's own messages are known not to quote the request. */
    private String reason(Failure first) {
        Throwable error = first.error();
        return error instanceof IndeterminateException doubt && !doubt.reason().isBlank() ? doubt.reason()
                : first.where() + " failed: "
                        + (error instanceof SemelException ? error.getMessage() : call.client().reasonFor(error));
    }
}
