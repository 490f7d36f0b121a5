package dev.semel;

import dev.semel.internal.stored.CallNames;
import java.time.Duration;
import java.util.List;
import java.util.Objects;

/**
 * A client's durable functions, and the worker that finishes their interrupted calls. Thread-safe.
 *
 * <pre>{@code
 * DurableFunctions functions = DurableFunctions.of(semel);
 * DurableFunction<Cart, Order> checkout = functions.register("checkout", Cart.class, Order.class, this::checkOut);
 * functions.startWorker();
 * Order order = checkout.call(cart, idempotencyKey, user);
 * }</pre>
 */
public final class DurableFunctions {
    private final SemelClient client;
    private final DurableWorker worker;

    private DurableFunctions(SemelClient client) {
        this.client = client;
        this.worker = DurableWorker.of(client);
    }

    /** All instances for one client share their functions and their worker. The starter provides one as a bean. */
    public static DurableFunctions of(SemelClient client) {
        return new DurableFunctions(client);
    }

    /**
     * Registers a function at start-up. Its input and result are stored as JSON; use a record for several values or a
     * list, and {@code Void.class} for none.
     *
     * @param formerly up to 4 earlier names, or operations of a route or run that it replaces, such as
     *     {@code POST /checkout} with any context path. No key that has run under one of them runs again.
     */
    public <I, O> DurableFunction<I, O> register(
            String name, Class<I> input, Class<O> result, DurableFunction.Body<I, O> body, String... formerly) {
        CallNames names = new CallNames(name, List.of(formerly));
        DurableFunction<I, O> function = new DurableFunction<>(client, names, input, result, body);
        worker.add(names.all(), function);
        return function;
    }

    /**
     * Finishes interrupted calls, up to 8 at once, and deletes old receipts, on daemon threads until the client is
     * closed. The token needs the permission {@code finish}.
     */
    public void startWorker() {
        worker.start();
    }

    /** Tries each call that is due once, for a scheduled job. Returns how many it has finished. */
    public int finishDue() {
        return worker.finishDue(() -> true);
    }

    /**
     * Like {@link #finishDue()}, for a job with a time limit. After the deadline no step starts, and the calls are left
     * for the next pass. Leave time for your longest step.
     */
    public int finishDue(Duration deadline) {
        long start = System.nanoTime();
        Objects.requireNonNull(deadline, "deadline");
        return worker.finishDue(() -> Duration.ofNanos(System.nanoTime() - start).compareTo(deadline) < 0);
    }
}
