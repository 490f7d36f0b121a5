package dev.semel.spring;

import com.rabbitmq.client.Channel;
import java.lang.reflect.Method;
import java.util.List;
import org.springframework.amqp.core.MessageListenerContainer;
import org.springframework.amqp.rabbit.listener.AbstractMessageListenerContainer;
import org.springframework.amqp.rabbit.listener.RabbitListenerEndpointRegistry;
import org.springframework.amqp.rabbit.listener.adapter.MessagingMessageListenerAdapter;
import org.springframework.context.SmartLifecycle;
import org.springframework.util.Assert;

/** Stops startup for a listener that acknowledges by itself, because a replay would leave its message pending. */
final class RabbitAcknowledgmentCheck implements SmartLifecycle {
    private final Iterable<RabbitListenerEndpointRegistry> registries;

    RabbitAcknowledgmentCheck(Iterable<RabbitListenerEndpointRegistry> registries) {
        this.registries = registries;
    }

    /** The containers exist by now, and have not started. */
    @Override
    public int getPhase() {
        return Integer.MIN_VALUE;
    }

    @Override
    public void start() {
        registries.forEach(registry -> registry.getListenerContainers().forEach(RabbitAcknowledgmentCheck::check));
    }

    @Override
    public void stop() {
    }

    @Override
    public boolean isRunning() {
        return false;
    }

    private static void check(MessageListenerContainer any) {
        if (any instanceof AbstractMessageListenerContainer container && container.getAcknowledgeMode().isManual()
                && container.getMessageListener() instanceof MessagingMessageListenerAdapter listener) {
            for (Method method : Redelivery.idempotentMethods(listener)) {
                Assert.state(!List.of(method.getParameterTypes()).contains(Channel.class),
                        () -> "Invalid @Idempotent on " + method + ": a replay would skip basicAck; use the AUTO "
                                + "acknowledge mode, or move @Idempotent to a bean that the listener calls");
            }
        }
    }
}
