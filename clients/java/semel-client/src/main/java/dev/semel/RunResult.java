package dev.semel;

/**
 * The value of an operation, and whether it was replayed from an earlier run without calling the handler.
 *
 * <p>A result may hold Jackson 3 or Gson trees and Stripe's objects, and may have only an all-arguments constructor. A
 * class that Jackson cannot construct is rejected before the handler runs. A result that is too large, or that reads
 * back differently, such as a record declared as {@code Object}, is returned and completes the key, but retries get
 * {@code NotStoredException}.
 */
public record RunResult<T>(T value, boolean replayed) {
}
