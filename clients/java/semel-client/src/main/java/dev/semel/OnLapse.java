package dev.semel;

/** What happens when an owner's lease runs out after its effect began. Prefer {@link OnFailure}. */
public enum OnLapse {
    /** The key becomes indeterminate. */
    HOLD,
    /** The next attempt runs. Only for effects whose target deduplicates by the downstream key. */
    RETAKE
}
