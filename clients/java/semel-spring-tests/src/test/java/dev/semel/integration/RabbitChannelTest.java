package dev.semel.integration;

import static org.assertj.core.api.Assertions.assertThat;

import com.rabbitmq.client.Channel;
import dev.semel.junit.SemelExtension;
import dev.semel.spring.Idempotent;
import java.lang.reflect.Proxy;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Assertions;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.springframework.amqp.rabbit.annotation.RabbitHandler;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;

/** Listeners with a {@code Channel} parameter. Their containers are created, but never connect. */
class RabbitChannelTest {
    @RegisterExtension
    static SemelExtension semel = new SemelExtension();
    private static final AtomicInteger EFFECTS = new AtomicInteger();

    private final ApplicationContextRunner application = new ApplicationContextRunner()
            .withPropertyValues("spring.rabbitmq.listener.simple.auto-startup=false")
            .withUserConfiguration(App.class);

    @Test
    void runsOnceIfTheContainerAcknowledges() {
        Channel channel = (Channel) Proxy.newProxyInstance(getClass().getClassLoader(), new Class<?>[] {Channel.class},
                (proxy, method, arguments) -> Assertions.fail("the channel is no part of the payload"));
        application.withBean(OnMethod.class).withBean(OnClass.class).run(context -> {
            context.getBean(OnMethod.class).receive("k", channel);
            context.getBean(OnMethod.class).receive("k", channel);
            assertThat(EFFECTS).hasValue(1);
        });
    }

    @Test
    void manualAcknowledgmentStopsStartup() {
        for (Class<?> listener : List.of(OnMethod.class, OnClass.class)) {
            application.withBean(listener).withPropertyValues("spring.rabbitmq.listener.simple.acknowledge-mode=manual")
                    .run(context -> assertThat(context).getFailure().hasStackTraceContaining("use the AUTO"));
        }
    }

    @AutoConfigured("Rabbit")
    static class App {
    }

    static class OnMethod {
        @RabbitListener(queues = "orders")
        @Idempotent(operation = "order", key = "#id")
        public void receive(String id, Channel channel) {
            EFFECTS.incrementAndGet();
        }

        @RabbitListener(queues = "other", ackMode = "MANUAL")
        public void unprotected(String id, Channel channel) {
        }
    }

    @RabbitListener(queues = "orders")
    static class OnClass {
        @RabbitHandler
        @Idempotent(operation = "order", key = "#id", payload = "#id")
        public void receive(String id, Channel channel) {
        }
    }
}
