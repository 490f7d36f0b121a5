package dev.semel;

import java.util.List;

/**
 * What {@link Protocol} asks its driver to do. Its words are those of conformance/traces.
 *
 * @param what the verb of a write, what is given or answered, or why a step is rejected
 * @param after the step whose result a write carries, or null. {@code reads} are carried too.
 * @param ending how the call's attempt ends, {@code checked} or {@code needs_person} in a step's report, or null
 */
record Action(Type type, String step, String what, String after, List<String> reads, String ending) {
    enum Type { SEND, QUEUE, RENEW, RUN, GIVE, REJECT, ANSWER, SETTLE }

    Action(Type type, String step, String what) {
        this(type, step, what, null, List.of(), null);
    }

    static Action send(String step, String verb, String ending) {
        return new Action(Type.SEND, step, verb, null, List.of(), ending);
    }

    /** The same write, for the background queue. */
    Action queued() {
        return new Action(Type.QUEUE, step, what, after, reads, ending);
    }

    boolean is(String word) {
        return what.equals(word);
    }

    boolean asksForLease() {
        return is("claim") || is("renew");
    }
}
