package dev.semel.integration;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import com.rabbitmq.client.Channel;
import dev.semel.Claim;
import dev.semel.exception.IndeterminateException;
import dev.semel.exception.NoEffectException;
import dev.semel.spring.Idempotent;
import java.io.IOException;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Consumer;
import java.util.stream.Stream;
import org.aopalliance.intercept.MethodInterceptor;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.amqp.AmqpRejectAndDontRequeueException;
import org.springframework.amqp.core.AcknowledgeMode;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.MessageBuilder;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.amqp.rabbit.config.DirectRabbitListenerContainerFactory;
import org.springframework.amqp.rabbit.config.SimpleRabbitListenerContainerFactory;
import org.springframework.amqp.rabbit.connection.ConnectionFactory;
import org.springframework.amqp.rabbit.listener.RabbitListenerEndpointRegistry;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;
import org.springframework.amqp.rabbit.listener.api.RabbitListenerErrorHandler;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import org.springframework.messaging.handler.annotation.Header;

/** Messages that have to wait, on quorum queues with a delivery limit of 20. */
class RabbitWaitingTest extends MessagesFixture {
    private static final List<String> KINDS =
            List.of("plain", "logging", "rejecting", "recovering", "direct", "transacted", "container");
    private static final Map<String, Object> DEAD_LETTERING =
            Map.of("x-dead-letter-exchange", "", "x-dead-letter-routing-key", "dead");
    private static final List<String> MANUAL = List.of("throwing", "swallowing", "nacking");
    /** The calls that the channels of the queue "failing" have got. */
    private static final List<String> HANDED_BACK = new CopyOnWriteArrayList<>();
    private static RabbitBroker rabbit;

    @BeforeAll
    static void start(@TempDir Path directory) throws IOException {
        rabbit = new RabbitBroker(directory);
        Stream.concat(KINDS.stream(), Stream.of("routed", "uncopied", "dead"))
                .forEach(name -> rabbit.declare(name, Map.of()));
        MANUAL.forEach(name -> rabbit.declare(name, Map.of()));
        rabbit.declare("dead-lettering", DEAD_LETTERING);
        rabbit.declare("poisoned", Map.of());
        rabbit.declare("failing",
                Map.of("x-delivery-limit", 2, "x-dead-letter-exchange", "", "x-dead-letter-routing-key", "poisoned"));
        rabbit.declare("full", Map.of("x-max-length", 1, "x-overflow", "reject-publish"));
        rabbit.template.execute(channel -> channel.queueBind("routed", "amq.topic", "order.*"));
    }

    @AfterAll
    static void stop() throws IOException {
        rabbit.close();
    }

    private ApplicationContextRunner with(Class<?> listeners) {
        return application.withUserConfiguration(Containers.class, listeners)
                .withPropertyValues("spring.rabbitmq.addresses=127.0.0.1:" + rabbit.port);
    }

    private static void send(String exchange, String routingKey, String text) {
        rabbit.template.send(exchange, routingKey,
                MessageBuilder.withBody(text.getBytes(UTF_8)).setContentType("text/plain").build());
    }

    @Test
    void anOutageAndAKeyInProgressCostNoDelivery() {
        with(EveryKind.class).run(context -> {
            List<Claim> others = KINDS.stream().map(kind -> occupy(kind, "m")).toList();
            SEMEL.storeDown(() -> {
                KINDS.forEach(kind -> send("", kind, "m"));
                awaitClaims(2, KINDS);
            });
            awaitClaims(2, KINDS);
            others.forEach(Claim::close);
            awaitEffects(KINDS.stream().map(kind -> kind + " redelivered=false").toList());
        });
    }

    @Test
    void stoppingHandsTheMessageBackPastEveryErrorHandler() {
        with(EveryKind.class).run(context -> {
            var registry = context.getBean(RabbitListenerEndpointRegistry.class);
            var container = context.getBean(SimpleMessageListenerContainer.class);
            SEMEL.storeDown(() -> {
                KINDS.forEach(kind -> send("", kind, "m"));
                awaitClaims(1, KINDS);
                registry.stop();
                container.stop();
                PATIENTLY.untilAsserted(() -> assertThat(KINDS).allMatch(kind -> rabbit.ready(kind) == 1));
            });
            registry.start();
            container.start();
            awaitEffects(KINDS.stream().map(kind -> kind + " redelivered=true").toList());
        });
    }

    @Test
    void theMessageOfAHeldKeyOutlastsTheDeliveryLimit() {
        with(Held.class).run(context -> {
            List<String> waiting = List.of("routed", "uncopied", "full");
            waiting.forEach(queue -> hold(queue, "held"));
            hold("dead-lettering", "held");
            send("amq.topic", "order.paid", "held");
            List.of("uncopied", "full", "dead-lettering").forEach(queue -> send("", queue, "held"));
            awaitClaims(1, List.of("full"));
            // A queue may exceed its limit a little, so it takes several to leave no room for a copy.
            for (int more = 0; more < 3; more++) {
                send("", "full", "held");
            }
            awaitClaims(24, List.of("routed"));
            send("amq.topic", "order.sent", "next");
            awaitEffects(List.of("next order.sent"));
            PATIENTLY.until(() -> rabbit.ready("dead") == 1);
            for (String queue : waiting) {
                resolveAsNoEffect(queue, "held");
            }
            awaitEffects(List.of("next order.sent", "held order.paid", "uncopied after 10", "full after 11"));
        });
    }

    @Test
    void withManualAcknowledgmentAHeldMessageIsNeitherLostNorInTheWay() {
        with(Manual.class).run(context -> {
            MANUAL.forEach(queue -> hold(queue, "held"));
            MANUAL.forEach(queue -> send("", queue, "held"));
            awaitClaims(24, MANUAL);
            MANUAL.forEach(queue -> send("", queue, "next"));
            awaitEffects(MANUAL.stream().map(queue -> queue + " next").toList());
            for (String queue : MANUAL) {
                resolveAsNoEffect(queue, "held");
            }
            awaitEffects(MANUAL.stream().flatMap(queue -> Stream.of(queue + " next", queue + " held")).toList());
            context.getBean(RabbitListenerEndpointRegistry.class).stop();
            assertThat(MANUAL).allMatch(queue -> rabbit.ready(queue) == 0);
        });
    }

    @Test
    void withManualAcknowledgmentAMessageThatKeepsFailingIsDeadLettered() {
        with(Manual.class).run(context -> {
            send("", "failing", "bad");
            PATIENTLY.until(() -> rabbit.ready("poisoned") == 1);
            // Before RabbitMQ 4.3, basicNack counts as a delivery too.
            assertThat(HANDED_BACK).containsExactly("basicReject", "basicReject", "basicReject");
        });
    }

    @AutoConfigured("Rabbit")
    static class Containers {
        @Autowired
        private ConnectionFactory connections;

        private SimpleRabbitListenerContainerFactory simple(Consumer<SimpleRabbitListenerContainerFactory> setting) {
            var factory = new SimpleRabbitListenerContainerFactory();
            factory.setConnectionFactory(connections);
            setting.accept(factory);
            return factory;
        }

        @Bean
        RabbitListenerErrorHandler logging() {
            return (message, channel, converted, error) -> null;
        }

        @Bean
        SimpleRabbitListenerContainerFactory rejecting() {
            return simple(factory -> factory.setErrorHandler(error -> {
                throw new AmqpRejectAndDontRequeueException(error);
            }));
        }

        /** As a retry interceptor whose recoverer only logs. */
        @Bean
        SimpleRabbitListenerContainerFactory recovering() {
            return simple(factory -> factory.setAdviceChain((MethodInterceptor) call -> {
                try {
                    return call.proceed();
                } catch (RuntimeException e) {
                    return null;
                }
            }));
        }

        @Bean
        SimpleRabbitListenerContainerFactory transacted() {
            return simple(factory -> factory.setChannelTransacted(true));
        }

        @Bean
        SimpleRabbitListenerContainerFactory oneByOne() {
            return simple(factory -> factory.setPrefetchCount(1));
        }

        @Bean
        SimpleRabbitListenerContainerFactory manual() {
            return simple(factory -> {
                factory.setAcknowledgeMode(AcknowledgeMode.MANUAL);
                factory.setPrefetchCount(1);
            });
        }

        @Bean
        SimpleRabbitListenerContainerFactory watched() {
            return simple(factory -> {
                factory.setAcknowledgeMode(AcknowledgeMode.MANUAL);
                factory.setConnectionFactory((ConnectionFactory) watch(connections));
            });
        }

        /** Follows a connection factory down to its channels. */
        private static Object watch(Object target) {
            ProxyFactory proxy = new ProxyFactory(target);
            proxy.addAdvice((MethodInterceptor) call -> {
                String name = call.getMethod().getName();
                if (name.matches("basicNack|basicReject")) {
                    HANDED_BACK.add(name);
                }
                return name.matches("createConnection|createChannel") ? watch(call.proceed()) : call.proceed();
            });
            return proxy.getProxy();
        }

        @Bean
        DirectRabbitListenerContainerFactory direct() {
            var factory = new DirectRabbitListenerContainerFactory();
            factory.setConnectionFactory(connections);
            return factory;
        }
    }

    static class Mailer {
        @Idempotent(operation = "container", key = "#text", payload = "#text")
        public void send(String text, boolean again) {
            EFFECTS.add("container redelivered=" + again);
        }
    }

    @Import(Mailer.class)
    static class EveryKind {
        private static final String AGAIN = "amqp_redelivered";

        @RabbitListener(queues = "plain")
        @Idempotent(operation = "plain", key = "#text", payload = "#text")
        public void plain(String text, @Header(AGAIN) boolean again) {
            EFFECTS.add("plain redelivered=" + again);
        }

        @RabbitListener(queues = "logging", errorHandler = "logging")
        @Idempotent(operation = "logging", key = "#text", payload = "#text")
        public void logging(String text, @Header(AGAIN) boolean again) {
            EFFECTS.add("logging redelivered=" + again);
        }

        @RabbitListener(queues = "rejecting", containerFactory = "rejecting")
        @Idempotent(operation = "rejecting", key = "#text", payload = "#text")
        public void rejecting(String text, @Header(AGAIN) boolean again) {
            EFFECTS.add("rejecting redelivered=" + again);
        }

        @RabbitListener(queues = "recovering", containerFactory = "recovering")
        @Idempotent(operation = "recovering", key = "#text", payload = "#text")
        public void recovering(String text, @Header(AGAIN) boolean again) {
            EFFECTS.add("recovering redelivered=" + again);
        }

        @RabbitListener(queues = "direct", containerFactory = "direct")
        @Idempotent(operation = "direct", key = "#text", payload = "#text")
        public void direct(String text, @Header(AGAIN) boolean again) {
            EFFECTS.add("direct redelivered=" + again);
        }

        @RabbitListener(queues = "transacted", containerFactory = "transacted")
        @Idempotent(operation = "transacted", key = "#text", payload = "#text")
        public void transacted(String text, @Header(AGAIN) boolean again) {
            EFFECTS.add("transacted redelivered=" + again);
        }

        @Bean
        static SimpleMessageListenerContainer container(ConnectionFactory connections, Mailer mailer) {
            var container = new SimpleMessageListenerContainer(connections);
            container.setQueueNames("container");
            container.setDefaultRequeueRejected(false);
            container.setMessageListener(message ->
                    mailer.send(new String(message.getBody(), UTF_8), message.getMessageProperties().getRedelivered()));
            return container;
        }
    }

    static class Effects {
        @Idempotent(operation = "throwing", key = "#text")
        public void throwing(String text) {
            EFFECTS.add("throwing " + text);
        }

        @Idempotent(operation = "failing", key = "#text")
        public void failing(String text) {
            throw new NoEffectException("the message is bad");
        }

        @Idempotent(operation = "swallowing", key = "#text")
        public void swallowing(String text) {
            EFFECTS.add("swallowing " + text);
        }

        @Idempotent(operation = "nacking", key = "#text")
        public void nacking(String text) {
            EFFECTS.add("nacking " + text);
        }
    }

    @Import(Effects.class)
    static class Manual {
        private static final String TAG = "amqp_deliveryTag";

        @Autowired
        private Effects effects;

        @RabbitListener(queues = "throwing", containerFactory = "manual")
        public void throwing(String text, Channel channel, @Header(TAG) long tag) throws IOException {
            effects.throwing(text);
            channel.basicAck(tag, false);
        }

        @RabbitListener(queues = "failing", containerFactory = "watched")
        public void failing(String text) {
            effects.failing(text);
        }

        @RabbitListener(queues = "swallowing", containerFactory = "manual")
        public void swallowing(String text, Channel channel, @Header(TAG) long tag) throws IOException {
            try {
                effects.swallowing(text);
            } catch (IndeterminateException e) {
                return;
            }
            channel.basicAck(tag, false);
        }

        @RabbitListener(queues = "nacking", containerFactory = "manual")
        public void nacking(String text, Channel channel, @Header(TAG) long tag) throws IOException {
            try {
                effects.nacking(text);
            } catch (IndeterminateException e) {
                channel.basicNack(tag, false, true);
                throw e;
            }
            channel.basicAck(tag, false);
        }
    }

    static class Held {
        private static final String DELIVERIES = "x-delivery-count";

        @RabbitListener(queues = "routed")
        @Idempotent(operation = "routed", key = "#text", payload = "#text")
        public void routed(String text, Message message) {
            EFFECTS.add(text + " " + message.getMessageProperties().getReceivedRoutingKey());
        }

        @RabbitListener(queues = "uncopied", containerFactory = "transacted")
        @Idempotent(operation = "uncopied", key = "#text", payload = "#text")
        public void uncopied(String text, @Header(name = DELIVERIES, defaultValue = "0") long deliveries) {
            EFFECTS.add("uncopied after " + deliveries);
        }

        @RabbitListener(queues = "full", containerFactory = "oneByOne")
        @Idempotent(operation = "full", key = "#text", payload = "#text")
        public void full(String text, @Header(name = DELIVERIES, defaultValue = "0") long deliveries) {
            EFFECTS.add("full after " + deliveries);
        }

        @RabbitListener(queues = "dead-lettering")
        @Idempotent(operation = "dead-lettering", key = "#text")
        public void deadLettering(String text) {
            EFFECTS.add("a held key ran");
        }

        @Bean
        static Queue declared() {
            return new Queue("dead-lettering", true, false, false, RabbitBroker.quorum(DEAD_LETTERING));
        }
    }
}
