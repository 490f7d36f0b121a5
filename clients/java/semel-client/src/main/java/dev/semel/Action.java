package dev.semel;

import java.util.List;

/**
 * What {@link Protocol} asks its driver to do. Its words are those of conformance/traces.
 *
 * @param what the verb of a write, what is given or answered, or why a step is rejected
 * @param after the step whose result a write carries, or null. {@code reads} are carried too.
 * @param ending how the call's attempt ends, {@code checked} or {@code needs_person} in a step's report, or null
 * @param reached the steps that a write reports as reached without a claim
 */
record Action(
        Type type, String step, String what, String after, List<String> reads, String ending, List<String> reached) {
    enum Type { SEND, QUEUE, RENEW, RUN, GIVE, REJECT, ANSWER, SETTLE }

    Action(Type type, String step, String what) {
        this(type, step, what, null, List.of(), null, List.of());
    }

    static Action send(String step, String verb, String ending) {
        return new Action(Type.SEND, step, verb, null, List.of(), ending, List.of());
    }

    /** The same write, for the background queue. */
    Action queued() {
        return new Action(Type.QUEUE, step, what, after, reads, ending, reached);
    }

    boolean is(String word) {
        return what.equals(word);
    }

    boolean asksForLease() {
        return is("claim") || is("renew");
    }
}
