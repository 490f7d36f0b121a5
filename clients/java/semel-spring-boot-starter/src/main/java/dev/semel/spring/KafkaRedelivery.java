package dev.semel.spring;

import dev.semel.internal.introspection.SpringInternals;
import java.util.Collections;
import java.util.Map;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.function.Predicate;
import java.util.stream.Stream;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.BeanWrapper;
import org.springframework.beans.BeanWrapperImpl;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.context.ApplicationListener;
import org.springframework.context.SmartLifecycle;
import org.springframework.kafka.config.AbstractKafkaListenerContainerFactory;
import org.springframework.kafka.config.ContainerCustomizer;
import org.springframework.kafka.config.KafkaListenerEndpointRegistry;
import org.springframework.kafka.event.ConsumerStartingEvent;
import org.springframework.kafka.listener.AbstractMessageListenerContainer;
import org.springframework.kafka.listener.AfterRollbackProcessor;
import org.springframework.kafka.listener.CommonErrorHandler;
import org.springframework.kafka.listener.DefaultAfterRollbackProcessor;
import org.springframework.kafka.listener.DefaultErrorHandler;
import org.springframework.kafka.listener.DelegatingMessageListener;
import org.springframework.kafka.listener.ExceptionClassifier;
import org.springframework.kafka.listener.MessageListenerContainer;
import org.springframework.kafka.listener.adapter.BatchMessagingMessageListenerAdapter;
import org.springframework.kafka.listener.adapter.BatchToRecordAdapter;
import org.springframework.kafka.listener.adapter.DefaultBatchToRecordAdapter;
import org.springframework.kafka.listener.adapter.MessagingMessageListenerAdapter;
import org.springframework.util.backoff.ExponentialBackOff;

/**
 * Keeps listener containers from skipping a record, which Spring does after ten immediate failures. It wraps their
 * error handlers before they start, and leaves exceptions that have nothing to do with Semel to them.
 */
final class KafkaRedelivery implements SmartLifecycle, ApplicationListener<ConsumerStartingEvent> {
    private final ListableBeanFactory beans;
    private final Set<Object> seen = Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));
    private volatile boolean running;

    KafkaRedelivery(ListableBeanFactory beans) {
        this.beans = beans;
    }

    @Override
    public int getPhase() {
        return Integer.MIN_VALUE;
    }

    @Override
    public void start() {
        for (KafkaListenerEndpointRegistry registry : beans.getBeanProvider(KafkaListenerEndpointRegistry.class)) {
            registry.getAllListenerContainers().forEach(this::protect);
        }
        // Only now, because Spring replaces the error handlers of retry topics after their factory's customizer.
        for (AbstractKafkaListenerContainerFactory<?, ?, ?> factory
                : beans.getBeanProvider(AbstractKafkaListenerContainerFactory.class)) {
            protectLaterContainers(factory);
        }
        running = true;
    }

    /** Runs on the consumer's thread. Seeking back counts no delivery, and waiting would cause a rebalance. */
    @Override
    public void onApplicationEvent(ConsumerStartingEvent event) {
        Delivery.set(seen.contains(event.getContainer(Object.class)) ? Delivery.NO_WAITING : null);
    }

    @Override
    public void stop() {
        running = false;
    }

    @Override
    public boolean isRunning() {
        return running;
    }

    @SuppressWarnings("unchecked")
    private <C extends AbstractMessageListenerContainer<K, V>, K, V> void protectLaterContainers(
            AbstractKafkaListenerContainerFactory<C, K, V> factory) {
        Object own = SpringInternals.get(factory, "containerCustomizer");
        if (seen.add(factory)) {
            factory.setContainerCustomizer(container -> {
                if (own != null) {
                    ((ContainerCustomizer<K, V, C>) own).configure(container);
                }
                protect(container);
            });
        }
    }

    private void protect(MessageListenerContainer any) {
        if (!seen.add(any)) {
            return;
        }
        if (!(any instanceof AbstractMessageListenerContainer<?, ?> container)) {
            ShareGroups.protect(any);
            return;
        }
        wrap(container);
        Object listener = container.getContainerProperties().getMessageListener();
        while (listener instanceof DelegatingMessageListener<?> delegating) {
            listener = delegating.getDelegate();
        }
        if (listener instanceof MessagingMessageListenerAdapter) {
            Redelivery.bypassErrorHandler(listener, "errorHandler");
        }
        if (listener instanceof BatchMessagingMessageListenerAdapter
                && SpringInternals.get(listener, "batchToRecordAdapter") instanceof BatchToRecordAdapter<?, ?> each
                && (each instanceof DefaultBatchToRecordAdapter || SpringInternals.has(each, "recoverer"))) {
            Redelivery.bypassErrorHandler(each, "recoverer");
        }
    }

    @SuppressWarnings("unchecked")
    private static <K, V> void wrap(AbstractMessageListenerContainer<K, V> container) {
        ExponentialBackOff endless = new ExponentialBackOff(Delivery.MIN_BACKOFF_MILLIS, 2);
        endless.setMaxInterval(Delivery.MAX_BACKOFF_MILLIS);
        CommonErrorHandler own = container.getCommonErrorHandler();
        BeanWrapper properties = new BeanWrapperImpl(container.getContainerProperties());
        boolean isTransactional = Stream.of("kafkaAwareTransactionManager", "transactionManager")
                .anyMatch(name -> properties.isReadableProperty(name) && properties.getPropertyValue(name) != null);
        if (isTransactional) {
            // Spring offers no way to tell its default from the application's own.
            Object usual = container.getAfterRollbackProcessor();
            container.setAfterRollbackProcessor(route(AfterRollbackProcessor.class, usual,
                    new DefaultAfterRollbackProcessor<>(endless), Redelivery::isUnfinished));
        }
        if (own != null || !isTransactional) {
            container.setCommonErrorHandler(route(CommonErrorHandler.class,
                    own == null ? new DefaultErrorHandler() : own, new DefaultErrorHandler(endless),
                    own == null ? Redelivery::isUnfinished : Redelivery::isTransient));
        }
    }

    /** Sends each call about a matching exception to {@code waiting}, and all others to {@code usual}. */
    private static <T> T route(Class<T> type, Object usual, ExceptionClassifier waiting, Predicate<Throwable> waits) {
        waiting.setClassifications(Map.of(), true);
        return type.cast(Redelivery.divert(usual, waits, (call, error) -> {
            Redelivery.log(error);
            return AopUtils.invokeJoinpointUsingReflection(waiting, call.getMethod(), call.getArguments());
        }));
    }
}
