package dev.semel.integration;

import static org.assertj.core.api.Assertions.assertThat;

import dev.semel.Claim;
import dev.semel.spring.Idempotent;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.annotation.RetryableTopic;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.kafka.core.ConsumerFactory;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.listener.KafkaListenerErrorHandler;
import org.springframework.kafka.listener.MessageListener;
import org.springframework.kafka.listener.adapter.DefaultBatchToRecordAdapter;
import org.springframework.kafka.test.EmbeddedKafkaKraftBroker;
import org.springframework.scheduling.concurrent.ThreadPoolTaskScheduler;

/** Consumer groups whose error handling would acknowledge any record that fails. */
class KafkaWaitingTest extends MessagesFixture {
    private static final List<String> KINDS = List.of("logging", "bean", "batch", "retry-topic", "late");
    private static final List<String> HANDLED = new CopyOnWriteArrayList<>();
    private static final List<String> DELIVERED = new CopyOnWriteArrayList<>();

    @Test
    @SuppressWarnings("unchecked")
    void onlyAFailureReachesAnErrorHandler() {
        EmbeddedKafkaKraftBroker kafka = new EmbeddedKafkaKraftBroker(1, 1, KINDS.toArray(String[]::new));
        kafka.adminTimeout(120).afterPropertiesSet();
        try {
            var connected = application.withUserConfiguration(Listeners.class).withPropertyValues(
                    "spring.kafka.bootstrap-servers=" + kafka.getBrokersAsString(),
                    "spring.kafka.consumer.auto-offset-reset=earliest");
            connected.run(context -> {
                KafkaTemplate<String, String> producer = context.getBean(KafkaTemplate.class);
                Mailer mailer = context.getBean(Mailer.class);
                var late = context
                        .getBean("kafkaListenerContainerFactory", ConcurrentKafkaListenerContainerFactory.class)
                        .createContainer("late");
                late.getContainerProperties().setGroupId("late");
                late.setupMessageListener((MessageListener<String, String>) record -> {
                    DELIVERED.add(record.value());
                    mailer.late(record.value());
                });
                late.start();
                try {
                    List<Claim> others = KINDS.stream().map(kind -> occupy(kind, "m")).toList();
                    SEMEL.storeDown(() -> {
                        KINDS.forEach(kind -> producer.send(kind, "m").join());
                        awaitClaims(2, KINDS);
                    });
                    awaitClaims(2, KINDS);
                    others.forEach(Claim::close);
                    awaitEffects(KINDS);
                    assertThat(HANDLED).isEmpty();
                    // The consumer went on polling, so its group did not rebalance.
                    assertThat(DELIVERED).hasSizeGreaterThan(4);
                    producer.send("logging", "fails").join();
                    PATIENTLY.untilAsserted(() -> assertThat(HANDLED).containsExactly("fails"));
                } finally {
                    late.stop();
                }
            });
        } finally {
            kafka.destroy();
        }
    }

    static class Mailer {
        @Idempotent(operation = "bean", key = "#text")
        public void send(String text) {
            EFFECTS.add("bean");
        }

        @Idempotent(operation = "late", key = "#text")
        public void late(String text) {
            EFFECTS.add("late");
        }
    }

    @AutoConfigured("Kafka")
    @Import({Mailer.class, ThreadPoolTaskScheduler.class})
    static class Listeners {
        @Autowired
        private Mailer mailer;

        @Bean
        static KafkaListenerErrorHandler logs() {
            return (message, error) -> {
                HANDLED.add(message.getPayload().toString());
                return null;
            };
        }

        @Bean
        static ConcurrentKafkaListenerContainerFactory<Object, Object> batches(
                ConsumerFactory<Object, Object> consumers) {
            var factory = new ConcurrentKafkaListenerContainerFactory<>();
            factory.setConsumerFactory(consumers);
            factory.setBatchListener(true);
            factory.setBatchToRecordAdapter(new DefaultBatchToRecordAdapter<>((record, error) -> HANDLED.add("batch")));
            return factory;
        }

        @KafkaListener(id = "logging", topics = "logging", errorHandler = "logs")
        @Idempotent(operation = "logging", key = "#text")
        public void logging(String text) {
            if (text.equals("fails")) {
                throw new IllegalStateException(text);
            }
            EFFECTS.add("logging");
        }

        @KafkaListener(id = "bean", topics = "bean", errorHandler = "logs")
        public void bean(String text) {
            mailer.send(text);
        }

        @KafkaListener(id = "batch", topics = "batch", containerFactory = "batches")
        @Idempotent(operation = "batch", key = "#text")
        public void batch(String text) {
            EFFECTS.add("batch");
        }

        @RetryableTopic(attempts = "2")
        @KafkaListener(id = "retry-topic", topics = "retry-topic", errorHandler = "logs")
        @Idempotent(operation = "retry-topic", key = "#record.value()")
        public void retryTopic(ConsumerRecord<String, String> record) {
            EFFECTS.add(record.topic());
        }
    }
}
