package dev.semel.spring;

import dev.semel.SemelClientBuilder;

/**
 * A bean that adjusts the auto-configured client.
 *
 * <p>If you declare the client bean yourself, apply these beans to get metrics and traces. The gauge
 * {@code semel.reports.queued} counts unrecorded reports. The health indicator is down while the store does not answer
 * or that queue is full, and {@code management.health.semel.enabled=false} removes it.
 */
@FunctionalInterface
public interface SemelClientCustomizer {
    void customize(SemelClientBuilder builder);
}
