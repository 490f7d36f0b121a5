package dev.semel.integration;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.semel.exception.UnavailableException;
import dev.semel.spring.Idempotent;
import java.util.List;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.activemq.broker.BrokerService;
import org.junit.jupiter.api.Test;
import org.springframework.context.annotation.Bean;
import org.springframework.jms.annotation.EnableJms;
import org.springframework.jms.annotation.JmsListener;
import org.springframework.jms.config.DefaultJmsListenerContainerFactory;
import org.springframework.jms.core.JmsTemplate;
import org.springframework.messaging.handler.annotation.Header;

/** JMS stands for the containers that the starter does not configure. */
class OtherListenersTest extends MessagesFixture {
    private static final ActiveMQConnectionFactory CONNECTIONS =
            new ActiveMQConnectionFactory("vm://localhost?create=false");

    @Test
    void aMessageWaitsInItsConsumerUntilShutdown() throws Exception {
        BrokerService broker = new BrokerService();
        broker.setPersistent(false);
        broker.setUseJmx(false);
        broker.start();
        try {
            application.withUserConfiguration(Listener.class).run(context -> {
                SEMEL.storeDown(() -> {
                    assertThrows(UnavailableException.class, () -> context.getBean(Listener.class).receive("k", false));
                    new JmsTemplate(CONNECTIONS).convertAndSend("orders", "first");
                    awaitClaims(3, List.of("jms"));
                });
                awaitEffects(List.of("first"));
                SEMEL.storeDown(() -> {
                    new JmsTemplate(CONNECTIONS).convertAndSend("orders", "second");
                    awaitClaims(1, List.of("jms"));
                    context.close();
                });
            });
            assertThat(EFFECTS).hasSize(1);
            application.withUserConfiguration(Listener.class)
                    .run(context -> awaitEffects(List.of("first", "second again")));
        } finally {
            broker.stop();
        }
    }

    @EnableJms
    @AutoConfigured("")
    static class Listener {
        @Bean
        static DefaultJmsListenerContainerFactory jmsListenerContainerFactory() {
            var factory = new DefaultJmsListenerContainerFactory();
            factory.setConnectionFactory(CONNECTIONS);
            factory.setSessionTransacted(true);
            return factory;
        }

        @JmsListener(destination = "orders")
        @Idempotent(operation = "jms", key = "#text", payload = "#text")
        public void receive(String text, @Header("jms_redelivered") boolean again) {
            EFFECTS.add(again ? text + " again" : text);
        }
    }
}
