package dev.semel.internal.values;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JavaType;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.Fingerprint;
import dev.semel.Outcome;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.NotStoredException;
import dev.semel.internal.Wire;
import dev.semel.internal.stored.CallNames;
import dev.semel.internal.stored.Digests;
import dev.semel.internal.stored.LibraryTypes;
import java.lang.reflect.Type;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashSet;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.function.Predicate;
import java.util.stream.Stream;

/** The declared type of a durable function's input or result, or of a step's result. See FORMAT.md. */
public record DurableType<T>(ValueCodec codec, JavaType type) {
    private static final int SCHEME = 6;
    private static final int MAX_INPUT_BYTES = 64 << 10;
    private static final int MAX_RESULT_BYTES = 1 << 20;
    private static final int NO_RESULT_STATUS = 204;
    /** Marks JSON that its declared type does not restore. It is stored, so that a deploy can declare another. */
    private static final String NEEDS_TYPE = "semel-needs-type";
    private static final Set<String> ENTITY = Set.of("jakarta.persistence.Entity", "javax.persistence.Entity");

    /** Refuses a type that could never be restored, before any effect. */
    public static <T> DurableType<T> of(ValueCodec codec, Type declared, String what) {
        try {
            refuseEntities(codec, Wire.JSON.constructType(declared), new HashSet<>());
            return new DurableType<>(codec, codec.resultType(declared));
        } catch (IllegalArgumentException e) {
            throw new ConfigurationException(what + " cannot be stored. " + e.getMessage());
        }
    }

    /** A copy of an entity is detached and may lack columns, so saving it would erase data. */
    private static void refuseEntities(ValueCodec codec, JavaType type, Set<Class<?>> seen) {
        Class<?> raw = type.getRawClass();
        if (Stream.of(raw.getAnnotations()).anyMatch(one -> ENTITY.contains(one.annotationType().getName()))) {
            throw new IllegalArgumentException(raw.getName() + " is a JPA entity. Use its id, or a record.");
        }
        List<JavaType> parts = new ArrayList<>(type.isEnumType() ? List.of() : type.getBindings().getTypeParameters());
        if (type.isArrayType()) {
            parts.add(type.getContentType());
        } else if (!raw.isPrimitive() && !LibraryTypes.includes(raw) && seen.add(raw)) {
            codec.fields().of(raw).forEach(field -> parts.add(Wire.JSON.constructType(field.getGenericType())));
            Stream.ofNullable(raw.getPermittedSubclasses()).flatMap(Stream::of)
                    .forEach(one -> parts.add(Wire.JSON.constructType(one)));
        }
        parts.forEach(part -> refuseEntities(codec, part, seen));
    }

    public String keep(T input) {
        Outcome kept = encode(input, Integer.MAX_VALUE);
        if (!isUsable(kept) || kept.headers().containsKey(UntypedValues.HEADER)) {
            throw new ConfigurationException("The input cannot be stored, because JSON does not restore it as "
                    + type.toCanonical() + ". Pass a record whose fields have exact types, and an entity's id.");
        }
        if (kept.body().length > MAX_INPUT_BYTES) {
            throw CallNames.invalid("arguments_too_large", "The input takes " + kept.body().length + " bytes as "
                    + "JSON, and the limit is " + MAX_INPUT_BYTES + ". Store large data first, and pass its id.");
        }
        return Stream.of(false, true).map(withZones -> withDefaults(input, kept, withZones))
                .flatMap(Optional::stream).findFirst().orElseGet(kept::bodyAsUtf8String);
    }

    /** A field that JsonInclude leaves out would get the default of a later deploy. Empty if this changes the value. */
    private Optional<String> withDefaults(T input, Outcome kept, boolean withZones) {
        try {
            Outcome full = Outcome.of(200, null, codec.writeEveryField(input, type, withZones));
            boolean isSame = Arrays.equals(full.body(), kept.body()) || full.body().length <= MAX_INPUT_BYTES
                    && new ValueComparison(codec.fields()).same(input, codec.decode(full, type), "");
            return Optional.of(full.bodyAsUtf8String()).filter(json -> isSame);
        } catch (IllegalArgumentException | NotStoredException e) {
            return Optional.empty();
        }
    }

    public ObjectNode fingerprint(T input) {
        List<Fingerprint> digests = codec.fingerprints(input);
        return Wire.object().put("scheme", SCHEME).put("digest", digests.get(digests.size() - 1).hex());
    }

    /** During a deploy, older code may ignore a new field only if that is empty. */
    public T restore(String kept, Predicate<String> isCallsDigest) {
        Outcome stored = Outcome.of(200, null, kept);
        T input;
        try {
            input = codec.decode(stored, type);
        } catch (NotStoredException e) {
            throw new ConfigurationException(
                    "The stored input is no " + type.toCanonical() + ". Deploy the former type.");
        }
        List<String> lacked = DurableMembers.lacked(Wire.parse(stored.body()), jsonOf(input));
        if (!lacked.isEmpty() && !isCallsDigest.test(fingerprint(input).get("digest").asText())) {
            throw new ConfigurationException(
                    "The input has a field that this code lacks: " + DurableMembers.listed(lacked)
                    + ". Deploy code that has it.");
        }
        return input;
    }

    /** A replayed result may gain or lose fields. Both at once look like a rename, which would read a value as 0. */
    public void refuseRename(Outcome stored, T value) {
        // Without an SDK's header, it is what a person has pasted, and may never have had the declared fields.
        boolean wasTyped = stored.headers().keySet().stream().anyMatch(name -> name.startsWith("semel-"));
        if (!wasTyped || value == null || value instanceof Outcome) {
            return;
        }
        JsonNode before = Wire.parse(stored.body());
        JsonNode now = jsonOf(value);
        List<String> lost = DurableMembers.unmatched(before, now);
        List<String> gained = DurableMembers.unmatched(now, before);
        if (!lost.isEmpty() && !gained.isEmpty()) {
            throw new NotStoredException("its result has lost " + DurableMembers.listed(lost) + " and gained "
                    + DurableMembers.listed(gained) + ", which looks like a rename. Deploy code that has the stored "
                    + "name, as a field or a JsonAlias", null);
        }
    }

    private JsonNode jsonOf(T value) {
        try {
            return Wire.parse(codec.writeEveryField(value, type, false).getBytes(UTF_8));
        } catch (IllegalArgumentException e) {
            // JsonInclude may hide a field that cannot be written.
            return Wire.parse(codec.encodeUnverified(value, type).body());
        }
    }

    /** An effect may have happened, so this never throws. */
    public Outcome encode(T result) {
        return encode(result, MAX_RESULT_BYTES);
    }

    private Outcome encode(T value, int maxBytes) {
        try {
            Outcome outcome = codec.encodeVerified(value, type)
                    .orElseGet(() -> codec.encodeUnverified(value, type).withHeader(NEEDS_TYPE, typeDigest()));
            return outcome.body().length <= maxBytes ? outcome : Outcome.notStored(NO_RESULT_STATUS);
        } catch (RuntimeException e) {
            return Outcome.notStored(NO_RESULT_STATUS);
        }
    }

    public boolean isUsable(Outcome outcome) {
        String misfit = outcome.headers().get(NEEDS_TYPE);
        return Outcomes.isStored(outcome) && (misfit == null || !misfit.equals(typeDigest()));
    }

    /** What every attempt gets, the first one too. */
    public T decode(Outcome outcome) {
        Refusals.throwIfRefusal(outcome);
        if (!isUsable(outcome)) {
            throw new NotStoredException(Outcomes.isStored(outcome)
                    ? "JSON does not restore its result as " + type.toCanonical() + ". Declare its exact type"
                    : "its result was too large or not JSON-serializable. Return an id or a small record", null);
        }
        return codec.decodeStep(outcome, type);
    }

    private String typeDigest() {
        return Digests.sha256Hex(type.toCanonical().getBytes(UTF_8));
    }
}
