package dev.semel.spring;

import com.rabbitmq.client.Channel;
import java.lang.reflect.Method;
import java.util.stream.Stream;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.springframework.kafka.listener.adapter.ConsumerRecordMetadata;
import org.springframework.kafka.support.Acknowledgment;
import org.springframework.messaging.Message;

/** Reads the arguments that Kafka and RabbitMQ listeners get. */
final class Messages {
    private Messages() {
    }

    static boolean isListener(Method method) {
        return Libraries.isAnnotated(method,
                "org.springframework.kafka.annotation.KafkaListener",
                "org.springframework.kafka.annotation.KafkaHandler",
                "org.springframework.amqp.rabbit.annotation.RabbitListener",
                "org.springframework.amqp.rabbit.annotation.RabbitHandler");
    }

    /** The only argument, or the list of them, without what differs between deliveries. */
    static Object payload(Object[] arguments) {
        Object[] contents = Stream.of(arguments).filter(one -> !isDelivery(one)).map(Messages::content).toArray();
        return contents.length == 1 ? contents[0] : contents;
    }

    static Object content(Object argument) {
        if (Libraries.KAFKA && argument instanceof ConsumerRecord<?, ?> record) {
            return record.value();
        }
        if (Libraries.AMQP && argument instanceof org.springframework.amqp.core.Message message) {
            return message.getBody();
        }
        return Libraries.MESSAGING && argument instanceof Message<?> message ? message.getPayload() : argument;
    }

    private static boolean isDelivery(Object argument) {
        return Libraries.KAFKA && (argument instanceof Acknowledgment || argument instanceof ConsumerRecordMetadata
                || argument instanceof org.apache.kafka.clients.consumer.Consumer)
                || Libraries.RABBIT && argument instanceof Channel;
    }
}
