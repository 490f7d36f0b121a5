package dev.semel.spring;

import static org.assertj.core.api.Assertions.assertThat;

import dev.semel.MiddlewareSupport;
import dev.semel.junit.SemelExtension;
import java.lang.reflect.Method;
import java.util.Date;
import java.util.Optional;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.header.internals.RecordHeaders;
import org.apache.kafka.common.record.TimestampType;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.springframework.amqp.core.MessageBuilder;
import org.springframework.kafka.listener.adapter.AdapterUtils;
import org.springframework.kafka.listener.adapter.ConsumerRecordMetadata;

/** A republished message has a new timestamp, which after a restore would prove that its key has never run. */
class CreatedAtTest {
    @RegisterExtension
    static SemelExtension semel = new SemelExtension();
    private final ConsumerRecord<String, String> record = new ConsumerRecord<>("orders", 0, 0, 1_700_000_000_000L,
            TimestampType.CREATE_TIME, 0, 0, "k", "v", new RecordHeaders(), Optional.empty());

    @Test
    void aMessagesTimestampCountsOnlyIfTheListenerSaysSo() throws Exception {
        ConsumerRecordMetadata metadata = AdapterUtils.buildConsumerRecordMetadata(record);
        assertThat(createdAt("plain", record)).isEmpty();
        assertThat(createdAt("plain", metadata)).isEmpty();
        assertThat(createdAt("plain", MessageBuilder.withBody(new byte[1]).setTimestamp(new Date()).build())).isEmpty();
        assertThat(createdAt("dated", record)).startsWith("2023-11-14T22:13:20");
    }

    private static String createdAt(String name, Object argument) throws Exception {
        Method method = CreatedAtTest.class.getDeclaredMethod(name, Object.class);
        KeyedMethod keyed = new KeyedMethod(method, CreatedAtTest.class, method.getAnnotation(Idempotent.class));
        return MiddlewareSupport.prepare(semel.client(), keyed.request(new Object[] {argument}))
                .path("created_at").asText();
    }

    @Idempotent(operation = "order", key = "'k'")
    void plain(Object message) {
    }

    @Idempotent(operation = "order", key = "'k'", createdAt = "#message.timestamp()")
    void dated(Object message) {
    }
}
