package dev.semel.spring;

import java.lang.reflect.Method;
import java.util.List;
import java.util.stream.Stream;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.DirectFieldAccessor;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.messaging.handler.HandlerMethod;

/** Reaches into the adapters behind {@code @KafkaListener} and {@code @RabbitListener}, which have no getters. */
final class ListenerAdapters {
    private ListenerAdapters() {
    }

    static List<Method> idempotentMethods(Object adapter) {
        DirectFieldAccessor fields = new DirectFieldAccessor(adapter);
        return Stream.of("handlerAdapter", "handlerMethod")
                .flatMap(field -> Stream.of(field + ".invokerHandlerMethod", field + ".delegatingHandler.handlers"))
                .filter(fields::isReadableProperty).map(fields::getPropertyValue)
                .<Object>flatMap(found -> found instanceof List<?> all ? all.stream() : Stream.ofNullable(found))
                .map(HandlerMethod.class::cast)
                .map(one -> AopUtils.getMostSpecificMethod(one.getMethod(), AopUtils.getTargetClass(one.getBean())))
                .filter(method -> AnnotatedElementUtils.hasAnnotation(method, Idempotent.class))
                .toList();
    }

    /** A listener's error handler acknowledges by returning, so it must not see a message that only has to wait. */
    static void bypassErrorHandlers(Object adapter) {
        DirectFieldAccessor fields = new DirectFieldAccessor(adapter);
        for (String field : List.of("errorHandler", "batchToRecordAdapter.recoverer")) {
            Object own = fields.isReadableProperty(field) ? fields.getPropertyValue(field) : null;
            if (own != null) {
                fields.setPropertyValue(field, Redelivery.divert(own, Redelivery::isTransient, (call, error) -> {
                    throw error;
                }));
            }
        }
    }
}
