package dev.semel;

/** What a retry does after an attempt that failed or crashed. The store decides; one call runs its handler once. */
public enum OnFailure {
    /** The key does not run again until it is resolved. */
    HOLD,
    /** The retry runs at once, within {@code resendFor}. For a provider that deduplicates by the downstream key. */
    RESEND,
    /**
     * The retry runs once the earlier attempt has stopped. For work that is harmless to repeat.
     *
     * <p>An exception shows that it has stopped. A crash, an interrupt, a {@code CancellationException}, a
     * {@code TimeoutException} or a claim that is only closed does not, so the retry waits for the policy's
     * {@code effect_ms_max}.
     */
    RETRY,
    /** The effect commits with a receipt, which the retry checks. {@link JdbcReceipts} sets this. */
    RECEIPT
}
