package dev.semel.internal.jdbc;

import dev.semel.RecordId;
import java.util.HashSet;
import java.util.Set;

/** Tells a handler's owner of receipts that returned to the handler, and whose transaction then did not commit. */
public final class JoinedReceipts implements AutoCloseable {
    private static final ThreadLocal<JoinedReceipts> CURRENT = new ThreadLocal<>();

    private final JoinedReceipts outer = CURRENT.get();
    private final Set<RecordId> undone = new HashSet<>();

    /** Watches this thread until it is closed. */
    public JoinedReceipts() {
        CURRENT.set(this);
    }

    public static void undone(RecordId run) {
        if (CURRENT.get() != null) {
            CURRENT.get().undone.add(run);
        }
    }

    /** A handler may repeat its transaction. */
    public static void returned(RecordId run) {
        if (CURRENT.get() != null) {
            CURRENT.get().undone.remove(run);
        }
    }

    public boolean anyUndone() {
        return !undone.isEmpty();
    }

    public void requireNoneUndone() {
        if (anyUndone()) {
            throw new IllegalStateException("The handler returned, but one of its receipts did not commit");
        }
    }

    @Override
    public void close() {
        CURRENT.set(outer);
    }
}
