package dev.semel;

import dev.semel.exception.NoEffectException;

/** What became of one row of an import. */
public enum ImportStatus {
    /** This run imported it. */
    IMPORTED,
    /** An earlier run, or an earlier row with the same key, imported it. */
    ALREADY_IMPORTED,
    /** Its key was used for a row with different content. */
    CONFLICT,
    /** Its key or payload is not valid, its key was cancelled, or it was first sent too long ago. */
    INVALID,
    /** The handler threw {@link NoEffectException}. The next run tries it again. */
    NO_EFFECT,
    /** Another run still owns it, or its next attempt has to wait. */
    IN_PROGRESS,
    /** An earlier run may have imported it. It is skipped until it is resolved. */
    INDETERMINATE
}
