package dev.semel.spring;

import dev.semel.MessageConsumer;
import dev.semel.MiddlewareSupport;
import dev.semel.exception.IndeterminateException;
import dev.semel.exception.NoEffectException;
import dev.semel.exception.SemelException;
import java.util.Collections;
import java.util.Objects;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.function.Consumer;
import java.util.function.Predicate;
import java.util.stream.Stream;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.core.NestedExceptionUtils;

/** Decides from a listener's exception whether its message must be delivered again. */
final class Redelivery {
    private static final int MAX_CAUSES = 32;
    private static final Log LOG = LogFactory.getLog(Redelivery.class);
    private static final Set<Throwable> UNFINISHED =
            Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));
    private static final ThreadLocal<Consumer<Throwable>> WATCHER = new ThreadLocal<>();

    private Redelivery() {
    }

    /** Notes that an {@link Idempotent} method ended without a known effect. The exception stays as it is. */
    static void markUnfinished(Throwable error) {
        UNFINISHED.add(error);
        if (WATCHER.get() != null) {
            WATCHER.get().accept(error);
        }
    }

    /** Reports this thread's unfinished methods, even if a listener catches their exceptions. Null ends that. */
    static void watch(Consumer<Throwable> watcher) {
        WATCHER.set(watcher);
    }

    /** Whether only the moment was wrong, so that no error handler may count this against the message. */
    static boolean isTransient(Throwable error) {
        return causes(error).anyMatch(cause -> cause instanceof SemelException semel
                && MiddlewareSupport.actionFor(semel) == MessageConsumer.Action.RETRY_LATER
                && !(cause instanceof NoEffectException)
                && !(cause instanceof IndeterminateException doubt && doubt.isHeld()));
    }

    /** Whether the moment was wrong, or the key is held for a resolver or a person. */
    static boolean isWaiting(Throwable error) {
        return isTransient(error) || causes(error).anyMatch(IndeterminateException.class::isInstance);
    }

    /** Whether dropping the message could lose its effect. */
    static boolean isUnfinished(Throwable error) {
        return causes(error).anyMatch(cause -> UNFINISHED.contains(cause) || cause instanceof SemelException semel
                && MiddlewareSupport.actionFor(semel) != MessageConsumer.Action.ACK);
    }

    /** What happens in place of a call to an error handler. */
    interface Diversion {
        Object handle(MethodInvocation call, Throwable error) throws Throwable;
    }

    /** Wraps an error handler of any type, so that it does not get the calls about a matching exception. */
    @SuppressWarnings("unchecked")
    static <T> T divert(T handler, Predicate<Throwable> matches, Diversion instead) {
        ProxyFactory proxy = new ProxyFactory(handler);
        proxy.addAdvice((MethodInterceptor) call -> {
            for (Object argument : call.getArguments()) {
                if (argument instanceof Throwable error && matches.test(error)) {
                    return instead.handle(call, error);
                }
            }
            return call.proceed();
        });
        return (T) proxy.getProxy();
    }

    static void log(Throwable error) {
        if (isTransient(error)) {
            LOG.info("A message waits for Semel: " + NestedExceptionUtils.getMostSpecificCause(error));
        } else {
            LOG.error("A message failed and is tried again. To set it aside, configure dead-lettering.", error);
        }
    }

    static Stream<Throwable> causes(Throwable error) {
        return Stream.iterate(error, Objects::nonNull, Throwable::getCause).limit(MAX_CAUSES);
    }
}
