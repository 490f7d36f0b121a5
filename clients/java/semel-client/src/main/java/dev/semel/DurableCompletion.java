package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.SemelException;
import java.util.concurrent.Future;
import java.util.function.Function;

/**
 * A step's completion that travels with its call's next write. Sending it twice is harmless, so the timer and several
 * steps may all send it, without a lock. See "One write between two steps" in conformance/durable.md.
 */
final class DurableCompletion {
    static final int MAX_BYTES = 16 << 10;
    private static final long HOLD_NANOS = 20_000_000;

    private final ReportQueue reports;
    private final Report report;
    private final JsonNode command;
    private final Future<?> timer;
    private volatile boolean isRecorded;

    /** Takes over from the step's claim. */
    DurableCompletion(Claim step, Outcome outcome) {
        reports = step.client().reports();
        report = step.completion(outcome);
        command = step.completeCommand(outcome.toJson());
        step.finish("ran", new Report(step, "complete", outcome, sender -> { }));
        timer = step.client().background()
                .later(() -> Background.bestEffort(() -> sendAlone(step.api()::onceUnlessDown)), HOLD_NANOS);
    }

    <R> R sendWith(ObjectNode body, Function<ObjectNode, R> write) {
        if (!isRecorded) {
            timer.cancel(false);
            try {
                R answer = write.apply(body.deepCopy().set("after", command));
                isRecorded = true;
                return answer;
            } catch (SemelException e) {
                if (!Report.isFinal(e)) {
                    reports.add(report);
                    throw e;
                }
            }
            sendAlone(report.claim().api()::reportUnlessDown);
        }
        return write.apply(body);
    }

    void sendAlone(Api.Sender sender) {
        if (!isRecorded) {
            reports.send(report, sender);
            isRecorded = true;
        }
    }
}
