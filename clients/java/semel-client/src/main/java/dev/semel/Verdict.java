package dev.semel;

import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.internal.Wire;
import dev.semel.internal.values.Outcomes;
import dev.semel.internal.values.ValueCodec;
import java.util.Optional;

/** A resolver's answer. The evidence says how it is known, and is kept in the key's history. */
public final class Verdict {
    private final String kind;
    private final String evidence;
    private final Outcome outcome;
    private final String basis;
    private final Long receiptFence;

    private Verdict(String kind, String evidence, Outcome outcome, String basis) {
        this(kind, evidence, outcome, basis, null);
    }

    private Verdict(String kind, String evidence, Outcome outcome, String basis, Long receiptFence) {
        if (evidence == null || evidence.isBlank()) {
            throw new IllegalArgumentException("evidence must say how the verdict is known");
        }
        this.kind = kind;
        this.evidence = Wire.statement(evidence);
        this.outcome = outcome;
        this.basis = basis;
        this.receiptFence = receiptFence;
    }

    /** The effect happened. The result is an {@link Outcome}, or a value to store with the default object mapper. */
    public static Verdict completed(Object result, String evidence) {
        return new Verdict("completed", evidence, ValueCodec.DEFAULT.encode(result, null), null);
    }

    /**
     * The effect did not happen, so the key may run again. Answer this only from an authoritative look-up by the
     * downstream key. After an empty search, which may lag, answer {@link #unknown}.
     */
    public static Verdict noEffect(String evidence) {
        return new Verdict("no_effect", evidence, null, null);
    }

    /** No effect, on grounds that the store accepts only for records that promised a receipt or were adopted. */
    static Verdict missingReceipt(String evidence, boolean adopted) {
        return new Verdict("no_effect", evidence, null, adopted ? "adopted_receipt" : "receipt");
    }

    /** It cannot be determined yet. The question is asked again later. */
    public static Verdict unknown() {
        return new Verdict("unknown", "the resolver could not tell", null, null);
    }

    /** The outcome of a completed verdict. */
    public Optional<Outcome> outcome() {
        return Optional.ofNullable(outcome);
    }

    @Override
    public String toString() {
        return kind + ": " + evidence;
    }

    Verdict withReceiptFence(long fence) {
        return new Verdict(kind, evidence, outcome, basis, fence);
    }

    ObjectNode toJson() {
        ObjectNode json = Wire.object().put("verdict", kind);
        if (!kind.equals("unknown")) {
            json.put("evidence", evidence);
        }
        if (basis != null) {
            json.put("basis", basis);
        }
        if (receiptFence != null) {
            json.put("receipt_fence", receiptFence.toString());
        }
        return outcome == null ? json : json.set("outcome", Outcomes.toJson(outcome));
    }
}
