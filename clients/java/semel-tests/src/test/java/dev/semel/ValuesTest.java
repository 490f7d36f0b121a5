package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.quicktheories.QuickTheory.qt;
import static org.quicktheories.generators.SourceDSL.doubles;
import static org.quicktheories.generators.SourceDSL.lists;
import static org.quicktheories.generators.SourceDSL.longs;
import static org.quicktheories.generators.SourceDSL.maps;
import static org.quicktheories.generators.SourceDSL.strings;

import com.fasterxml.jackson.annotation.JsonIgnore;
import com.fasterxml.jackson.annotation.JsonProperty;
import com.fasterxml.jackson.databind.JavaType;
import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.exception.NotStoredException;
import dev.semel.internal.Wire;
import dev.semel.internal.stored.MessageKeys;
import dev.semel.internal.values.ValueCodec;
import dev.semel.junit.SemelExtension;
import java.io.IOException;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.time.Instant;
import java.time.ZoneId;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import java.util.function.Function;
import java.util.function.LongFunction;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.quicktheories.core.Gen;
import org.quicktheories.generators.Generate;

/** Different requests never share a fingerprint, and a replay is the first result or nothing. */
@ExtendWith(SemelExtension.class)
class ValuesTest {
    private final ValueCodec codec = ValueCodec.DEFAULT;

    record WriteOnly(String to, @JsonProperty(access = JsonProperty.Access.WRITE_ONLY) long cents) {
    }

    record ReadOnly(@JsonProperty(access = JsonProperty.Access.READ_ONLY) Long id, Object more, Set<String> tags) {
    }

    record Ignoring(long cents, @JsonIgnore String trace) {
    }

    sealed interface Command {
    }

    record Deposit(long cents) implements Command {
    }

    record Withdrawal(long cents) implements Command {
    }

    record Masked(String card) {
        @Override
        public String card() {
            return "****";
        }
    }

    static class Bean {
        @JsonProperty(access = JsonProperty.Access.READ_ONLY)
        private Long id;
        private Long hidden;
        private Long pin;
        private final String rawName = "n";

        static Bean of(Long id, Long hidden, Long pin) {
            Bean bean = new Bean();
            bean.id = id;
            bean.hidden = hidden;
            bean.pin = pin;
            return bean;
        }

        public String getName() {
            return rawName;
        }

        @JsonIgnore
        public Long getPin() {
            return pin;
        }

        @JsonProperty
        public void setPin(Long pin) {
            this.pin = pin;
        }
    }

    private <T> T replay(T value, Class<T> declared) {
        JavaType type = codec.resultType(declared);
        return codec.decode(codec.encode(value, type), type);
    }

    @Test
    void differentRequestsHaveDifferentFingerprints() {
        List<LongFunction<Object>> shapes = List.of(n -> new WriteOnly("a", n), n -> Bean.of(1L, n, null),
                n -> Bean.of(1L, null, n), n -> Set.of(new WriteOnly("a", n)), n -> new Masked("4242" + n),
                n -> BigDecimal.valueOf(n, 25).add(BigDecimal.ONE), Deposit::new, Withdrawal::new);
        qt().withExamples(100).forAll(longs().all()).checkAssert(n -> assertThat(shapes.stream()
                .flatMap(shape -> Stream.of(shape.apply(n), shape.apply(n + 1))).map(codec::fingerprints))
                .doesNotHaveDuplicates());
    }

    @Test
    void aPayloadThatHidesNothingKeepsTheFingerprintOfItsJson() {
        for (Object payload : List.of(Bean.of(1L, null, null), new Ignoring(1, "t"), new BigDecimal("10.10"))) {
            assertThat(codec.fingerprints(payload).get(0)).isEqualTo(Fingerprint.ofJson(codec.writePayload(payload)));
        }
        assertThat(codec.writePayload(new WriteOnly("a", 999))).doesNotContain("999");
        assertThat(codec.fingerprints(new WriteOnly("a", 9), "/cents").get(0))
                .isEqualTo(codec.fingerprints(Map.of("to", "a")).get(0));
    }

    private static Gen<Object> values(int depth) {
        List<LongFunction<Object>> kinds = List.of(n -> n, n -> n % 100, n -> (int) n, n -> (float) n,
                n -> new UUID(n, n), n -> BigDecimal.valueOf(n, 2), BigInteger::valueOf, n -> n > 0,
                n -> Instant.ofEpochSecond((int) n).atZone(ZoneId.of("Europe/Berlin")));
        Gen<String> text = strings().betweenCodePoints(0, 0x200).ofLengthBetween(0, 4);
        Gen<Object> scalars = longs().all().zip(Generate.pick(kinds), (n, kind) -> kind.apply(n))
                .mix(doubles().any().map(number -> number), 10).mix(text.map(one -> one), 10);
        return depth == 0 ? scalars : Generate.oneOf(scalars,
                lists().of(values(depth - 1)).ofSizeBetween(0, 3).map(list -> list),
                maps().of(text, values(depth - 1)).ofSizeBetween(0, 3).map(map -> map));
    }

    @Test
    void aReplayHasTheSameValueAndType() {
        qt().withExamples(200).forAll(values(2)).checkAssert(value -> {
            assertThat(replay(value, Object.class)).isEqualTo(value);
            ReadOnly result = new ReadOnly(7L, value, Set.of("a", "b", "c"));
            assertThat(replay(result, ReadOnly.class)).isEqualTo(result);
        });
        assertThat(replay(Bean.of(7L, null, null), Bean.class).id).isEqualTo(7);
        RunRequest request = Fixtures.request("values").build();
        Object first = Fixtures.client().runOnce(request, Object.class, claim -> Map.of("größe", 1L)).value();
        assertThat(Fixtures.client().runOnce(request, Object.class, claim -> null).value()).isEqualTo(first);
    }

    @Test
    void aResultThatWouldChangeIsNotReplayed() {
        assertThrows(NotStoredException.class, () -> replay(new WriteOnly("a", 1), WriteOnly.class));
        assertThrows(NotStoredException.class, () -> replay(Bean.of(1L, 2L, null), Bean.class));
        for (Object value : List.of(new Deposit(1), Map.of(1, 2), Set.of(1), "\ud800")) {
            assertThrows(NotStoredException.class, () -> replay(value, Object.class));
        }
    }

    @Test
    void messageIdsMatchThePublishedVectors() throws IOException {
        JsonNode vectors = Wire.JSON.readTree(Fixtures.ROOT.resolve("tests/vectors/message-keys.json").toFile());
        Map<String, Function<String, Object>> forms = Map.of("text", text -> text, "integer", Long::valueOf,
                "bytes_hex", HexFormat.of()::parseHex, "uuid", UUID::fromString);
        assertThat(vectors.get("cases")).isNotEmpty().allSatisfy(vector -> {
            String form = vector.fieldNames().next();
            Object id = forms.get(form).apply(vector.get(form).asText());
            if (vector.hasNonNull("key")) {
                assertThat(MessageKeys.of(id)).isEqualTo(vector.get("key").asText());
            } else {
                assertThrows(IllegalArgumentException.class, () -> MessageKeys.of(id));
            }
        });
        for (Object id : Arrays.asList(null, 1.5, true, "\ud800")) {
            assertThrows(IllegalArgumentException.class, () -> MessageKeys.of(id));
        }
        assertThat(MessageConsumer.create(Fixtures.client())
                .process(r -> r.operation("values").key("Köln-1:500").payload(1), claim -> { }).cause()).isEmpty();
    }

    @Test
    void aFailureStoresOnlyItsType() {
        RunRequest request = Fixtures.request("values").key("fails").build();
        assertThrows(NumberFormatException.class,
                () -> Fixtures.client().runOnce(request, int.class, claim -> Integer.parseInt("secret")));
        assertThat(Fixtures.get("values", "fails").path("reason").asText()).endsWith("NumberFormatException");
    }
}
