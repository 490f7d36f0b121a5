package dev.semel.spring;

import dev.semel.internal.introspection.Internals;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;
import java.util.function.Predicate;
import org.aopalliance.intercept.MethodInvocation;

/**
 * The message that a thread is handling. Most brokers count each redelivery and drop a message at a limit, so an
 * {@link Idempotent} method keeps the message and claims again while it only has to wait.
 *
 * @param waitsFor which exceptions to wait out
 * @param isKept false once the message has to go back to the broker
 */
record Delivery(Predicate<Throwable> waitsFor, BooleanSupplier isKept) {
    static final Delivery NO_WAITING = new Delivery(error -> false, () -> false);
    static final long MIN_BACKOFF_MILLIS = 250;
    static final long MAX_BACKOFF_MILLIS = 5000;
    private static final long STOP_CHECK_MILLIS = 50;
    /** A container that the starter has not configured may drop whatever fails, so its message is never handed back. */
    private static final Delivery UNKNOWN = new Delivery(Redelivery::isTransient, () -> true);
    private static final ThreadLocal<Delivery> CURRENT = new ThreadLocal<>();

    static Delivery current() {
        Delivery known = CURRENT.get();
        if (known != null) {
            return known;
        }
        return Internals.isInListenerContainer() ? UNKNOWN : NO_WAITING;
    }

    /** Sets this thread's delivery, which may be null. */
    static void set(Delivery delivery) {
        CURRENT.set(delivery);
    }

    Object during(MethodInvocation call) throws Throwable {
        Delivery outer = CURRENT.get();
        set(this);
        try {
            return call.proceed();
        } finally {
            set(outer);
        }
    }

    /** Backs off after a failed try, the first of which is number 0. Returns whether to try again. */
    boolean waitOut(Throwable error, int tries, BooleanSupplier isClosing) {
        if (!waitsFor.test(error) || !isKept.getAsBoolean()) {
            return false;
        }
        Redelivery.log(error);
        long millis = (long) Math.min(Math.scalb((double) MIN_BACKOFF_MILLIS, tries), MAX_BACKOFF_MILLIS);
        for (long slept = 0; slept < millis; slept += STOP_CHECK_MILLIS) {
            if (!sleep(STOP_CHECK_MILLIS) || isClosing.getAsBoolean() || !isKept.getAsBoolean()) {
                return false;
            }
        }
        return true;
    }

    /** Returns false if the thread is interrupted. */
    static boolean sleep(long millis) {
        try {
            TimeUnit.MILLISECONDS.sleep(millis);
            return true;
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            return false;
        }
    }
}
