package dev.semel.spring;

import dev.semel.DurableFunctions;
import dev.semel.JdbcReceipts;
import dev.semel.MiddlewareSupport;
import dev.semel.SemelClient;
import dev.semel.SemelClientBuilder;
import dev.semel.servlet.IdempotencyFilter;
import jakarta.servlet.DispatcherType;
import jakarta.servlet.Filter;
import jakarta.servlet.ServletContext;
import javax.sql.DataSource;
import org.aopalliance.aop.Advice;
import org.springframework.amqp.rabbit.config.BaseRabbitListenerContainerFactory;
import org.springframework.amqp.rabbit.listener.RabbitListenerEndpointRegistry;
import org.springframework.aop.Advisor;
import org.springframework.aop.Pointcut;
import org.springframework.aop.config.AopConfigUtils;
import org.springframework.aop.support.DefaultPointcutAdvisor;
import org.springframework.beans.factory.InitializingBean;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.beans.factory.config.BeanFactoryPostProcessor;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.support.BeanDefinitionRegistry;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnSingleCandidate;
import org.springframework.boot.autoconfigure.condition.ConditionalOnWebApplication;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.web.servlet.FilterRegistrationBean;
import org.springframework.context.ApplicationContext;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import org.springframework.context.annotation.ImportBeanDefinitionRegistrar;
import org.springframework.context.annotation.Lazy;
import org.springframework.context.annotation.Role;
import org.springframework.context.event.ContextClosedEvent;
import org.springframework.core.Ordered;
import org.springframework.core.env.Environment;
import org.springframework.core.type.AnnotationMetadata;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.kafka.config.KafkaListenerEndpointRegistry;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.web.servlet.DispatcherServlet;
import org.springframework.web.servlet.HandlerAdapter;
import org.springframework.web.servlet.handler.MappedInterceptor;
import org.springframework.web.servlet.mvc.method.annotation.RequestMappingHandlerMapping;

/** Provides a {@link SemelClient} and enables {@link Idempotent}. */
@AutoConfiguration(afterName = "org.springframework.boot.jdbc.autoconfigure.DataSourceAutoConfiguration")
@EnableConfigurationProperties(SemelProperties.class)
@Import({SemelAutoConfiguration.ProxyRegistrar.class, ObservabilityConfiguration.class})
public class SemelAutoConfiguration {
    /** After Spring Security, so that only the bodies of authenticated requests are buffered. */
    private static final int FILTER_ORDER = Ordered.LOWEST_PRECEDENCE - 100;
    /**
     * Inside method security and retries, so that each try is an authorized claim, and outside transactions. Spring
     * Retry has the same order, and comes first because it is registered before any auto-configuration.
     */
    private static final int ADVICE_ORDER = Ordered.LOWEST_PRECEDENCE - 1;

    @Bean
    @ConditionalOnMissingBean
    SemelClient semelClient(SemelProperties properties, ObjectProvider<SemelClientCustomizer> customizers) {
        SemelClientBuilder builder = properties.toBuilder();
        customizers.orderedStream().forEach(customizer -> customizer.customize(builder));
        return builder.build();
    }

    @Bean
    @Lazy
    @ConditionalOnMissingBean
    DurableFunctions semelFunctions(SemelClient client) {
        return DurableFunctions.of(client);
    }

    @Bean
    @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
    static Advisor semelAdvisor(ObjectProvider<SemelClient> client, ObjectProvider<JdbcReceipts> receipts,
            ConfigurableApplicationContext context) {
        KeyedMethodInterceptor interceptor = new KeyedMethodInterceptor(client::getObject, receipts::getObject);
        context.addApplicationListener(event -> {
            if (event instanceof ContextClosedEvent closed && closed.getApplicationContext() == context) {
                interceptor.onShutdown();
                // The worker's calls need the application's beans, which may be destroyed before the client.
                for (String name : context.getBeanNamesForType(SemelClient.class, false, false)) {
                    if (context.getBeanFactory().getSingleton(name) instanceof SemelClient created) {
                        MiddlewareSupport.stopWorker(created);
                    }
                }
            }
        });
        return advisor(interceptor);
    }

    private static <T extends Pointcut & Advice> Advisor advisor(T interceptor) {
        DefaultPointcutAdvisor advisor = new DefaultPointcutAdvisor(interceptor, interceptor);
        advisor.setOrder(ADVICE_ORDER);
        return advisor;
    }

    @Bean
    static IdempotentValidator semelValidator(ApplicationContext context) {
        // This bean is WebFlux's dispatcher, whose handlers a servlet filter cannot protect.
        return new IdempotentValidator(context.containsBean("webHandler"),
                () -> Libraries.JDBC && context.getBeanNamesForType(JdbcReceipts.class).length > 0);
    }

    /** Enables proxies even with spring.aop.auto=false, where annotated methods would run unprotected. */
    static class ProxyRegistrar implements ImportBeanDefinitionRegistrar {
        @Override
        public void registerBeanDefinitions(AnnotationMetadata metadata, BeanDefinitionRegistry registry) {
            AopConfigUtils.registerAutoProxyCreatorIfNecessary(registry);
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(ConnectionHolder.class)
    static class Jdbc {
        /** Also reaches a client that the application declares itself. */
        @Bean
        static BeanPostProcessor semelTransactions(
                ObjectProvider<PlatformTransactionManager> managers, ApplicationContext context) {
            return new BeanPostProcessor() {
                @Override
                public Object postProcessBeforeInitialization(Object bean, String name) {
                    if (bean instanceof SemelClient client) {
                        MiddlewareSupport.useTransactionManagers(client, () -> managers.stream().toList());
                        if (!context.containsBean(JoiningDataSources.NAME)) {
                            MiddlewareSupport.noteUnjoinedDataSources(client);
                        }
                    }
                    return bean;
                }
            };
        }

        @Bean
        @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
        static Advisor semelIsolation() {
            return advisor(new DeclaredIsolation());
        }

        @Bean
        static BeanFactoryPostProcessor semelStepTransactions() {
            return JoiningDataSources::registerIfNeeded;
        }

        @Bean
        @Lazy
        @ConditionalOnMissingBean
        @ConditionalOnSingleCandidate(DataSource.class)
        JdbcReceipts semelReceipts(SemelClient client, DataSource dataSource, SemelProperties properties) {
            return JdbcReceipts.builder(client, dataSource).table(properties.receipts().table()).build();
        }

        @Bean
        InitializingBean semelReceiptsTable(ObjectProvider<JdbcReceipts> receipts, SemelProperties properties) {
            return () -> {
                if (properties.receipts().createTable()) {
                    receipts.getObject().createTable();
                }
            };
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(KafkaListenerEndpointRegistry.class)
    static class Kafka {
        @Bean
        KafkaRedelivery semelKafkaRedelivery(ApplicationContext context) {
            return new KafkaRedelivery(context);
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(BaseRabbitListenerContainerFactory.class)
    static class Rabbit {
        @Bean
        static RabbitRedelivery semelRabbitRedelivery(ApplicationContext context) {
            return new RabbitRedelivery(context);
        }

        @Bean
        RabbitAcknowledgmentCheck semelRabbitCheck(ObjectProvider<RabbitListenerEndpointRegistry> registries) {
            return new RabbitAcknowledgmentCheck(registries);
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(DispatcherServlet.class)
    @ConditionalOnWebApplication(type = ConditionalOnWebApplication.Type.SERVLET)
    @EnableConfigurationProperties(HttpProperties.class)
    static class WebMvc {
        private final HandlerFilter filter;

        WebMvc(ObjectProvider<SemelClient> client, ObjectProvider<IdempotencyFilterCustomizer> customizers,
                ObjectProvider<RequestMappingHandlerMapping> mappings, HttpProperties properties) {
            filter = new HandlerFilter(() -> {
                IdempotencyFilter.Builder builder = IdempotencyFilter.builder(client.getObject());
                properties.applyTo(builder);
                customizers.orderedStream().forEach(customizer -> customizer.customize(builder));
                return builder;
            }, () -> mappings.orderedStream().toList());
        }

        /** Also reaches a client that the application declares itself. */
        @Bean
        static BeanPostProcessor semelUserIds() {
            return new BeanPostProcessor() {
                @Override
                public Object postProcessBeforeInitialization(Object bean, String name) {
                    if (bean instanceof SemelClient client) {
                        MiddlewareSupport.useUserIds(client, Callers::idOf);
                    }
                    return bean;
                }
            };
        }

        @Bean
        FilterRegistrationBean<Filter> semelFilter() {
            FilterRegistrationBean<Filter> registration = new FilterRegistrationBean<>(filter);
            registration.setDispatcherTypes(DispatcherType.REQUEST, DispatcherType.ASYNC);
            registration.setOrder(FILTER_ORDER);
            return registration;
        }

        @Bean
        SmartInitializingSingleton semelFilterInitializer(ObjectProvider<DispatcherServlet> dispatchers) {
            return () -> {
                // A dispatcher that overlooked the claiming adapter would run handlers unprotected.
                dispatchers.forEach(dispatcher -> dispatcher.setDetectAllHandlerAdapters(true));
                filter.createFilters();
            };
        }

        @Bean
        SmartInitializingSingleton semelRouteNames(ObjectProvider<SemelClient> clients, Environment environment,
                ObjectProvider<RequestMappingHandlerMapping> mappings, ObjectProvider<ServletContext> container) {
            return () -> {
                String prefix = container.stream().findFirst().map(ServletContext::getContextPath).orElse("")
                        + environment.getProperty("spring.mvc.servlet.path", "").replaceFirst("/$", "");
                RouteNames names = new RouteNames(mappings.orderedStream().toList(), prefix);
                clients.forEach(client -> MiddlewareSupport.useOperationCheck(client, names));
            };
        }

        @Bean
        ClaimingHandlerAdapter semelHandlerAdapter(
                ObjectProvider<HandlerAdapter> adapters, ObjectProvider<JdbcReceipts> receipts) {
            return new ClaimingHandlerAdapter(() -> adapters.orderedStream().toList(), receipts::getObject);
        }

        @Bean
        @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
        static Advisor semelHandlerRetries() {
            return advisor(new HandlerRetries());
        }

        @Bean
        DurableErrors semelDurableErrors(ApplicationContext context) {
            return new DurableErrors(context);
        }

        @Bean
        MappedInterceptor semelHandlerGuard() {
            return new MappedInterceptor(null, filter);
        }
    }
}
