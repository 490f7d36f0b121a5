package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.IndeterminateException;
import dev.semel.exception.UnrecordedException;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Supplier;

/** Which steps one attempt at a request has reached. They may run side by side. */
final class StepProgress {
    // The texts of conformance/http/rules.json.
    static final String OPEN = "a required step has no result; let its error propagate, or return a refusal from the "
            + "step as its result";
    static final String SKIPPED = "the handler ended without reaching its step `{value}`, which an earlier attempt has "
            + "started; move checks that this step's effect changes into the step";

    /** One for each entity in the results so far, which the store limits. */
    final List<Guard> guards = new CopyOnWriteArrayList<>();
    /** What the steps take over from their request's claim. */
    private final ObjectNode inherited;
    private final ThreadLocal<String> enclosing = new ThreadLocal<>();
    private final ThreadLocal<ConfigurationException> misplaced = new ThreadLocal<>();
    // Guarded by this.
    private final Set<Name> unreached = new LinkedHashSet<>();
    private final Set<Name> taken = new HashSet<>();
    /** The steps that have failed, each with whether its function started. If not, the store may not know. */
    private final Map<Name, Boolean> failed = new HashMap<>();
    /** The error of a step that found a receipt, which the store must know of before any later step. */
    private UnrecordedException unrecorded;
    /** The failures that the store may not know. A fallback must wait, or a retry would run both steps. */
    private final Map<Name, Throwable> unreported = new HashMap<>();
    private String held;
    private String lostResult;
    private boolean hasActed;

    StepProgress(JsonNode request, JsonNode grant) {
        inherited = Wire.object().<ObjectNode>setAll((ObjectNode) request).retain("fingerprints", "service");
        hasActed = grant.path("recovering").asBoolean();
        grant.path("earlier_steps")
                .forEach(step -> unreached.add(new Name(Wire.text(step, "operation"), Wire.text(step, "key"))));
    }

    private record Name(String operation, String key) {
    }

    /** Checks what later transaction steps do with a step's result. */
    interface Guard {
        void beforeTransaction();

        void beforeCommit();
    }

    /** A step's claim and function. */
    interface Work<T, E extends Exception> {
        T run() throws E;
    }

    /** The members that make a claim a step of this request. */
    ObjectNode stepMembers(JsonNode stepOf) {
        return inherited.deepCopy().put("staged", false).set("step_of", stepOf);
    }

    synchronized void noteEffect() {
        hasActed = true;
    }

    /** Whether a step of this attempt or an earlier one may have taken effect. */
    synchronized boolean hasActed() {
        return hasActed;
    }

    /** The name of a failed step, if an outcome would leave the request partly done. */
    synchronized Optional<String> failedAfterEffect() {
        return failed.keySet().stream().filter(step -> hasActed).map(Name::operation).findFirst();
    }

    /** An earlier attempt has gone on without this step, so it is not open. */
    synchronized void passOver(String name, String key) {
        taken.remove(new Name(name, key));
    }

    /** The step has finished, but the handler cannot get its result, and must not take that for a failure. */
    synchronized void loseResult(String name, String key, String reason, Throwable error) {
        lostResult = reason;
        giveBack(new Name(name, key), null, error);
    }

    synchronized Optional<String> lostResult() {
        return Optional.ofNullable(lostResult);
    }

    /** Why this attempt may not record an outcome, as far as it knows without the store. */
    synchronized Optional<String> obstacle(int status) {
        if (failed.values().stream().anyMatch(hasStarted -> status < 400 || !hasStarted)) {
            return Optional.of(OPEN);
        }
        return unreached.stream().findFirst().map(step -> SKIPPED.replace("{value}", step.operation()));
    }

    /**
     * Refuses a misplaced step before its work starts. One that has failed may be called again. {@code started} gives
     * the step's claim once its function has started, and null before.
     */
    <T, E extends Exception> T during(String name, String key, Supplier<Claim> started, Work<T, E> work) throws E {
        if (enclosing.get() != null) {
            misplaced.set(new ConfigurationException(
                    "The step '" + name + "' is inside the step '" + enclosing.get() + "'. Call one after the other."));
            throw misplaced.get();
        }
        Name step = new Name(name, key);
        take(step);
        enclosing.set(name);
        try {
            return work.run();
        } catch (Throwable e) {
            giveBack(step, started.get(), e);
            throw e;
        } finally {
            enclosing.remove();
            misplaced.remove();
        }
    }

    /** The refusal of a step inside this thread's step since the last call, or null. */
    ConfigurationException takeMisplaced() {
        ConfigurationException refusal = misplaced.get();
        misplaced.remove();
        return refusal;
    }

    synchronized Optional<String> held() {
        return Optional.ofNullable(held);
    }

    private synchronized void take(Name step) {
        if (unrecorded != null) {
            throw unrecorded;
        }
        if (!unreported.isEmpty() && unreported.remove(step) == null) {
            throw Throwables.unchecked(unreported.values().iterator().next());
        }
        if (!taken.add(step)) {
            throw new ConfigurationException("The request has two steps '" + step.operation()
                    + "'. In a loop, use steps.forItem(id) with each item's own id.");
        }
        unreached.remove(step);
        failed.remove(step);
    }

    private synchronized void giveBack(Name step, Claim started, Throwable error) {
        boolean hasStarted = started != null;
        if (!hasStarted || started.client().reports().hasReportOf(started)) {
            unreported.put(step, error);
        }
        if (!hasStarted && error instanceof UnrecordedException failure) {
            unrecorded = failure;
        }
        if (!hasStarted && error instanceof IndeterminateException doubt && "restored".equals(doubt.reason())) {
            held = step.operation();
        }
        taken.remove(step);
        failed.put(step, hasStarted);
    }
}
