package dev.semel.spring;

import com.rabbitmq.client.Channel;
import dev.semel.internal.Throwables;
import java.io.IOException;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Stream;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.amqp.AmqpRejectAndDontRequeueException;
import org.springframework.amqp.core.Message;
import org.springframework.aop.support.AopUtils;
import org.springframework.util.ClassUtils;
import org.springframework.util.ErrorHandler;

/**
 * One delivery in the MANUAL acknowledge mode, where the container hands nothing back. If an {@link Idempotent} method
 * fails and the listener leaves the message unacknowledged, it would fill a prefetch slot for good, so this requeues
 * it. The listener gets a proxy of its channel, because settling a message twice closes the channel.
 */
final class RabbitManualAcks implements InvocationHandler {
    private static final Set<String> SETTLING = Set.of("basicAck", "basicNack", "basicReject");

    private final Channel channel;
    private final Requeuer requeuer;
    private final Set<Long> pending = ConcurrentHashMap.newKeySet();
    private final Set<Long> handedBack = ConcurrentHashMap.newKeySet();
    private volatile Throwable failure;

    RabbitManualAcks(Channel channel, Message[] messages, Requeuer requeuer) {
        this.channel = channel;
        this.requeuer = requeuer;
        Stream.of(messages).forEach(message -> pending.add(message.getMessageProperties().getDeliveryTag()));
    }

    /** Precedes a requeue. */
    interface Requeuer {
        /** Whether the queue now has a copy instead. None can replace a call that also requeues other messages. */
        boolean replaces(Throwable failure, boolean isAlone) throws InterruptedException;
    }

    /** The error handler is the container's, and may be null. */
    Object during(MethodInvocation call, Delivery delivery, ErrorHandler errorHandler) throws Throwable {
        call.getArguments()[0] = Proxy.newProxyInstance(
                channel.getClass().getClassLoader(), ClassUtils.getAllInterfaces(channel), this);
        boolean requeue = true;
        Redelivery.watch(error -> failure = error);
        try {
            delivery.during(call);
            // A listener that has caught any other failure may be about to acknowledge the message.
            if (failure == null || !Redelivery.isWaiting(failure)) {
                return null;
            }
        } catch (RuntimeException e) {
            if (failure == null && Redelivery.isUnfinished(e)) {
                failure = e;
            }
            if (failure == null || pending.isEmpty()) {
                throw e;
            }
            requeue = !rejects(errorHandler, e) && !isRejection(e);
        } finally {
            Redelivery.watch(null);
        }
        if (!pending.isEmpty() && channel.isOpen()) {
            handBack(requeue);
        }
        return null;
    }

    private void handBack(boolean requeue) throws IOException, InterruptedException {
        Set.copyOf(pending).stream().filter(pending::remove).forEach(handedBack::add);
        boolean isReplaced = requeue && !handedBack.isEmpty() && requeuer.replaces(failure, true);
        for (long tag : handedBack.stream().sorted().toList()) {
            if (isReplaced) {
                channel.basicAck(tag, false);
            } else {
                // From RabbitMQ 4.3, basicNack doesn't count toward the delivery limit.
                channel.basicReject(tag, requeue);
            }
        }
    }

    private static boolean rejects(ErrorHandler handler, RuntimeException error) {
        try {
            if (handler != null) {
                handler.handleError(error);
            }
            return false;
        } catch (RuntimeException e) {
            return isRejection(e);
        }
    }

    private static boolean isRejection(Throwable error) {
        return Throwables.causes(error)
                .anyMatch(cause -> cause instanceof AmqpRejectAndDontRequeueException own && own.isRejectManual());
    }

    @Override
    public Object invoke(Object proxy, Method method, Object[] arguments) throws Throwable {
        String name = method.getName();
        if (name.equals("equals")) {
            boolean isProxy = arguments[0] != null && Proxy.isProxyClass(arguments[0].getClass());
            return channel == (isProxy && Proxy.getInvocationHandler(arguments[0]) instanceof RabbitManualAcks other
                    ? other.channel : arguments[0]);
        }
        if (SETTLING.contains(name) && !passesOn(name, arguments)) {
            return null;
        }
        return AopUtils.invokeJoinpointUsingReflection(channel, method, arguments);
    }

    /** Notes the listener's own acknowledgment, and returns whether the broker is to get it. */
    private boolean passesOn(String name, Object[] arguments) throws IOException, InterruptedException {
        long tag = (long) arguments[0];
        boolean isMultiple = !name.equals("basicReject") && (boolean) arguments[1];
        boolean requeues = !name.equals("basicAck") && (boolean) arguments[arguments.length - 1];
        boolean isOwn = pending.removeIf(one -> one == tag || isMultiple && (one < tag || tag == 0));
        if (isOwn && requeues && failure != null && requeuer.replaces(failure, !isMultiple)) {
            channel.basicAck(tag, false);
            return false;
        }
        return !handedBack.contains(tag);
    }
}
