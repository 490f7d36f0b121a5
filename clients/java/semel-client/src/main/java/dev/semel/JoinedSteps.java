package dev.semel;

import java.util.HashSet;
import java.util.Set;

/** Tells a handler's owner of receipts that returned to the handler, and whose transaction then did not commit. */
class JoinedSteps implements AutoCloseable {
    private static final ThreadLocal<JoinedSteps> CURRENT = new ThreadLocal<>();

    private final JoinedSteps outer = CURRENT.get();
    private final Set<RecordId> undone = new HashSet<>();

    /** Watches this thread until it is closed. */
    JoinedSteps() {
        CURRENT.set(this);
    }

    static void undone(RecordId step) {
        if (CURRENT.get() != null) {
            CURRENT.get().undone.add(step);
        }
    }

    /** A handler may repeat its transaction. */
    static void returned(RecordId step) {
        if (CURRENT.get() != null) {
            CURRENT.get().undone.remove(step);
        }
    }

    public boolean anyUndone() {
        return !undone.isEmpty();
    }

    void requireNoneUndone() {
        if (anyUndone()) {
            throw new IllegalStateException("The handler returned, but one of its receipts did not commit");
        }
    }

    @Override
    public void close() {
        CURRENT.set(outer);
    }
}
