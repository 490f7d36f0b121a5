package dev.semel;

import java.util.List;
import java.util.Set;

/**
 * What a grant tells {@link Protocol}.
 *
 * @param links the inner calls of earlier attempts
 * @param earlier the steps that earlier attempts have begun
 * @param mayLackSteps a restore may have lost some of those
 * @param results the finished steps whose outcomes came with the grant
 * @param openReads the reads of earlier attempts that may run without a claim
 * @param takesReads the store takes the results of reads that it has not granted
 * @param takesReached it takes {@code reached}, and results in the call's suspend
 * @param hasResult the attempt does not own the key: only optional steps are left, or a proxy reports for it
 * @param settles the steps share an event loop. Only the shared traces have one.
 * @param patience how many milliseconds a step's claim may wait
 */
record Terms(List<String> order, Set<String> links, Set<String> earlier, boolean mayLackSteps, Set<String> results,
        Set<String> openReads, boolean takesReads, boolean takesReached, boolean hasResult, boolean settles,
        double patience) {
    /** A call has no more steps than this, apart from its inner calls. */
    static final int MAX_STEPS = 256;

    Terms {
        // A step may do without its claim only if the store can be told that it was reached.
        results = takesReached ? results : Set.of();
        openReads = takesReached ? openReads : Set.of();
    }

    static Terms withoutSteps(boolean hasResult) {
        return new Terms(List.of(), Set.of(), Set.of(), false, Set.of(), Set.of(), false, false, hasResult, false, 0);
    }

    boolean isRecorded(StepState step) {
        return order.contains(step.id);
    }

    boolean isNew(StepState step) {
        return !earlier.contains(step.id) && !isRecorded(step);
    }

    /** Whether a step's result may travel with the next write. */
    boolean carriesResults() {
        return (takesReads || takesReached) && !hasResult;
    }

    /** Whether a step may run at once. A new read is claimed while the store would find it off the path. */
    boolean needsNoClaim(StepState step, Set<String> begun) {
        return step.isRead && takesReads && (openReads.contains(step.id) || isNew(step) && begun.containsAll(earlier));
    }

    /** Whether the call got its result without this read. The store would refuse its claim. */
    boolean hasLostRace(StepState step) {
        return hasResult && step.isRead && !isRecorded(step);
    }
}
