package dev.semel.spring;

import dev.semel.MessageConsumer;
import dev.semel.MiddlewareSupport;
import dev.semel.exception.IndeterminateException;
import dev.semel.exception.NoEffectException;
import dev.semel.exception.SemelException;
import dev.semel.internal.Throwables;
import dev.semel.internal.introspection.SpringInternals;
import java.lang.reflect.Method;
import java.util.Collections;
import java.util.List;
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
import org.springframework.aop.support.AopUtils;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.messaging.handler.HandlerMethod;

/** Decides from a listener's exception whether its message must be delivered again. */
final class Redelivery {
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
        return Throwables.causes(error).anyMatch(cause -> cause instanceof SemelException semel
                && MiddlewareSupport.actionFor(semel) == MessageConsumer.Action.RETRY_LATER
                && !(cause instanceof NoEffectException)
                && !(cause instanceof IndeterminateException doubt && doubt.isHeld()));
    }

    /** Whether the moment was wrong, or the key is held for a resolver or a person. */
    static boolean isWaiting(Throwable error) {
        return isTransient(error) || Throwables.causes(error).anyMatch(IndeterminateException.class::isInstance);
    }

    /** Whether dropping the message could lose its effect. */
    static boolean isUnfinished(Throwable error) {
        return Throwables.causes(error).anyMatch(cause -> UNFINISHED.contains(cause)
                || cause instanceof SemelException semel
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

    /** The methods behind the adapter of a {@code @KafkaListener} or {@code @RabbitListener}. */
    static List<Method> idempotentMethods(Object adapter) {
        String field = SpringInternals.has(adapter, "handlerAdapter") ? "handlerAdapter" : "handlerMethod";
        Object handler = SpringInternals.get(adapter, field);
        Object several = SpringInternals.get(SpringInternals.get(handler, "delegatingHandler"), "handlers");
        return Stream.of(SpringInternals.get(handler, "invokerHandlerMethod"), several)
                .<Object>flatMap(found -> found instanceof List<?> all ? all.stream() : Stream.ofNullable(found))
                .map(HandlerMethod.class::cast)
                .map(one -> AopUtils.getMostSpecificMethod(one.getMethod(), AopUtils.getTargetClass(one.getBean())))
                .filter(method -> AnnotatedElementUtils.hasAnnotation(method, Idempotent.class))
                .toList();
    }

    /** A listener's error handler acknowledges by returning, so it must not see a message that only has to wait. */
    static void bypassErrorHandler(Object adapter, String field) {
        Object own = SpringInternals.get(adapter, field);
        if (own != null) {
            SpringInternals.set(adapter, field, divert(own, Redelivery::isTransient, (call, error) -> {
                throw error;
            }));
        }
    }
}
