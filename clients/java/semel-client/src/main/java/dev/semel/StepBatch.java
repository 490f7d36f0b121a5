package dev.semel;

import dev.semel.exception.ConfigurationException;
import dev.semel.exception.DeclinedException;
import dev.semel.internal.Throwables;
import dev.semel.internal.jdbc.JpaSession;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;
import java.util.stream.IntStream;

/** One call of {@link Steps#map}. A refusal stops no other item, so every attempt runs the same ones. */
final class StepBatch {
    private static final ThreadLocal<StepBatch> CURRENT = new ThreadLocal<>();

    private final DurableSteps source;
    private final StepBatch outer = CURRENT.get();
    private final AtomicReference<DeclinedException> refusal = new AtomicReference<>();
    private final AtomicInteger next = new AtomicInteger();
    /** By the item's index, or -1 for a thread's own error. */
    private final Map<Integer, Throwable> errors = Collections.synchronizedMap(new TreeMap<>());

    StepBatch(DurableSteps source) {
        this.source = source;
    }

    /** The batch whose item this thread runs, or null. */
    static StepBatch current() {
        return CURRENT.get();
    }

    /** The first refusal of an item so far, here or in a batch around this one, or null. */
    DeclinedException refusal() {
        DeclinedException around = outer == null ? null : outer.refusal();
        return around == null ? refusal.get() : around;
    }

    <I, T, E extends Exception> List<T> run(Iterable<I> items, int limit, Steps.ItemCall<I, T, E> function) throws E {
        if (limit < 1) {
            throw new ConfigurationException("Give steps.map a limit of at least 1");
        }
        if (DurableStep.isInTransaction()) {
            throw new ConfigurationException("The threads of steps.map cannot join a transaction. Call it outside.");
        }
        JpaSession.all().forEach(JpaSession::releaseConnection);
        List<I> todo = new ArrayList<>();
        items.forEach(todo::add);
        if (!source.attempt().read(protocol -> protocol.hasRoom(todo.size()))) {
            var error = new ConfigurationException("steps.map has " + todo.size() + " items, but a call has "
                    + Terms.MAX_STEPS + " steps at most. Use steps.each, and finish by hand any call that has already "
                    + "run some of these items.");
            source.attempt().fail(error, null);
            throw error;
        }
        List<T> results = new ArrayList<>(Collections.nCopies(todo.size(), null));
        Callable<Void> work = source.carry(() -> {
            CURRENT.set(this);
            for (int index = next.getAndIncrement(); index < todo.size(); index = next.getAndIncrement()) {
                try {
                    results.set(index, function.call(todo.get(index)));
                } catch (Throwable e) {
                    note(index, e);
                }
            }
            return null;
        });
        IntStream.range(0, Math.min(todo.size(), limit)).mapToObj(number -> start(work))
                .toList().forEach(CompletableFuture::join);
        if (errors.isEmpty()) {
            return results;
        }
        // Another error goes before a refusal, so that nothing is undone while an item is half done.
        throw Throwables.<E>rethrow(errors.values().stream().filter(one -> !(one instanceof DeclinedException))
                .findFirst().orElseGet(errors.values().iterator()::next));
    }

    private CompletableFuture<Void> start(Callable<Void> work) {
        CompletableFuture<Void> end = new CompletableFuture<>();
        Consumer<Throwable> fail = error -> {
            errors.put(-1, Throwables.unchecked(error));
            end.complete(null);
        };
        try {
            DurableSteps.newThread(() -> {
                try {
                    end.complete(work.call());
                } catch (Throwable e) {
                    fail.accept(e);
                }
            }).start();
        } catch (OutOfMemoryError e) {
            fail.accept(e);
        }
        return end;
    }

    private void note(int index, Throwable error) {
        errors.put(index, error);
        if (error instanceof DeclinedException declined && refusal.compareAndSet(null, declined)) {
            source.attempt().abandonReads();
        }
    }
}
