package dev.semel.spring;

import com.rabbitmq.client.AMQP;
import com.rabbitmq.client.Channel;
import java.io.IOException;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.commons.logging.LogFactory;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.MessageDeliveryMode;
import org.springframework.amqp.core.MessageProperties;
import org.springframework.amqp.rabbit.support.DefaultMessagePropertiesConverter;

/** Publishes a message to its own queue again, which is the only way to reset its delivery count. */
final class RabbitCopies {
    private static final String DELIVERIES = "x-delivery-count";
    private static final String EXCHANGE = "semel-exchange";
    private static final String ROUTING_KEY = "semel-routing-key";
    private static final long CONFIRM_TIMEOUT_MILLIS = 30_000;

    private RabbitCopies() {
    }

    /** How often the message was handed back. Only quorum queues count. */
    static long deliveries(Message message) {
        return message.getMessageProperties().getHeaders().get(DELIVERIES) instanceof Number count
                ? count.longValue() : 0;
    }

    /** Returns whether the queue has the copy. */
    static boolean publish(Message message, Channel consumer) throws InterruptedException {
        MessageProperties received = message.getMessageProperties();
        var original = new DefaultMessagePropertiesConverter().fromMessageProperties(received, "UTF-8");
        Map<String, Object> headers = new HashMap<>(original.getHeaders());
        headers.remove(DELIVERIES);
        // It would route the copy to further queues.
        headers.remove("CC");
        headers.put(EXCHANGE, received.getReceivedExchange());
        headers.put(ROUTING_KEY, received.getReceivedRoutingKey());
        AMQP.BasicProperties copy = original.builder().headers(headers)
                .deliveryMode(MessageDeliveryMode.toInt(MessageDeliveryMode.PERSISTENT)).build();
        // A refusal closes the channel, so this is not the consumer's.
        try (Channel channel = consumer.getConnection().createChannel()) {
            AtomicBoolean returned = new AtomicBoolean();
            channel.addReturnListener(unroutable -> returned.set(true));
            channel.confirmSelect();
            channel.basicPublish("", received.getConsumerQueue(), true, copy, message.getBody());
            channel.waitForConfirmsOrDie(CONFIRM_TIMEOUT_MILLIS);
            return !returned.get();
        } catch (IOException | TimeoutException | RuntimeException e) {
            LogFactory.getLog(RabbitCopies.class).error("Could not publish a waiting message to the queue "
                    + received.getConsumerQueue() + " again, so it will hold up its consumer. Allow writing to the "
                    + "default exchange, or configure dead-lettering.", e);
            return false;
        }
    }

    /** Shows the listener where a copy was first published. Only who may use the default exchange can claim that. */
    static void restoreRoute(Message message) {
        MessageProperties properties = message.getMessageProperties();
        Map<String, Object> headers = properties.getHeaders();
        if ("".equals(properties.getReceivedExchange()) && headers.get(EXCHANGE) instanceof String exchange
                && headers.get(ROUTING_KEY) instanceof String routingKey) {
            properties.setReceivedExchange(exchange);
            properties.setReceivedRoutingKey(routingKey);
            headers.remove(EXCHANGE);
            headers.remove(ROUTING_KEY);
        }
    }
}
