package dev.semel.spring;

import dev.semel.MiddlewareSupport;
import dev.semel.SemelClient;
import dev.semel.SemelEvent;
import dev.semel.SemelOpenTelemetry;
import dev.semel.exception.SemelException;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.Tags;
import io.opentelemetry.api.OpenTelemetry;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnExpression;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.health.contributor.Health;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;

/** Metrics, traces and the health indicator, each if its library is present. */
@Configuration(proxyBeanMethods = false)
class ObservabilityConfiguration {
    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(MeterRegistry.class)
    static class Micrometer {
        @Bean
        SemelClientCustomizer semelMetrics(ObjectProvider<MeterRegistry> registries) {
            return builder -> registries.ifUnique(registry -> builder.onEvent(event -> measure(registry, event)));
        }

        @Bean
        SmartInitializingSingleton semelQueueGauge(
                ObjectProvider<MeterRegistry> registries, ObjectProvider<SemelClient> clients) {
            return () -> registries.ifUnique(registry -> clients.ifUnique(
                    client -> registry.gauge("semel.reports.queued", client, MiddlewareSupport::queuedReports)));
        }

        private static void measure(MeterRegistry registry, SemelEvent event) {
            Tags run = Tags.of("semel.operation", event.operation(), "semel.result", event.result());
            Tags call = run.and("semel.call", event.name());
            switch (event.kind()) {
                case "run" -> registry.timer("semel.run.duration", run).record(event.duration());
                case "call" -> registry.timer("semel.call.duration", call).record(event.duration());
                default -> registry.counter("semel.reports", call).increment();
            }
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(OpenTelemetry.class)
    static class Tracing {
        @Bean
        SemelClientCustomizer semelTracing(ObjectProvider<OpenTelemetry> telemetry) {
            return builder -> telemetry.ifUnique(found -> SemelOpenTelemetry.instrument(builder, found));
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(HealthIndicator.class)
    @ConditionalOnExpression("${management.health.semel.enabled:${management.health.defaults.enabled:true}}")
    static class Actuator {
        @Bean
        @ConditionalOnMissingBean(name = "semelHealthIndicator")
        HealthIndicator semelHealthIndicator(ObjectProvider<SemelClient> client) {
            return () -> health(client.getIfUnique(client.iterator()::next));
        }

        /** Down if a new key could not run now. */
        private static Health health(SemelClient client) {
            Health.Builder health = Health.up().withDetail("queuedReports", MiddlewareSupport.queuedReports(client));
            try {
                MiddlewareSupport.checkHealth(client);
                return health.build();
            } catch (SemelException e) {
                return health.down().withDetail("error", e.code()).build();
            }
        }
    }
}
