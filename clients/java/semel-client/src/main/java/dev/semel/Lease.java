package dev.semel;

/** A lease on the monotonic clock. It counts from before the request was sent, so it ends before the cluster's. */
record Lease(long sentAt, long millis) {
    /** No effect starts in the last 5% of a lease. */
    boolean isLive() {
        return System.nanoTime() - sentAt < millis * 950_000;
    }

    /** The wall clock's lead over the monotonic one. It grows while the machine is suspended. */
    static long clockOffsetMillis() {
        return System.currentTimeMillis() - System.nanoTime() / 1_000_000;
    }

    /** Like {@link #isLive}, by both clocks. The offset is from before the claim was sent. */
    boolean isLiveByBothClocks(long earlierOffsetMillis) {
        long suspended = Math.max(0, clockOffsetMillis() - earlierOffsetMillis);
        return new Lease(sentAt - suspended * 1_000_000, millis).isLive();
    }

    /** A lease is renewed after a third of its length. */
    long nanosUntilRenewal() {
        return sentAt + millis * 1_000_000 / 3 - System.nanoTime();
    }

    Lease latest(Lease other) {
        return other.sentAt - sentAt > 0 ? other : this;
    }
}
