package dev.semel.internal;

import dev.semel.exception.SemelException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;

/** A client's daemon threads. They end when idle, so claims that outlive {@code close} are still renewed. */
public final class Background {
    private static final int MAX_RENEWALS = 32;
    private static final int IDLE_SECONDS = 10;
    private static final ScheduledThreadPoolExecutor TIMER =
            new ScheduledThreadPoolExecutor(1, task -> detached(task, "semel-timer"));
    private static final AtomicBoolean HAS_TICK = new AtomicBoolean();

    // Each open claim has at most one entry in this queue.
    private final ThreadPoolExecutor renewals = new ThreadPoolExecutor(MAX_RENEWALS, MAX_RENEWALS,
            IDLE_SECONDS, TimeUnit.SECONDS, new LinkedBlockingQueue<>(), Background::daemon);

    static {
        TIMER.setRemoveOnCancelPolicy(true);
        TIMER.setKeepAliveTime(IDLE_SECONDS, TimeUnit.SECONDS);
        TIMER.allowCoreThreadTimeOut(true);
    }

    public Background() {
        renewals.allowCoreThreadTimeOut(true);
    }

    /** Schedules a claim's next call to the store. */
    public Future<?> later(Runnable call, double delayMillis) {
        return schedule(() -> renewals.execute(call), (long) (delayMillis * 1e6) + 1);
    }

    /** The task must not block, because all clients share the timer's thread. */
    public static Future<?> schedule(Runnable task, long delayNanos) {
        // A task that becomes the earliest wakes that thread. Nearly all are due after this tick, and get cancelled.
        if (HAS_TICK.compareAndSet(false, true)) {
            TIMER.schedule(() -> HAS_TICK.set(false), 1, TimeUnit.SECONDS);
        }
        return TIMER.schedule(task, delayNanos, TimeUnit.NANOSECONDS);
    }

    /** Sends a report whose failure is safe, and must not hide the exception that led to it. */
    public static void bestEffort(Runnable report) {
        try {
            report.run();
        } catch (SemelException e) {
            Log.warn("Semel has not confirmed the end of an attempt. " + e.getMessage());
        }
    }

    /** Starts each task at once. */
    public static ExecutorService cachedPool() {
        return new ThreadPoolExecutor(0, Integer.MAX_VALUE, IDLE_SECONDS, TimeUnit.SECONDS, new SynchronousQueue<>(),
                task -> detached(task, "semel-sender"));
    }

    /** A thread that inherits no caller's thread-local values. */
    public static Thread detached(Runnable task, String name) {
        Thread thread = new Thread(null, task, name, 0, false);
        thread.setDaemon(true);
        return thread;
    }

    public static Thread daemon(Runnable task) {
        Thread thread = new Thread(task, "semel-background");
        thread.setDaemon(true);
        return thread;
    }
}
