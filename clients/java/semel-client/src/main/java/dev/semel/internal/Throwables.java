package dev.semel.internal;

import dev.semel.exception.DeclinedException;
import dev.semel.exception.LaterException;
import dev.semel.exception.NeedsPersonException;
import dev.semel.exception.NoEffectException;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.UndeclaredThrowableException;
import java.util.Collections;
import java.util.Objects;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeoutException;
import java.util.stream.Stream;

/** What a handler's exception says about its effect. */
public final class Throwables {
    private static final int MAX_CAUSES = 32;
    private static final Set<Class<?>> WRAPPERS = Set.of(CompletionException.class, ExecutionException.class,
            UndeclaredThrowableException.class, InvocationTargetException.class);
    private static final Set<Throwable> USED_EVIDENCE =
            Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));

    private Throwables() {
    }

    /** A handler that was interrupted, or gave up on a future, may have left its work running in another thread. */
    public static boolean hasEnded(Throwable error) {
        return !Thread.currentThread().isInterrupted() && causes(error)
                .noneMatch(cause -> cause instanceof InterruptedException || cause instanceof CancellationException
                        || cause instanceof TimeoutException);
    }

    /** For an exception that is thrown again where it cannot be declared. */
    public static RuntimeException unchecked(Throwable error) {
        return error instanceof RuntimeException unchecked ? unchecked : new CompletionException(error);
    }

    /** Throws the error as it is, for a caller that knows that it is an E or unchecked. */
    @SuppressWarnings("unchecked")
    public static <E extends Throwable> E rethrow(Throwable error) throws E {
        throw (E) error;
    }

    /** Advice on a cause that would have decided a step or an item, had the application not wrapped it. Or empty. */
    public static String adviceOnHidden(Throwable error) {
        return causes(unwrap(error)).skip(1).filter(cause -> cause instanceof DeclinedException
                || cause instanceof NoEffectException || cause instanceof LaterException
                || cause instanceof NeedsPersonException).findFirst()
                .map(cause -> ", which hides a " + cause.getClass().getSimpleName()
                        + ". That counts only if you throw it unwrapped.").orElse("");
    }

    public static Stream<Throwable> causes(Throwable error) {
        return Stream.iterate(error, Objects::nonNull, Throwable::getCause).limit(MAX_CAUSES);
    }

    /** Evidence frees one key. When it escapes from a nested run, it says nothing about the outer handler. */
    public static boolean provesNoEffect(Throwable error) {
        return unwrap(error) instanceof NoEffectException evidence && USED_EVIDENCE.add(evidence);
    }

    /** Like {@link #provesNoEffect}, without using the evidence up. */
    public static boolean isEvidence(Throwable error) {
        return unwrap(error) instanceof NoEffectException evidence && !USED_EVIDENCE.contains(evidence);
    }

    /** What a future, a proxy or reflection has wrapped. An application's own wrapper may mean something else. */
    public static Throwable unwrap(Throwable error) {
        return causes(error).dropWhile(cause -> WRAPPERS.contains(cause.getClass())).findFirst().orElse(error);
    }
}
