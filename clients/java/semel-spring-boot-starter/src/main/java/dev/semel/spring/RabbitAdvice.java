package dev.semel.spring;

import com.rabbitmq.client.Channel;
import dev.semel.internal.introspection.SpringInternals;
import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.stream.Stream;
import org.aopalliance.aop.Advice;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.amqp.ImmediateRequeueAmqpException;
import org.springframework.amqp.core.AcknowledgeMode;
import org.springframework.amqp.core.Declarables;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.listener.ListenerExecutionFailedException;
import org.springframework.amqp.rabbit.listener.AbstractMessageListenerContainer;
import org.springframework.aop.ProxyMethodInvocation;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.CollectionUtils;

/**
 * Keeps a message that has to wait from reaching a quorum queue's delivery limit. A short wait happens in the consumer.
 * A held key may wait for days, so its message is requeued, and replaced by a copy before it reaches the limit.
 */
final class RabbitAdvice implements MethodInterceptor {
    /** RabbitMQ requeues at once. */
    private static final long REQUEUE_PAUSE_MILLIS = 1000;
    /** By default the broker closes the channel after 30 minutes without an acknowledgment. */
    private static final Duration MAX_WAIT = Duration.ofMinutes(25);
    /** Half of the default delivery limit. */
    private static final long MAX_DELIVERIES = 10;
    private static final String WAITING = RabbitAdvice.class.getName();

    private final AbstractMessageListenerContainer container;
    private final ListableBeanFactory beans;
    private volatile boolean copyFailed;

    RabbitAdvice(AbstractMessageListenerContainer container, ListableBeanFactory beans) {
        this.container = container;
        this.beans = beans;
        // Stops start-up if the field is missing.
        changesMessages();
    }

    private boolean changesMessages() {
        return !CollectionUtils.isEmpty((Collection<?>) SpringInternals.get(container, "afterReceivePostProcessors"));
    }

    Advice[] around(Advice[] own) {
        MethodInterceptor innermost = RabbitAdvice::noteWaiting;
        return Stream.of(new Advice[] {this}, own, new Advice[] {innermost}).flatMap(Stream::of).toArray(Advice[]::new);
    }

    /** The application's advice may swallow the exception, as a retry interceptor's recoverer does. */
    private static Object noteWaiting(MethodInvocation call) throws Throwable {
        ((ProxyMethodInvocation) call).setUserAttribute(WAITING, null);
        try {
            return call.proceed();
        } catch (RuntimeException e) {
            ((ProxyMethodInvocation) call).setUserAttribute(WAITING, Redelivery.isTransient(e) ? e : null);
            throw e;
        }
    }

    @Override
    public Object invoke(MethodInvocation call) throws Throwable {
        Channel channel = (Channel) call.getArguments()[0];
        Object data = call.getArguments()[1];
        Message[] messages = (data instanceof List<?> batch ? batch : List.of(data)).toArray(Message[]::new);
        Stream.of(messages).forEach(RabbitCopies::restoreRoute);
        boolean isAtRisk = Stream.of(messages).anyMatch(this::isAtRisk);
        boolean copies = isAtRisk && messages.length == 1 && mayCopy(messages[0]);
        // In the other modes, the listener may drop a message for which it gets an exception.
        boolean requeues = container.getAcknowledgeMode() == AcknowledgeMode.AUTO;
        long start = System.nanoTime();
        boolean handsBack = copies && !copyFailed;
        Delivery delivery = handsBack && requeues ? Delivery.NO_WAITING : new Delivery(
                isAtRisk && !handsBack ? Redelivery::isWaiting : Redelivery::isTransient,
                () -> container.isActive()
                        && (!requeues || channel.isOpen() && System.nanoTime() - start < MAX_WAIT.toNanos()));
        if (container.getAcknowledgeMode().isManual() && !isTransacted()) {
            return new RabbitManualAcks(channel, messages, (failure, isAlone) -> {
                pause(failure);
                return copies && replace(messages[0], channel, failure, isAlone);
            }).during(call, delivery, container.getErrorHandler());
        }
        try {
            Object result = delivery.during(call);
            if (((ProxyMethodInvocation) call).getUserAttribute(WAITING) instanceof RuntimeException swallowed) {
                throw swallowed;
            }
            return result;
        } catch (RuntimeException e) {
            pause(e);
            if (copies && replace(messages[0], channel, e, true)) {
                return null;
            }
            if (!Redelivery.isTransient(e)) {
                throw e;
            }
            // The container restarts its consumer after any other type of exception.
            throw new ListenerExecutionFailedException("The message waits for Semel",
                    new ImmediateRequeueAmqpException(e), messages);
        }
    }

    private void pause(Throwable failure) {
        if (Redelivery.isUnfinished(failure) && container.isActive()) {
            Delivery.sleep(REQUEUE_PAUSE_MILLIS);
        }
    }

    /** Whether a copy has replaced a waiting message. If none can, its next delivery waits in the consumer. */
    private boolean replace(Message message, Channel channel, Throwable failure, boolean isAlone)
            throws InterruptedException {
        if (!Redelivery.isWaiting(failure)) {
            return false;
        }
        boolean copied = isAlone && RabbitCopies.publish(message, channel);
        copyFailed = !copied;
        return copied;
    }

    private boolean isTransacted() {
        return container.isChannelTransacted() || TransactionSynchronizationManager.isActualTransactionActive();
    }

    /** AMQP cannot ask whether a queue has a dead-letter exchange, so only the application's declarations show it. */
    private boolean isAtRisk(Message message) {
        if (RabbitCopies.deliveries(message) < MAX_DELIVERIES) {
            return false;
        }
        Stream<Queue> grouped = beans.getBeanProvider(Declarables.class).stream()
                .flatMap(group -> group.getDeclarablesByType(Queue.class).stream());
        return Stream.concat(beans.getBeanProvider(Queue.class).stream(), grouped)
                .noneMatch(queue -> queue.getName().equals(message.getMessageProperties().getConsumerQueue())
                        && queue.getArguments().containsKey("x-dead-letter-exchange"));
    }

    /** Acknowledging the message must commit nothing, and its copy must reach the listener unchanged. */
    private boolean mayCopy(Message message) {
        return container.getAcknowledgeMode() != AcknowledgeMode.NONE && !isTransacted()
                && !changesMessages()
                && message.getMessageProperties().getReceivedUserId() == null;
    }
}
