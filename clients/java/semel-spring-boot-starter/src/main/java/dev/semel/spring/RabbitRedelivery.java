package dev.semel.spring;

import dev.semel.internal.introspection.SpringInternals;
import java.util.stream.Stream;
import org.aopalliance.aop.Advice;
import org.springframework.amqp.rabbit.annotation.RabbitListenerConfigurer;
import org.springframework.amqp.rabbit.config.AbstractRabbitListenerContainerFactory;
import org.springframework.amqp.rabbit.config.ContainerCustomizer;
import org.springframework.amqp.rabbit.listener.AbstractMessageListenerContainer;
import org.springframework.amqp.rabbit.listener.RabbitListenerEndpointRegistrar;
import org.springframework.amqp.rabbit.listener.adapter.MessagingMessageListenerAdapter;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.util.ErrorHandler;

/** Gives each listener container a {@link RabbitAdvice}, and keeps a waiting message from its error handlers. */
final class RabbitRedelivery implements BeanPostProcessor, RabbitListenerConfigurer {
    private final ListableBeanFactory beans;

    RabbitRedelivery(ListableBeanFactory beans) {
        this.beans = beans;
    }

    @Override
    public Object postProcessBeforeInitialization(Object bean, String name) {
        if (bean instanceof AbstractRabbitListenerContainerFactory<?> factory) {
            customize(factory);
        } else if (bean instanceof AbstractMessageListenerContainer container) {
            protect(container);
        }
        return bean;
    }

    /** The application may have replaced a factory's customizer by now. */
    @Override
    public void configureRabbitListeners(RabbitListenerEndpointRegistrar registrar) {
        for (AbstractRabbitListenerContainerFactory<?> factory
                : beans.getBeanProvider(AbstractRabbitListenerContainerFactory.class)) {
            customize(factory);
        }
    }

    @SuppressWarnings("unchecked")
    private <C extends AbstractMessageListenerContainer> void customize(
            AbstractRabbitListenerContainerFactory<C> factory) {
        var own = (ContainerCustomizer<C>) SpringInternals.get(factory, "containerCustomizer");
        factory.setContainerCustomizer(container -> {
            if (own != null) {
                own.configure(container);
            }
            protect(container);
        });
    }

    private void protect(AbstractMessageListenerContainer container) {
        Advice[] own = (Advice[]) SpringInternals.get(container, "adviceChain");
        if (Stream.of(own).noneMatch(RabbitAdvice.class::isInstance)) {
            container.setAdviceChain(new RabbitAdvice(container, beans).around(own));
        }
        ErrorHandler handler = container.getErrorHandler();
        if (handler != null) {
            container.setErrorHandler(Redelivery.divert(handler, Redelivery::isTransient, (call, error) -> {
                Redelivery.log(error);
                return null;
            }));
        }
        if (container.getMessageListener() instanceof MessagingMessageListenerAdapter adapter) {
            Redelivery.bypassErrorHandler(adapter, "errorHandler");
        }
    }
}
