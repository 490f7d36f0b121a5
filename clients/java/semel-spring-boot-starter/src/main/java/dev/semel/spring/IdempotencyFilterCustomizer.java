package dev.semel.spring;

import dev.semel.servlet.IdempotencyFilter;

/**
 * A bean that adjusts how all {@link Idempotent} handlers are protected, for example to set a principal.
 *
 * <p>It can set functions for the principal, the tenant and the operation, and any other option except {@code methods}
 * and {@code keyRequired}.
 */
@FunctionalInterface
public interface IdempotencyFilterCustomizer {
    void customize(IdempotencyFilter.Builder builder);
}
