package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.Objects.requireNonNull;

import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.Effect;
import dev.semel.exception.SemelException;
import dev.semel.internal.Wire;
import dev.semel.internal.stored.Digests;
import dev.semel.internal.stored.EmptyFields;
import dev.semel.internal.stored.MessageKeys;
import dev.semel.internal.values.ValueCodec;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.UUID;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.stream.Stream;

/** Identifies one operation that must take effect at most once. */
public final class RunRequest {
    private static final int MAX_KEY_LENGTH = 255;
    private static final int MAX_NAME_LENGTH = 128;
    private static final int MAX_FORMER_NAMES = 16;
    private static final int MAX_KEPT_BYTES = 64 << 10;
    private static final Duration MAX_DURATION = Duration.ofDays(30);
    private static final Instant YEAR_10000 = Instant.parse("+10000-01-01T00:00:00Z");

    private final RecordId id;
    private final Function<ValueCodec, List<Fingerprint>> fingerprint;
    private final Duration maxWait;
    private final ObjectNode options;
    private final RecoveryOptions recovery;
    private final Function<ValueCodec, String> kept;

    private RunRequest(Builder builder) {
        id = new RecordId(builder.tenant, builder.principal, printable("operation", builder.operation, MAX_NAME_LENGTH),
                printable("key", builder.key, MAX_KEY_LENGTH));
        if (builder.fingerprint == null) {
            throw new IllegalArgumentException("Set payload or fingerprint: it tells a retry from a different request. "
                    + "Use payload(null) if the key alone counts.");
        }
        fingerprint = builder.fingerprint;
        maxWait = builder.maxWait;
        options = builder.options.deepCopy();
        for (String former : builder.formerly) {
            options.withArray("formerly").addObject().put("operation", former).put("principal", id.principal())
                    .put("key", id.key()).put("reserve", builder.reserveFormer);
        }
        recovery = new RecoveryOptions(builder.onFailure, builder.resendFor, builder.service);
        Function<ValueCodec, String> json = builder.keptJson == null ? builder.payloadJson : builder.keptJson;
        if (builder.keepRequest && json == null) {
            throw new ConfigurationException("keepRequest needs a payload. With a fingerprint, use keepJson.");
        }
        kept = builder.keepRequest ? json : null;
    }

    public static Builder builder() {
        return new Builder();
    }

    static RunRequest of(Consumer<Builder> mutation) {
        Builder builder = builder();
        mutation.accept(builder);
        return builder.build();
    }

    /** For consumers and imports, whose keys are ids that somebody else chose. */
    static RunRequest ofMessage(Consumer<Builder> mutation) {
        return of(mutation.andThen(builder -> builder.messageId(builder.key)));
    }

    RecordId id() {
        return id;
    }

    Duration maxWait() {
        return maxWait;
    }

    RecoveryOptions recovery() {
        return recovery;
    }

    /** For entry points that write no receipt, and so must not promise one. */
    RunRequest requireNoReceipt() {
        if (recovery.onFailure() == OnFailure.RECEIPT) {
            throw new ConfigurationException("This call writes no receipt. Use JdbcReceipts, which sets RECEIPT.");
        }
        return this;
    }

    /** The body of a staged claim, with a fresh attempt id. */
    ObjectNode toClaim(String defaultTenant, String defaultService, ValueCodec codec) {
        String tenant = id.tenant() == null ? defaultTenant : id.tenant();
        ObjectNode claim = new RecordId(tenant, id.principal(), id.operation(), id.key()).command();
        ArrayNode digests = claim.putArray("fingerprints");
        for (Fingerprint one : fingerprint.apply(codec)) {
            int scheme = digests.isEmpty() ? 1 : EmptyFields.SCHEME;
            digests.addObject().put("scheme", scheme).put("digest", one.hex());
        }
        recovery.addTo(claim, defaultService);
        if (kept != null) {
            claim.put("kept_request", checkKeptSize(kept.apply(codec)));
        }
        return claim.put("attempt_id", UUID.randomUUID().toString()).put("staged", true).setAll(options.deepCopy());
    }

    private static String checkKeptSize(String json) {
        int size = json.getBytes(UTF_8).length;
        if (size > MAX_KEPT_BYTES) {
            throw new SemelException("request_too_large", "The request takes " + size + " bytes as JSON, and "
                    + "keepRequest allows " + MAX_KEPT_BYTES + ". Send a smaller one.", Effect.NONE, null, null);
        }
        return json;
    }

    private static String printable(String name, String value, int max) {
        if (value == null || value.isEmpty() || value.length() > max
                || value.chars().anyMatch(c -> c < ' ' || c > '~')) {
            throw new IllegalArgumentException(name + " must be 1 to " + max + " printable ASCII characters");
        }
        return value;
    }

    static Duration duration(String name, Duration value, long minMillis) {
        if (value.compareTo(Duration.ofMillis(minMillis)) < 0 || value.compareTo(MAX_DURATION) > 0) {
            throw new IllegalArgumentException(name + " must be between " + minMillis + " ms and 30 days");
        }
        return value;
    }

    /** Operation, key and a payload or fingerprint are required. The server's policy supplies other defaults. */
    public static final class Builder {
        private final ObjectNode options = Wire.object();
        private String tenant;
        private String principal;
        private String operation;
        private String key;
        private List<String> formerly = List.of();
        private boolean reserveFormer = true;
        private Function<ValueCodec, List<Fingerprint>> fingerprint;
        private Duration maxWait = Duration.ZERO;
        private OnFailure onFailure;
        private Duration resendFor;
        private String service;
        private boolean keepRequest;
        private Function<ValueCodec, String> payloadJson;
        private Function<ValueCodec, String> keptJson;

        private Builder() {
        }

        /** The kind of operation, such as {@code charge.create}. Each has its own keys. */
        public Builder operation(String operation) {
            this.operation = operation;
            return this;
        }

        /** The operation's earlier names. A key that ran under one of them does not run again. */
        public Builder formerly(String... operations) {
            if (operations.length > MAX_FORMER_NAMES) {
                throw new ConfigurationException("formerly takes at most " + MAX_FORMER_NAMES + " names");
            }
            try {
                formerly = Stream.of(operations).map(name -> printable("formerly", name, MAX_NAME_LENGTH)).toList();
            } catch (IllegalArgumentException e) {
                // Consumers and imports would blame the message or row for an IllegalArgumentException.
                throw new ConfigurationException(e.getMessage());
            }
            return this;
        }

        /** Whether to keep code that still uses a former name from running this key too. Default: true. */
        public Builder reserveFormer(boolean reserve) {
            this.reserveFormer = reserve;
            return this;
        }

        /** The idempotency key. */
        public Builder key(String key) {
            this.key = key;
            return this;
        }

        /** The key, from an id as a broker or database gives it: any text or bytes, an integer or a UUID. */
        public Builder messageId(Object id) {
            return key(MessageKeys.of(id));
        }

        /** Scopes the key to an end user or account. */
        public Builder principal(String principal) {
            this.principal = principal;
            return this;
        }

        /** Overrides the client's tenant. */
        public Builder tenant(String tenant) {
            this.tenant = tenant;
            return this;
        }

        /**
         * The request's content, and JSON pointers to parts that do not count. Only its digest is sent, unless
         * {@link #keepRequest} is set.
         *
         * <p>Masked, write-only and getterless fields count, and so do all digits of a {@code BigDecimal} and the case
         * of a sealed type. A class with a custom serializer, {@code @JsonValue} or {@code @JsonFormat} counts as it is
         * written. In a {@code Map}, null and absent differ. A payload that cannot be written is rejected before the
         * handler runs.
         */
        public Builder payload(Object payload, String... ignore) {
            this.fingerprint = codec -> codec.fingerprints(payload, ignore);
            this.payloadJson = codec -> codec.writePayload(payload);
            return this;
        }

        /** A precomputed digest, in place of a payload. */
        public Builder fingerprint(Fingerprint digest) {
            requireNonNull(digest, "fingerprint");
            this.fingerprint = codec -> List.of(digest);
            return this;
        }

        /** How long a crash goes unnoticed. The lease is renewed while the handler runs. */
        public Builder lease(Duration lease) {
            options.put("lease_ms", duration("lease", lease, 100).toMillis());
            return this;
        }

        /** How long to wait for a concurrent attempt's result. Default: not at all. */
        public Builder maxWait(Duration maxWait) {
            this.maxWait = duration("maxWait", maxWait, 0);
            return this;
        }

        /** What a retry does after a failure. Default, or null: what the policy says, which is to hold if unset. */
        public Builder onFailure(OnFailure onFailure) {
            this.onFailure = onFailure;
            return this;
        }

        /** How long the provider remembers an idempotency key. Required with {@link OnFailure#RESEND}. */
        public Builder resendFor(Duration window) {
            this.resendFor = window;
            return this;
        }

        /** Overrides the client's service. */
        public Builder service(String service) {
            this.service = service;
            return this;
        }

        /** Stores the whole payload, up to 64 KiB of JSON, for the resolver. It is deleted on completion. */
        public Builder keepRequest(boolean keep) {
            this.keepRequest = keep;
            return this;
        }

        /** Like {@link #keepRequest}, but stores this JSON text in place of the payload. */
        public Builder keepJson(String json) {
            requireNonNull(json, "json");
            this.keptJson = codec -> json;
            return keepRequest(true);
        }

        /** Adds a label for resolvers and operators, up to 16. */
        public Builder putLabel(String name, String value) {
            options.withObject("/labels").put(name, value);
            return this;
        }

        /** When the request was first sent. One older than the evidence window is expired instead of run. */
        public Builder firstSentAt(Instant time) {
            options.put("first_sent_at", Instant.ofEpochMilli(time.toEpochMilli()).toString());
            return this;
        }

        /**
         * When the sender created the key, such as a message's timestamp; never the time of receipt. After a restore,
         * it lets a new key run. Null, and a time before 1970 or after 9999, count as unknown.
         */
        public Builder createdAt(Instant time) {
            options.remove("created_at");
            if (time != null && !time.isBefore(Instant.EPOCH) && time.isBefore(YEAR_10000)) {
                options.put("created_at", Instant.ofEpochMilli(time.toEpochMilli()).toString());
            }
            return this;
        }

        /** How long the outcome is replayed. */
        public Builder replayWindow(Duration window) {
            options.put("replay_s", window.toSeconds());
            return this;
        }

        /** How long the key cannot run again. */
        public Builder evidenceWindow(Duration window) {
            options.put("evidence_s", window.toSeconds());
            return this;
        }

        /** Call this last. A record from before the binding may be another caller's, so it gives a conflict. */
        void bindCaller(String caller, boolean ownKeys) {
            String digest = Digests.sha256Hex(caller.getBytes(UTF_8));
            fingerprint = fingerprint.andThen(contents -> contents.stream()
                    .map(content -> Fingerprint.ofBytes((digest + content.hex()).getBytes(UTF_8))).toList());
            if (ownKeys) {
                principal = digest;
                Stream.concat(Stream.of(operation), formerly.stream()).forEach(name -> options.withArray("formerly")
                        .addObject().put("operation", name).put("key", key).put("shared", true).put("optional", true));
            }
        }

        public RunRequest build() {
            return new RunRequest(this);
        }
    }
}
