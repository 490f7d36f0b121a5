package dev.semel.spring;

import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.List;
import java.util.stream.Stream;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.DirectFieldAccessor;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.messaging.handler.HandlerMethod;
import org.springframework.util.Assert;
import org.springframework.util.ReflectionUtils;

/**
 * Every access to Spring's private fields. Spring Kafka and Spring AMQP have no getters for the application's error
 * handlers, advice and customizers, which must be wrapped so that a waiting message is not dropped. A missing field
 * stops start-up. Tested with Spring Kafka 3.3 and 4.2, and Spring AMQP 3.2 and 4.2.
 */
final class SpringInternals {
    private SpringInternals() {
    }

    /** {@link TemplateIsolation} has the reason and the tested versions. An inaccessible field stops start-up. */
    static void copyFields(Object original, Object copy) {
        ReflectionUtils.doWithFields(original.getClass(), field -> {
            field.setAccessible(true);
            field.set(copy, field.get(original));
        }, field -> !Modifier.isStatic(field.getModifiers()));
    }

    static boolean has(Object owner, String field) {
        return new DirectFieldAccessor(owner).isReadableProperty(field);
    }

    /** Null if the owner is. */
    static Object get(Object owner, String field) {
        Assert.state(owner == null || has(owner, field), () -> "Semel cannot keep messages from being dropped, because "
                + owner.getClass().getName() + " has no field " + field + ". Upgrade Semel, or use Spring Boot 4.2.");
        return owner == null ? null : new DirectFieldAccessor(owner).getPropertyValue(field);
    }

    static void set(Object owner, String field, Object value) {
        new DirectFieldAccessor(owner).setPropertyValue(field, value);
    }

    /** The methods behind the adapter of a {@code @KafkaListener} or {@code @RabbitListener}. */
    static List<Method> idempotentMethods(Object adapter) {
        Object handler = get(adapter, has(adapter, "handlerAdapter") ? "handlerAdapter" : "handlerMethod");
        return Stream.of(get(handler, "invokerHandlerMethod"), get(get(handler, "delegatingHandler"), "handlers"))
                .<Object>flatMap(found -> found instanceof List<?> all ? all.stream() : Stream.ofNullable(found))
                .map(HandlerMethod.class::cast)
                .map(one -> AopUtils.getMostSpecificMethod(one.getMethod(), AopUtils.getTargetClass(one.getBean())))
                .filter(method -> AnnotatedElementUtils.hasAnnotation(method, Idempotent.class))
                .toList();
    }

    /** A listener's error handler acknowledges by returning, so it must not see a message that only has to wait. */
    static void bypassErrorHandler(Object adapter, String field) {
        Object own = get(adapter, field);
        if (own != null) {
            set(adapter, field, Redelivery.divert(own, Redelivery::isTransient, (call, error) -> {
                throw error;
            }));
        }
    }
}
