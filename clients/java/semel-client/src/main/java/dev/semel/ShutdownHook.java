package dev.semel;

import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.WeakHashMap;

/** Drains the clients that are still open when the JVM exits. They stay usable, because other hooks may need them. */
final class ShutdownHook {
    private static final Set<ReportQueue> QUEUES = Collections.newSetFromMap(new WeakHashMap<>());
    private static final Thread HOOK = new Thread(ShutdownHook::drain, "semel-drain");

    private ShutdownHook() {
    }

    static synchronized void add(ReportQueue queue) {
        QUEUES.add(queue);
        register();
    }

    static synchronized void remove(ReportQueue queue) {
        QUEUES.remove(queue);
        register();
    }

    /** A hook that outlived the last client would keep an undeployed application's classes loaded. */
    private static void register() {
        try {
            Runtime.getRuntime().removeShutdownHook(HOOK);
            if (!QUEUES.isEmpty()) {
                Runtime.getRuntime().addShutdownHook(HOOK);
            }
        } catch (IllegalStateException e) {
            // The JVM is exiting already, so only close() can drain.
        }
    }

    private static synchronized List<ReportQueue> queues() {
        return List.copyOf(QUEUES);
    }

    private static void drain() {
        queues().forEach(ReportQueue::startExit);
        // Logging frameworks stop in hooks of their own.
        queues().forEach(queue -> queue.drain(System.err::println));
    }
}
