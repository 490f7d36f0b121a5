package dev.semel.spring;

import dev.semel.internal.introspection.SpringInternals;
import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.util.List;
import java.util.function.Predicate;
import org.aopalliance.intercept.MethodInterceptor;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.beans.BeanWrapper;
import org.springframework.beans.BeanWrapperImpl;
import org.springframework.core.convert.support.DefaultConversionService;
import org.springframework.kafka.listener.GenericMessageListenerContainer;
import org.springframework.kafka.listener.MessageListenerContainer;
import org.springframework.kafka.listener.adapter.MessagingMessageListenerAdapter;
import org.springframework.util.Assert;
import org.springframework.util.ReflectionUtils;

/**
 * Keeps a share group's container from rejecting a record that has to wait. Releasing it would not do, because the
 * broker gives up after five deliveries. These types are new in Spring Kafka 4, so they are used by name.
 */
final class ShareGroups {
    private static final String RENEWS_LOCKS = "shareAutoRenewLocks";
    private static final String RECOVERER = "recordRecoverer";

    private ShareGroups() {
    }

    static void protect(MessageListenerContainer container) {
        if (!(container instanceof GenericMessageListenerContainer)) {
            // It has no properties to read, and its records wait like those of any unknown container.
            return;
        }
        Object listener = container.getContainerProperties().getMessageListener();
        BeanWrapper properties = new BeanWrapperImpl(container.getContainerProperties());
        boolean isSupported = SpringInternals.has(container, RECOVERER) && properties.isWritableProperty(RENEWS_LOCKS)
                && "EXPLICIT".equals(String.valueOf(properties.getPropertyValue("shareAckMode")));
        List<Method> methods = listener instanceof MessagingMessageListenerAdapter
                ? Redelivery.idempotentMethods(listener) : List.of();
        Assert.state(isSupported || methods.isEmpty(), () -> "Invalid @Idempotent on " + methods.get(0) + ": its "
                + "container could drop a record that waits for Semel; use a consumer group, or a share group with "
                + "Spring Kafka 4.2 or later and ShareAckMode.EXPLICIT");
        if (!isSupported || listener == null) {
            return;
        }
        if (!methods.isEmpty()) {
            properties.setPropertyValue(RENEWS_LOCKS, true);
        }
        Object recoverer = SpringInternals.get(container, RECOVERER);
        Class<?> type = SpringInternals.typeOf(container, RECOVERER);
        Field rejecting = ReflectionUtils.findField(type, "REJECTING");
        boolean isDefault = recoverer == ReflectionUtils.getField(rejecting, null);
        Predicate<Throwable> releases = isDefault ? Redelivery::isUnfinished : Redelivery::isTransient;
        SpringInternals.set(container, RECOVERER, Redelivery.divert(recoverer, releases, (call, error) -> {
            Redelivery.log(error);
            return DefaultConversionService.getSharedInstance().convert("RELEASE", call.getMethod().getReturnType());
        }));
        Delivery delivery =
                new Delivery(isDefault ? Redelivery::isWaiting : Redelivery::isTransient, container::isRunning);
        ProxyFactory waiting = new ProxyFactory(listener);
        waiting.addAdvice((MethodInterceptor) delivery::during);
        container.setupMessageListener(waiting.getProxy());
    }
}
