package dev.semel;

import com.fasterxml.jackson.databind.JavaType;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.SemelException;
import dev.semel.internal.Wire;
import dev.semel.internal.stored.EmptyFields;
import dev.semel.internal.transport.Api;
import dev.semel.internal.values.Refusals;
import dev.semel.internal.values.ValueCodec;
import java.time.Duration;
import java.util.Set;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * The store's answer to a claim.
 *
 * @param run gives the calls of this attempt their operation and trace
 * @param clock counts from before the claim was sent
 */
record ClaimAnswer(Api run, ObjectNode claim, JsonNode json, Clock clock) {
    /** The least time between two questions, if the node does not wait. */
    static final long PAUSE_NANOS = 200_000_000;

    /**
     * Claims a key, and waits this long for a concurrent attempt. Emits the run's event, unless the key is granted or
     * the answer is one of those after which the caller claims again.
     */
    static ClaimAnswer await(SemelClient client, Api run, ObjectNode claim, Duration wait, Set<String> provisional) {
        try {
            ClaimAnswer answer = ask(client, run, claim, wait);
            if (EmptyFields.listAsFormer(claim, answer.json)) {
                answer = ask(client, run, claim, wait);
            }
            if (!answer.is("new") && provisional.stream().noneMatch(answer::is)) {
                run.telemetry().endRun(answer.event());
            }
            return answer;
        } catch (SemelException e) {
            run.telemetry().endRun(e.code());
            throw e;
        }
    }

    /** Sends any claim, also a step's, and withdraws it if it may have been granted without an answer. */
    static ClaimAnswer ask(SemelClient client, Api run, ObjectNode claim, Duration wait) {
        client.reports().admit(RecordId.fromJson(claim.get("record")));
        long waitUntil = System.nanoTime() + wait.toNanos();
        AtomicBoolean inDoubt = new AtomicBoolean();
        while (true) {
            Clock clock = client.newClock();
            ClaimAnswer answer;
            try {
                answer = new ClaimAnswer(run, claim, run.claim(claim, waitUntil, inDoubt), clock);
            } catch (SemelException e) {
                // A durable function's caller is told that its call is pending, so that claim stays for a worker.
                if (inDoubt.get() && (!claim.has("durable") || claim.has("resumes"))) {
                    client.reports().add(new Withdrawal(client, claim).report(run));
                }
                throw e;
            }
            long left = waitUntil - System.nanoTime();
            if (!answer.is("in_progress") || left <= 0) {
                return answer;
            }
            // The server's policy cut the wait short.
            Api.sleep(Math.min(left, PAUSE_NANOS));
        }
    }

    boolean is(String kind) {
        return Wire.text(json, "answer").equals(kind);
    }

    /** The record that has answered. */
    RecordId id() {
        return Grant.answering(claim, json);
    }

    /** For a claim that was not granted: the result in its {@code run} event. */
    String event() {
        return is("completed") ? "replayed" : Wire.text(json, "answer");
    }

    /** For a claim that was not granted: the earlier value. Throws if there is none. */
    <T> RunResult<T> replay(ValueCodec codec, JavaType type) {
        if (is("completed") && !type.hasRawClass(Outcome.class)) {
            // A request with steps of an earlier release may have been declined.
            Refusals.throwIfRefusal(Replay.outcomeIn(json));
        }
        return new RunResult<>(codec.decode(Replay.fromAnswer(json).outcome(), type), true);
    }

    Grant grant() {
        return new Grant(run, claim, json);
    }
}
