package dev.semel;

import com.fasterxml.jackson.core.type.TypeReference;
import java.time.Duration;
import java.util.Optional;

/**
 * {@link Steps} that a call can do without. Their result is always empty. If one fails or is held, that is logged and
 * the call goes on. A transaction cannot be optional.
 *
 * <p>Put them last, because a later step could be the undo of one that has failed. A worker retries an optional step
 * only after its call's result, if only optional steps began after it, and nothing was declined. Otherwise a person
 * decides.
 */
public final class OptionalSteps {
    private final Steps steps;

    OptionalSteps(Steps steps) {
        this.steps = steps;
    }

    /** See {@link Steps#resend(String, Duration, Class, Steps.KeyedCall)}. */
    public <T> Optional<T> resend(String name, Duration within, Class<T> type, Steps.KeyedCall<T, ?> function) {
        return Optional.ofNullable(steps.<T>step(name, type, true).resend(within, unchecked(function)));
    }

    /** A resend step with a generic result type. */
    public <T> Optional<T> resend(String name, Duration within, TypeReference<T> type, Steps.KeyedCall<T, ?> function) {
        return Optional.ofNullable(steps.<T>step(name, type.getType(), true).resend(within, unchecked(function)));
    }

    /** A resend step with a check. */
    public <T> void resend(
            String name, Duration within, Class<T> type, Steps.KeyedCall<T, ?> function, Check<T> check) {
        steps.<T>step(name, type, true).checkedBy(check).resend(within, unchecked(function));
    }

    /** See {@link Steps#once(String, Class, Steps.Call)}. */
    public <T> Optional<T> once(String name, Class<T> type, Steps.Call<T, ?> function) {
        return Optional.ofNullable(steps.<T>step(name, type, true).once(unchecked(function)));
    }

    /** A once step with a generic result type. */
    public <T> Optional<T> once(String name, TypeReference<T> type, Steps.Call<T, ?> function) {
        return Optional.ofNullable(steps.<T>step(name, type.getType(), true).once(unchecked(function)));
    }

    /** A once step with a check. */
    public <T> void once(String name, Class<T> type, Steps.Call<T, ?> function, Check<T> check) {
        steps.<T>step(name, type, true).checkedBy(check).once(unchecked(function));
    }

    /** A once step without a result. */
    public void once(String name, Steps.Action<?> action) {
        once(name, Void.class, Steps.withoutResult(action));
    }

    /** See {@link Steps#retry(String, Class, Steps.Call)}. */
    public <T> Optional<T> retry(String name, Class<T> type, Steps.Call<T, ?> function) {
        return Optional.ofNullable(steps.<T>step(name, type, true).retry(unchecked(function)));
    }

    /** A retry step without a result. */
    public void retry(String name, Steps.Action<?> action) {
        retry(name, Void.class, Steps.withoutResult(action));
    }

    /** An optional step never passes its function's exception on, so callers need not declare it. */
    @SuppressWarnings("unchecked")
    private static <T> Steps.Call<T, RuntimeException> unchecked(Steps.Call<T, ?> function) {
        return (Steps.Call<T, RuntimeException>) function;
    }

    @SuppressWarnings("unchecked")
    private static <T> Steps.KeyedCall<T, RuntimeException> unchecked(Steps.KeyedCall<T, ?> function) {
        return (Steps.KeyedCall<T, RuntimeException>) function;
    }
}
