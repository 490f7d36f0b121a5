package dev.semel.internal.values;

import static org.assertj.core.api.Assertions.assertThat;

import dev.semel.internal.Wire;
import java.math.BigDecimal;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.Date;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.TreeMap;
import java.util.UUID;
import java.util.concurrent.TimeUnit;
import java.util.function.UnaryOperator;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;

class RowsTest {
    record Payout(int id, Object lines) {
    }

    record Refund(int id, Object lines) {
    }

    /** It has no equals, and what is not its value differs each time. */
    static final class Opaque {
        private final Object lock = new Object();
        private final transient UUID cache = UUID.randomUUID();
        private Object value;

        Opaque(Object value) {
            this.value = value;
        }
    }

    /** New objects, no two of which are equal. */
    private static List<Object> values() {
        return Arrays.asList(null, 1, 2, "1", "", true, 'a', new BigDecimal("1.5"), new UUID(0, 1), new UUID(0, 2),
                Instant.ofEpochMilli(1), new Date(1), new Date(2), TimeUnit.DAYS, TimeUnit.HOURS, Path.of("a"),
                Path.of("b"), new byte[] {1}, new byte[] {2}, new int[] {1}, new int[] {2}, new String[] {"a"},
                new String[] {"b"}, ByteBuffer.wrap(new byte[] {1}), ByteBuffer.wrap(new byte[] {2}), List.of(),
                List.of(1, 2), List.of(2, 1), List.of(List.of(1), 2), List.of(List.of(1, 2)), List.of("a", "b"),
                List.of("ab", ""), Set.of(1, 2), Set.of(1, 3), Map.of(), Map.of("a", 1), Map.of("a", 2), Map.of("b", 1),
                Map.of("a", 1, "b", 2), Map.of("a", 2, "b", 1), Map.entry("a", 1), Map.entry("a", 2), Optional.empty(),
                Optional.of(1), Optional.of(2), Wire.object().put("a", 1), Wire.object().put("a", 2), new Payout(1, 1),
                new Refund(1, 1), Collections.unmodifiableList(List.of(7)), Collections.unmodifiableList(List.of(8)));
    }

    @Test
    void rowsAreToldApartByTheirValues() {
        for (UnaryOperator<Object> wrap : List.<UnaryOperator<Object>>of(value -> value, Opaque::new,
                value -> new Payout(1, Map.of("all", Collections.singletonList(value))))) {
            assertThat(values().stream().map(wrap).map(Rows::digest).toList()).doesNotHaveDuplicates()
                    .allMatch(digest -> digest >= 0)
                    .isEqualTo(values().stream().map(wrap).map(Rows::digest).toList());
        }
    }

    @Test
    void neitherTheKindOfAContainerNorTheOrderOfASetCounts() {
        List<Payout> payouts = List.of(new Payout(1, "a"), new Payout(2, "b"), new Payout(3, "c"));
        assertThat(Rows.digest(new LinkedHashSet<>(payouts)))
                .isEqualTo(Rows.digest(new LinkedHashSet<>(payouts.reversed())));
        assertThat(Rows.digest(payouts)).isEqualTo(Rows.digest(new ArrayList<>(payouts)));
        TreeMap<String, Integer> descending = new TreeMap<>(Collections.reverseOrder());
        descending.putAll(Map.of("a", 1, "b", 2));
        assertThat(Rows.digest(descending)).isEqualTo(Rows.digest(new HashMap<>(descending)));
    }

    @Test
    void onlyTheOutermostValuesOfACycleOrAHugeRowAreRead() {
        Opaque cycle = new Opaque(null);
        cycle.value = Set.of(cycle, Collections.nCopies(Integer.MAX_VALUE, cycle));
        assertThat(Rows.digest(new Payout(1, cycle))).isNegative()
                .isNotEqualTo(Rows.digest(new Payout(2, cycle)));
    }

    @Test
    void aRowWithAnIteratorOrAStreamCanBeReadOnlyOnce() {
        assertThat(List.of(Stream.of(1), List.of(1).iterator(), new Payout(1, Stream.of(1)),
                Map.entry(1, List.of(1).iterator()), Map.of("lines", Stream.of(1)))).allMatch(Rows::isReadOnce);
        assertThat(values()).noneMatch(Rows::isReadOnce);
    }
}
