package dev.semel.spring;

import dev.semel.internal.introspection.SpringInternals;
import java.util.stream.Stream;
import org.aopalliance.aop.Advice;
import org.aopalliance.intercept.MethodInterceptor;
import org.springframework.amqp.rabbit.annotation.RabbitListenerConfigurer;
import org.springframework.amqp.rabbit.config.AbstractRabbitListenerContainerFactory;
import org.springframework.amqp.rabbit.config.ContainerCustomizer;
import org.springframework.amqp.rabbit.listener.AbstractMessageListenerContainer;
import org.springframework.amqp.rabbit.listener.RabbitListenerEndpointRegistrar;
import org.springframework.amqp.rabbit.listener.adapter.MessagingMessageListenerAdapter;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.aop.support.AopUtils;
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

    /** The customizer's method has another signature in Spring AMQP 4, so a lambda would not link there. */
    private void customize(AbstractRabbitListenerContainerFactory<?> factory) {
        Object own = SpringInternals.get(factory, "containerCustomizer");
        ProxyFactory customizer = new ProxyFactory(ContainerCustomizer.class, (MethodInterceptor) call -> {
            if (call.getMethod().getDeclaringClass() == Object.class) {
                return call.getMethod().invoke(this, call.getArguments());
            }
            if (own != null) {
                AopUtils.invokeJoinpointUsingReflection(own, call.getMethod(), call.getArguments());
            }
            protect((AbstractMessageListenerContainer) call.getArguments()[0]);
            return null;
        });
        SpringInternals.set(factory, "containerCustomizer", customizer.getProxy());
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
