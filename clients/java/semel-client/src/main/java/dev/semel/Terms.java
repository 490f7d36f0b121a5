package dev.semel;

import java.util.List;
import java.util.Set;

/**
 * What a grant tells {@link Protocol}.
 *
 * @param links the inner calls of earlier attempts
 * @param earlier the steps that earlier attempts have begun
 * @param mayLackSteps a restore may have lost some of those
 * @param isFirst the grant has {@code takes_reads}
 * @param hasResult the attempt does not own the key: only optional steps are left, or a proxy reports for it
 * @param settles the steps share an event loop. Only the shared traces have one.
 * @param patience how many milliseconds a step's claim may wait
 */
record Terms(List<String> order, Set<String> links, Set<String> earlier, boolean mayLackSteps, boolean isFirst,
        boolean hasResult, boolean settles, double patience) {
    /** A call has no more steps than this, apart from its inner calls. */
    static final int MAX_STEPS = 256;

    static Terms withoutSteps(boolean hasResult) {
        return new Terms(List.of(), Set.of(), Set.of(), false, false, hasResult, false, 0);
    }

    boolean isRecorded(StepState step) {
        return order.contains(step.id);
    }

    /** Whether the call got its result without this read. The store would refuse its claim. */
    boolean hasLostRace(StepState step) {
        return hasResult && step.isRead && !isRecorded(step);
    }
}
