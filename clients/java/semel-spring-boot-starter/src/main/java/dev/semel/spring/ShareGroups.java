package dev.semel.spring;

import dev.semel.internal.introspection.SpringInternals;
import java.lang.reflect.Method;
import java.util.List;
import java.util.function.Predicate;
import org.aopalliance.intercept.MethodInterceptor;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.kafka.listener.AbstractShareKafkaMessageListenerContainer;
import org.springframework.kafka.listener.ContainerProperties;
import org.springframework.kafka.listener.GenericMessageListenerContainer;
import org.springframework.kafka.listener.MessageListenerContainer;
import org.springframework.kafka.listener.ShareConsumerRecordRecoverer;
import org.springframework.kafka.listener.adapter.MessagingMessageListenerAdapter;
import org.springframework.util.Assert;

/**
 * Keeps a share group's container from rejecting a record that has to wait. Releasing it would not do, because the
 * broker gives up after five deliveries.
 */
final class ShareGroups {
    private ShareGroups() {
    }

    static void protect(MessageListenerContainer container) {
        if (!(container instanceof GenericMessageListenerContainer)) {
            // It has no properties to read, and its records wait like those of any unknown container.
            return;
        }
        ContainerProperties properties = container.getContainerProperties();
        Object listener = properties.getMessageListener();
        boolean isSupported = container instanceof AbstractShareKafkaMessageListenerContainer
                && properties.getShareAckMode() == ContainerProperties.ShareAckMode.EXPLICIT;
        List<Method> methods = listener instanceof MessagingMessageListenerAdapter
                ? Redelivery.idempotentMethods(listener) : List.of();
        Assert.state(isSupported || methods.isEmpty(), () -> "Invalid @Idempotent on " + methods.get(0) + ": its "
                + "container could drop a record that waits for Semel; use a consumer group, or a share group with "
                + "ShareAckMode.EXPLICIT");
        if (!isSupported || listener == null) {
            return;
        }
        if (!methods.isEmpty()) {
            properties.setShareAutoRenewLocks(true);
        }
        var share = (AbstractShareKafkaMessageListenerContainer<?, ?>) container;
        var recoverer = (ShareConsumerRecordRecoverer) SpringInternals.get(share, "recordRecoverer");
        boolean isDefault = recoverer == ShareConsumerRecordRecoverer.REJECTING;
        Predicate<Throwable> releases = isDefault ? Redelivery::isUnfinished : Redelivery::isTransient;
        share.setShareConsumerRecordRecoverer(Redelivery.divert(recoverer, releases, (call, error) -> {
            Redelivery.log(error);
            return AcknowledgeType.RELEASE;
        }));
        Delivery delivery =
                new Delivery(isDefault ? Redelivery::isWaiting : Redelivery::isTransient, container::isRunning);
        ProxyFactory waiting = new ProxyFactory(listener);
        waiting.addAdvice((MethodInterceptor) delivery::during);
        container.setupMessageListener(waiting.getProxy());
    }
}
