package dev.semel;

import java.util.List;

/**
 * What a call's grant tells {@link Protocol}: its {@code order}, {@code takes_reads} and {@code nested}.
 *
 * @param hasResult only optional steps are left
 * @param settles the steps share an event loop. Only the shared traces have one.
 * @param patience how many milliseconds a step's claim may wait
 */
record Terms(List<String> order, boolean isFirst, boolean hasResult, boolean settles, double patience) {
    boolean isRecorded(StepState step) {
        return order.contains(step.id);
    }

    /** Whether the call got its result without this read. The store would refuse its claim. */
    boolean hasLostRace(StepState step) {
        return hasResult && step.isRead && !isRecorded(step);
    }
}
