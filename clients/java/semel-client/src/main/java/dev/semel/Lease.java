package dev.semel;

/** A lease as its owner counts it. No effect starts in its last twentieth. Times are in milliseconds. */
class Lease {
    static final double NEVER = Double.POSITIVE_INFINITY;
    static final int MIN_PAUSE = 30;

    boolean hasLease;
    double lastStartAt = -NEVER;
    double renewAt = NEVER;

    boolean isLive(double now) {
        return now < lastStartAt;
    }

    /** Counting from before the request was sent makes the lease end earlier here than in the store. */
    void extend(double sentAt, long millis) {
        hasLease = millis > 0;
        lastStartAt = Math.max(lastStartAt, sentAt + millis - millis / 20);
        renewAt = sentAt + renewalPause(millis);
    }

    static long renewalPause(long millis) {
        return Math.max(millis / 3, MIN_PAUSE);
    }

    void shorten(double now, double slept) {
        lastStartAt -= slept;
        renewAt = Math.min(renewAt, Math.max(renewAt - slept, now + MIN_PAUSE));
    }

    /** The store has refused to extend it. */
    void end() {
        lastStartAt = -NEVER;
    }
}
