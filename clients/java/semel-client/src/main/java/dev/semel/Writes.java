package dev.semel;

import static dev.semel.Protocol.CALL;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.MissingNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.StepState.Answer;
import dev.semel.StepState.Ending;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.ConflictException;
import dev.semel.exception.ExpiredException;
import dev.semel.exception.InProgressException;
import dev.semel.exception.IndeterminateException;
import dev.semel.exception.NoEffectException;
import dev.semel.exception.SemelException;
import dev.semel.exception.UnrecordedException;
import dev.semel.internal.Throwables;
import dev.semel.internal.Wire;
import dev.semel.internal.values.Outcomes;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import java.util.function.Consumer;
import java.util.stream.Stream;

/** Turns the protocol's writes into requests to the store, and the store's answers into the protocol's. */
final class Writes {
    /** The answer to the call's suspend. */
    volatile JsonNode suspended = MissingNode.getInstance();
    /** Whether the store has refused the report of a failure because the attempt no longer owns the record. */
    volatile boolean isLost;

    private final SemelClient client;
    private final Map<String, Lane> lanes;
    private final Map<String, JsonNode> results;

    Writes(SemelClient client, Map<String, Lane> lanes, JsonNode grant) {
        this.client = client;
        this.lanes = lanes;
        this.results = resultsIn(grant);
    }

    /** The outcomes that a call's grant has brought, by step. */
    static Map<String, JsonNode> resultsIn(JsonNode grant) {
        Map<String, JsonNode> results = new HashMap<>();
        grant.path("results").forEach(one -> results.put(Lane.idOf(one.path("record")), one.path("outcome")));
        return results;
    }

    /** {@code millis} is the length of a lease, or how long the store says to wait. */
    record Result(Answer answer, long millis) {
    }

    /** Never throws. The error of a write that has failed is left in its lane. */
    Result send(Action write) {
        Lane lane = lanes.get(write.step());
        Report report = null;
        try {
            if (write.is("replay")) {
                lane.count("replayed");
                return replay(lane, Outcomes.fromJson(results.get(write.step())));
            }
            if (write.is("claim")) {
                return claim(lane, write);
            }
            if (write.is("renew")) {
                return new Result(Answer.OK, renew(lane));
            }
            if (write.is("begin")) {
                lane.api.call("begin", lane.grant.extendCommand());
                return new Result(Answer.OK, 0);
            }
            report = report(write);
            client.reports().sendNow(report, lane.sender);
            boolean isFreed = write.step().equals(CALL) && suspended.path("state").asText().equals("absent");
            return new Result(isFreed ? Answer.FREED : Answer.OK, 0);
        } catch (RuntimeException | Error e) {
            SemelException known = e instanceof SemelException own ? own : null;
            boolean isRefused = known != null && Report.isFinal(known);
            // Wire.error has made a ConfigurationException of an invalid setting.
            boolean isInvalid = isRefused && known.code().matches("invalid_argument|configuration");
            if (isRefused && write.after() != null) {
                // The protocol sends each part alone.
                return new Result(Answer.REFUSED, 0);
            }
            lane.writeError = e;
            if (isRefused && report != null) {
                client.reports().failed(report, known);
            }
            if (write.is("release") || write.is("suspend")) {
                isLost |= Grant.endsOwnership(e);
            } else if (write.is("complete") && known != null && !write.step().equals(CALL)) {
                lane.error = new UnrecordedException(lane.outcome, known);
            } else {
                // An invalid step is the fault of the function's code, and not of its caller.
                boolean isMisuse = isInvalid && lanes.get(CALL).claim.has("durable");
                lane.error = isMisuse ? new ConfigurationException(e.getMessage()) : e;
            }
            if (write.is("claim")) {
                lane.count(known == null ? "failed" : known.code());
            }
            return new Result(isInvalid ? Answer.INVALID : isRefused ? Answer.REFUSED : Answer.LOST, 0);
        }
    }

    /** Returns the length of the new lease. */
    long renew(Lane lane) {
        return Wire.number(lane.api.renew(lane.grant.extendCommand(), lane.grant.leaseMillis()), "lease_ms");
    }

    Report report(Action write) {
        Lane lane = lanes.get(write.step());
        ObjectNode members = carrying(Wire.object(), write);
        if ("checked".equals(write.ending()) || "needs_person".equals(write.ending())) {
            members.put(write.ending(), true);
        }
        return write.is("complete") ? completion(lane, members) : failure(lane, write, members);
    }

    private static Report completion(Lane lane, ObjectNode members) {
        Grant grant = lane.grant;
        Outcome outcome = lane.outcome;
        return new Report(grant, "complete", outcome, sender -> {
            Consumer<ObjectNode> send =
                    json -> grant.sendCompletion(sender, grant.completeCommand(json).setAll(members));
            if (members.has("after")) {
                send.accept(Outcomes.toJson(outcome));
            } else if (!Outcomes.sendWithFallback(outcome, send) && grant.isStep) {
                lane.outcome = Outcomes.withoutBody(outcome);
            }
        });
    }

    private Report failure(Lane lane, Action write, ObjectNode members) {
        Grant grant = lane.grant;
        Throwable error = lane.error == null ? null : Throwables.unwrap(lane.error);
        String why = !grant.isStep ? lane.reason : members.has("checked") ? "the step's check has found no effect"
                : error == null ? "the step has stopped before its next effect" : describe(error);
        boolean hasEnded = grant.isStep ? error == null || Throwables.hasEnded(lane.error) : lane.hasEnded;
        ObjectNode command =
                (write.is("release") ? grant.releaseCommand(why) : grant.suspendCommand(why, hasEnded)).setAll(members);
        if (members.has("checked")) {
            // It is claimed anew.
            lane.claim.put("attempt_id", UUID.randomUUID().toString());
        } else if (write.is("release") && lane.isFenced) {
            command.put("fenced", true);
        }
        if (!grant.isStep) {
            grant.labels.addNewTo(command);
            Optional.ofNullable(write.ending()).ifPresent(ending -> command.put("ending", ending));
            if (write.ending() == null || write.ending().equals("keep")) {
                unreportedPause().ifPresent(pause -> command.put("retry_after_ms", pause));
            }
        } else if (lane.later != null) {
            command.put("later_ms", millis(lane.later));
        } else if (error instanceof NoEffectException evidence && millis(evidence) > 0) {
            command.put("retry_after_ms", millis(evidence));
        }
        if ("wait".equals(write.ending())) {
            List.copyOf(lanes.values()).stream().flatMap(one -> Stream.ofNullable(one.later))
                    .flatMap(later -> later.json().stream()).findFirst().ifPresent(data -> command.put("data", data));
        }
        return new Report(grant, write.what(), null, sender -> {
            JsonNode answer = sender.send(write.what(), command);
            suspended = grant.isStep ? suspended : answer;
        });
    }

    /** The longest pause that a read has asked for. Without a claim, it has no report of its own. */
    private Optional<Long> unreportedPause() {
        return List.copyOf(lanes.values()).stream().filter(one -> one.grant == null)
                .map(one -> Throwables.unwrap(one.error) instanceof NoEffectException evidence ? millis(evidence) : 0)
                .filter(pause -> pause > 0).max(Long::compare);
    }

    /** Only Semel's own messages are known not to quote the request. */
    String describe(Throwable error) {
        return error instanceof SemelException ? error.getMessage()
                : client.reasonFor(error) + Throwables.adviceOnHidden(error);
    }

    /** Rounds up, so that nothing runs early. */
    static long millis(SemelException error) {
        return error.retryAfter().orElse(Duration.ZERO).plusNanos(999_999).toMillis();
    }

    private Result claim(Lane lane, Action write) {
        OutcomeLabels labels = lanes.get(CALL).grant.labels;
        ObjectNode body = carrying(lane.claim.deepCopy(), write);
        labels.addNewTo(body.withObject("/step_of"));
        lane.error = lane.later;
        ClaimAnswer claimed = lane.claiming.apply(() -> ClaimAnswer.ask(client, lane.api, body, Duration.ZERO));
        JsonNode answer = claimed.json();
        if (claimed.is("new")) {
            lane.grant = claimed.grant();
            lane.error = lane.needsPerson == null ? lane.error : lane.needsPerson;
            lane.checkTerms = answer.hasNonNull("check") ? answer.get("check") : null;
            labels.noteStored(body.get("step_of"));
            return new Result(Answer.OK, Wire.number(answer, "lease_ms"));
        }
        if (claimed.is("in_progress")) {
            lane.error = new InProgressException(Wire.retryAfter(answer));
            return new Result(Answer.IN_PROGRESS, Wire.retryAfter(answer).toMillis());
        }
        lane.count(claimed.event());
        lane.answer = answer;
        try {
            return replay(lane, Replay.outcomeIn(answer));
        } catch (IndeterminateException e) {
            lane.error = e;
            boolean isOffPath = answer.path("held").asText().matches("diverged|stopped");
            return new Result(isOffPath ? Answer.REFUSED : Answer.HELD, 0);
        } catch (ConflictException | ExpiredException e) {
            lane.error = e;
            return new Result(Answer.REFUSED, 0);
        }
    }

    private static Result replay(Lane lane, Outcome outcome) {
        lane.isReplayed = true;
        return new Result(lane.endWith(outcome) == Ending.RESULT ? Answer.RESULT : Answer.REFUSAL, 0);
    }

    private ObjectNode carrying(ObjectNode body, Action write) {
        if (write.after() != null) {
            Lane step = lanes.get(write.after());
            body.set("after", step.grant.completeCommand(Outcomes.toJson(step.outcome)));
        }
        for (String id : write.reads()) {
            Lane read = lanes.get(id);
            ObjectNode member = read.claim.deepCopy().retain("record", "fingerprints");
            body.withArray("reads").add(read.later != null ? member.put("later_ms", millis(read.later))
                    : member.set("outcome", Outcomes.toJson(read.outcome)));
        }
        write.reached().forEach(id -> body.withArray("reached").add(lanes.get(id).claim.get("record")));
        return body;
    }
}
