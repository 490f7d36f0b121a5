package dev.semel.integration;

import static org.assertj.core.api.Assertions.assertThat;

import dev.semel.spring.Idempotent;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.config.KafkaListenerEndpointRegistry;
import org.springframework.kafka.config.ShareKafkaListenerContainerFactory;
import org.springframework.kafka.core.DefaultShareConsumerFactory;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.listener.ContainerProperties.ShareAckMode;
import org.springframework.kafka.test.EmbeddedKafkaKraftBroker;

/** A share group with the broker's default limits: five deliveries, each locked for 30 s. */
class ShareGroupsTest extends MessagesFixture {
    private static final EmbeddedKafkaKraftBroker KAFKA = new EmbeddedKafkaKraftBroker(1, 1, "orders");
    private static final List<String> SHARE = List.of("share");

    @BeforeAll
    static void start() {
        KAFKA.brokerProperty("share.coordinator.state.topic.replication.factor", "1")
                .brokerProperties(Map.of("share.coordinator.state.topic.min.isr", "1"))
                .adminTimeout(120).afterPropertiesSet();
        var group = new ConfigResource(ConfigResource.Type.GROUP, "share");
        var earliest = new ConfigEntry("share.auto.offset.reset", "earliest");
        KAFKA.doWithAdmin(admin -> admin
                .incrementalAlterConfigs(Map.of(group, List.of(new AlterConfigOp(earliest, AlterConfigOp.OpType.SET))))
                .all().toCompletionStage().toCompletableFuture().join());
    }

    @AfterAll
    static void stop() {
        KAFKA.destroy();
    }

    private ApplicationContextRunner with(ShareAckMode mode) {
        var factory = new ShareKafkaListenerContainerFactory<>(new DefaultShareConsumerFactory<>(
                Map.of("bootstrap.servers", KAFKA.getBrokersAsString()),
                StringDeserializer::new, StringDeserializer::new, true));
        factory.getContainerProperties().setShareAckMode(mode);
        return application.withUserConfiguration(Listener.class)
                .withBean("shares", ShareKafkaListenerContainerFactory.class, () -> factory)
                .withPropertyValues("spring.kafka.bootstrap-servers=" + KAFKA.getBrokersAsString());
    }

    @Test
    @SuppressWarnings("unchecked")
    void aRecordOutlastsItsLockAStopAndAHeldKey() {
        with(ShareAckMode.EXPLICIT).run(context -> {
            KafkaTemplate<String, String> producer = context.getBean(KafkaTemplate.class);
            var registry = context.getBean(KafkaListenerEndpointRegistry.class);
            var container = registry.getListenerContainer("share");
            SEMEL.storeDown(() -> {
                producer.send("orders", "outage").join();
                awaitClaims(1, SHARE);
                Thread.sleep(Duration.ofSeconds(35).toMillis());
                container.stop();
            });
            container.start();
            awaitEffects(List.of("outage, delivery 2"));

            hold("share", "held");
            producer.send("orders", "held").join();
            awaitClaims(6, SHARE);
            resolveAsNoEffect("share", "held");
            awaitEffects(List.of("outage, delivery 2", "held, delivery 1"));
        });
    }

    @ParameterizedTest
    @EnumSource(names = {"IMPLICIT", "MANUAL"})
    void otherAcknowledgmentModesStopStartup(ShareAckMode mode) {
        with(mode).run(context -> assertThat(context).getFailure().hasStackTraceContaining("ShareAckMode.EXPLICIT"));
    }

    @AutoConfigured("Kafka")
    static class Listener {
        @KafkaListener(id = "share", topics = "orders", containerFactory = "shares")
        @Idempotent(operation = "share", key = "#record.value()")
        public void receive(ConsumerRecord<String, String> record) {
            EFFECTS.add(record.value() + ", delivery " + record.deliveryCount().orElseThrow());
        }
    }
}
