package dev.semel.spring;

import dev.semel.Fingerprint;
import dev.semel.Steps;
import dev.semel.exception.ConfigurationException;
import java.lang.reflect.Method;
import java.util.List;
import java.util.function.BooleanSupplier;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.expression.ExpressionException;
import org.springframework.util.Assert;
import org.springframework.util.ReflectionUtils;

/** Fails at startup on an {@link Idempotent} annotation that would protect nothing. */
final class IdempotentValidator implements BeanPostProcessor {
    private final boolean isWebFlux;
    private final BooleanSupplier hasReceipts;

    IdempotentValidator(boolean isWebFlux, BooleanSupplier hasReceipts) {
        this.hasReceipts = hasReceipts;
        this.isWebFlux = isWebFlux;
    }

    @Override
    public Object postProcessBeforeInitialization(Object bean, String name) {
        ReflectionUtils.doWithMethods(bean.getClass(), method -> {
            Idempotent annotation = AnnotatedElementUtils.findMergedAnnotation(method, Idempotent.class);
            try {
                if (annotation != null) {
                    validate(method, bean.getClass(), annotation);
                }
            } catch (IllegalArgumentException | ExpressionException | ConfigurationException e) {
                throw new IllegalStateException("Invalid @Idempotent on " + method + ": " + e.getMessage(), e);
            }
        }, ReflectionUtils.USER_DECLARED_METHODS);
        return bean;
    }

    /** The bean has its proxy by now. */
    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        ReflectionUtils.doWithMethods(AopUtils.getTargetClass(bean), method -> {
            Idempotent annotation = AnnotatedElementUtils.findMergedAnnotation(method, Idempotent.class);
            if (annotation != null) {
                HandlerRetries.requireGuarded(method, bean, annotation);
            }
        }, method -> bean instanceof Advised && ReflectionUtils.USER_DECLARED_METHODS.matches(method));
        return bean;
    }

    private void validate(Method method, Class<?> target, Idempotent annotation) {
        Fingerprint.ofJson("null", annotation.ignore());
        Assert.isTrue(!List.of(annotation.formerly()).contains(annotation.operation()),
                "formerly has the current operation; list only its earlier names");
        Assert.isTrue(!RecoveryAttributes.hasReceipt(annotation) || hasReceipts.getAsBoolean(),
                "RECEIPT needs spring-jdbc, and one primary DataSource or a JdbcReceipts bean");
        Assert.isTrue(!List.of(method.getParameterTypes()).contains(Steps.class),
                "only durable functions have Steps; register one with DurableFunctions");
        if (!annotation.key().isEmpty()) {
            new KeyedMethod(method, target, annotation);
            return;
        }
        new RecoveryAttributes(annotation);
        Assert.isTrue(annotation.createdAt().isEmpty(), "createdAt needs key; handlers read Idempotency-First-Sent");
        Assert.isTrue(annotation.reserveFormer(), "reserveFormer needs key; a handler always reserves former names");
        boolean isHandler = Libraries.isHandler(method);
        Assert.isTrue(isHandler && !isWebFlux, "set operation and key; only a Spring MVC handler gets a key header");
        Assert.isTrue((annotation.payload() + annotation.principal() + annotation.maxWait()).isEmpty(),
                "payload, principal and maxWait need key; for handlers, declare an IdempotencyFilterCustomizer");
    }
}
