package dev.semel;

import java.util.function.LongSupplier;

/** The milliseconds since a claim was sent. They are monotonic, and so may stand still while the machine sleeps. */
final class Clock {
    /** The two clocks drift apart by less than this between two readings. */
    private static final long TOLERANCE_MILLIS = 100;

    private final LongSupplier wallMillis;
    private final long startedAt = System.nanoTime();
    private long lead;

    Clock(LongSupplier wallMillis) {
        this.wallMillis = wallMillis;
        this.lead = lead();
    }

    double now() {
        return (System.nanoTime() - startedAt) / 1e6;
    }

    /** What the wall clock has gained since this last found a change. One thread at a time may ask. */
    long takeSleep() {
        long change = lead() - lead;
        if (Math.abs(change) <= TOLERANCE_MILLIS) {
            return 0;
        }
        lead += change;
        return Math.max(0, change);
    }

    private long lead() {
        return wallMillis.getAsLong() - (long) now();
    }
}
