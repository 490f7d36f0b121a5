package dev.semel;

import dev.semel.exception.ConfigurationException;
import dev.semel.exception.DeclinedException;
import dev.semel.exception.LaterException;
import java.time.Duration;
import java.util.Objects;

/**
 * Asks the provider what became of a step that may have taken effect.
 *
 * <pre>{@code
 * steps.once("ship", String.class, () -> carrier.book(order), Check.of(Duration.ofMinutes(5),
 *         key -> carrier.find(order).map(Check::found).orElseGet(Check::notFound)));
 * }</pre>
 *
 * <p>The look-up may also throw {@link DeclinedException}, which counts when "not found" would, or
 * {@link LaterException}. Any other exception, and null, settle nothing. A check that never decides ends with a person.
 */
public final class Check<T> {
    private static final Duration MAX_SETTLING = Duration.ofDays(28);

    final Duration settlesAfter;
    final Steps.KeyedCall<Finding<T>, ?> lookUp;

    private Check(Duration settlesAfter, Steps.KeyedCall<Finding<T>, ?> lookUp) {
        this.settlesAfter = settlesAfter;
        this.lookUp = lookUp;
    }

    /** The answer of a look-up. */
    public static final class Finding<T> {
        final boolean isFound;
        final T result;

        private Finding(boolean isFound, T result) {
            this.isFound = isFound;
            this.result = result;
        }
    }

    /**
     * The look-up gets the step's key.
     *
     * @param settlesAfter the time until the provider's look-up is sure to show a request, plus the longest pause of
     *     your process, up to 28 days. <b>If it is too short, the effect can happen twice.</b>
     */
    public static <T> Check<T> of(Duration settlesAfter, Steps.KeyedCall<Finding<T>, ?> lookUp) {
        if (settlesAfter == null || settlesAfter.compareTo(Duration.ofMillis(1)) < 0
                || settlesAfter.compareTo(MAX_SETTLING) > 0) {
            throw new ConfigurationException("A request may still be on its way, so give settlesAfter 1 ms to 28 days");
        }
        return new Check<>(settlesAfter, Objects.requireNonNull(lookUp, "lookUp"));
    }

    /** The effect has happened, and this is what the step would have returned. It counts at once. */
    public static <T> Finding<T> found(T result) {
        return new Finding<>(true, result);
    }

    /** The provider has no trace of the effect. The step runs again once {@code settlesAfter} is over. */
    public static <T> Finding<T> notFound() {
        return new Finding<>(false, null);
    }
}
