package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.LaterException;
import dev.semel.exception.PendingException;
import dev.semel.internal.Background;
import dev.semel.internal.Throwables;
import dev.semel.StepState.Ending;
import dev.semel.StepState.Kind;
import dev.semel.internal.stored.CallNames;
import dev.semel.internal.values.CallContext;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.function.Supplier;
import java.util.stream.Stream;

/** The steps of one attempt, and its calls of other durable functions, which are steps too. */
record DurableSteps(DurableAttempt attempt) {
    /** The store makes a call due when its inner call ends. This is for one in another tenant or cluster. */
    static final Duration INNER_WAIT = Duration.ofMinutes(1);

    void label(String name, Object value) {
        if (!attempt.protocol.terms.hasResult()) {
            attempt.call.grant.labels.add(name, value);
        }
    }

    /** A thread for items. It has the class loader of its creator, and no thread-local values. */
    static Thread newThread(Runnable work) {
        Thread thread = Background.detached(work, "semel-step");
        thread.setContextClassLoader(Thread.currentThread().getContextClassLoader());
        return thread;
    }

    /** Lets work on another thread belong to the attempt as this thread does. */
    <R> Callable<R> carry(Callable<R> work) {
        DurableAttempt.Place place = new DurableAttempt.Place(attempt, attempt.enclosing());
        CallContext<?> hook = attempt.client.context;
        Lane call = attempt.call;
        String context = call.grant.grant.path("context").asText(call.claim.path("context").textValue());
        return () -> hook == null || context == null ? place.run(work) : hook.within(context, () -> place.run(work));
    }

    boolean added(String name, List<String> ids) {
        // Under the lock, no step beside this thread can take the place of its error.
        return attempt.read(protocol -> {
            try {
                return attempt.added(recordOf(attempt, name, ids).command().get("record"), StepBatch.current() != null);
            } catch (ConfigurationException e) {
                attempt.fail(e, null);
                throw e;
            }
        });
    }

    /** Checks the name, because the store sees that of a read only in a later step's write. */
    private static RecordId recordOf(DurableAttempt attempt, String name, List<String> ids) {
        if (name == null || !CallNames.IS_NAME.test(name)) {
            throw new ConfigurationException("Name the step '" + name + "' in 1 to 128 printable ASCII characters");
        }
        Grant call = attempt.call.grant;
        return new RecordId(call.id.tenant(), null, name, call.downstreamKey() + CallNames.stepSuffix(ids));
    }

    static Lane newLane(DurableAttempt attempt, String name, List<String> ids, String onFailure) {
        Grant call = attempt.call.grant;
        RecordId record = recordOf(attempt, name, ids);
        ObjectNode claim = new DurableCalls(attempt.client)
                .newClaim(record.command(), attempt.call.claim.get("fingerprints"))
                .put("on_failure", onFailure).set("step_of", call.command());
        Lane lane =
                new Lane(Lane.idOf(claim.get("record")), claim, call.api.forRun(name, call.api.telemetry().headers()));
        Optional.ofNullable(StepBatch.current()).ifPresent(batch -> lane.refusalBeside = batch::refusal);
        return lane;
    }

    /** Makes a step wait if its error says that a call inside it does. */
    static boolean waitsForCall(Lane lane) {
        if (Throwables.unwrap(lane.error) instanceof PendingException pending && pending.waitsUntil().isPresent()) {
            lane.later = new LaterException(INNER_WAIT, pending.data(JsonNode.class).orElse(null));
        }
        return lane.later != null;
    }

    /** Makes an inner call, which has this client, these names and this claim, as a step of the outer one. */
    static Outcome link(DurableAttempt outer, SemelClient client, List<String> names, ObjectNode claim,
            Supplier<Outcome> call) {
        Lane link = newLink(outer, client, names, claim);
        if (link == null) {
            return call.get();
        }
        link.isCounted = true;
        link.work = () -> {
            try {
                return link.endWith(call.get());
            } catch (RuntimeException e) {
                link.error = e;
                return waitsForCall(link) ? Ending.LATER
                        : e instanceof PendingException ? Ending.ERROR : Ending.NO_EFFECT;
            }
        };
        try {
            return outer.<RuntimeException>step(link, Kind.LINK, false);
        } catch (RuntimeException e) {
            outer.fail(e, link);
            throw e;
        }
    }

    /** Null if the inner call gets no link. */
    private static Lane newLink(DurableAttempt outer, SemelClient client, List<String> names, ObjectNode claim) {
        Lane enclosing = outer.enclosing();
        RecordId inner = RecordId.fromJson(claim.get("record"));
        List<String> place = new ArrayList<>(List.of(Objects.requireNonNullElse(inner.tenant(), ""), inner.principal(),
                inner.key(), enclosing == null ? "" : enclosing.id));
        if (claim.has("start")) {
            place.add("start");
        }
        // A link of an earlier attempt may have one of the inner function's former names.
        List<Lane> spellings = names.stream().map(name -> Stream.concat(Stream.of(name), place.stream()).toList())
                .map(ids -> newLane(outer, DurableAttempt.LINK, ids, "retry")).toList();
        Lane link = spellings.stream().filter(one -> outer.protocol.terms.links().contains(one.id)).findFirst()
                .orElse(spellings.get(0));
        if (!outer.read(protocol -> protocol.takesLink(link.id, enclosing == null ? null : enclosing.id))) {
            return null;
        }
        ObjectNode members = link.claim.withObject("/step_of/link");
        if (!claim.has("start") && client.mayShareCluster(outer.client)
                && (Objects.equals(inner.tenant(), outer.client.tenant())
                || Objects.equals(inner.tenant(), outer.call.grant.id.tenant()))) {
            members.set("call", claim.get("record"));
        }
        if (enclosing != null) {
            members.set("inside", enclosing.claim.get("record"));
            enclosing.hasLinks = true;
        }
        return link;
    }
}
