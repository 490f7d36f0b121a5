package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.NoEffectException;
import dev.semel.exception.UnrecordedException;
import dev.semel.junit.SemelExtension;
import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

@ExtendWith(SemelExtension.class)
class ImporterTest {
    private final String operation = UUID.randomUUID().toString();
    private final List<String> written = new ArrayList<>();

    private Importer.Builder<String> importer(SemelClient client) {
        return Importer.<String>builder(client)
                .request((row, r) -> r.operation(operation).key(row.split("=")[0]).payload(row));
    }

    @Test
    void resumesAfterAFailureWithoutWritingARowTwice() {
        List<String> rows = IntStream.range(0, 600).mapToObj(Integer::toString).toList();
        Importer<String> importer = importer(Fixtures.client()).build();
        assertThrows(IOException.class, () -> importer.run(rows, row -> {
            written.add(row.value());
            if (row.value().equals("30")) {
                throw new IOException("timed out");
            }
        }));
        ImportSummary summary = importer.runBatches(rows, batch -> batch.forEach(row -> written.add(row.value())));
        assertThat(written).isEqualTo(rows);
        assertThat(summary.counts()).isEqualTo(Map.of(
                ImportStatus.ALREADY_IMPORTED, 30L, ImportStatus.INDETERMINATE, 1L, ImportStatus.IMPORTED, 569L));
        assertThat(summary.isComplete()).isFalse();
    }

    @Test
    void reportsEachKindOfRowDespiteLostAnswers() {
        Fixtures.abandon(Fixtures.request(operation).key("crashed").payload("crashed").build());
        List.of("claim", "begin", "complete", "release").forEach(Fixtures.KIT::loseAnswer);
        List<String> results = new ArrayList<>();
        importer(Fixtures.client())
                .listener(result -> results.add(result.value() + " " + result.status()))
                .build()
                .run(List.of("a=1", "a=1", "a=2", "=3", "crashed", "skip"), row -> {
                    if (row.value().equals("skip")) {
                        throw new NoEffectException("rejected");
                    }
                    written.add(row.value());
                });
        assertThat(written).containsExactly("a=1");
        assertThat(results).containsExactlyInAnyOrder("a=1 IMPORTED", "a=1 ALREADY_IMPORTED", "a=2 CONFLICT",
                "=3 INVALID", "crashed INDETERMINATE", "skip NO_EFFECT");
    }

    @ParameterizedTest
    @EnumSource
    void rowsThatALaterReadChangesAreRefusedUnlessTheyComeOneAtATime(ChangingRows rows) {
        Importer.Builder<Object> builder = Importer.builder(Fixtures.client()).request((row, r) -> r
                .operation(operation).key("" + rows.idOf(row)).payload(rows == ChangingRows.SHARED_BUFFER ? row : 1));
        List<Integer> sent = new ArrayList<>();
        Importer.Sink<Importer.Row<Object>, RuntimeException> sink = row -> sent.add(rows.contentOf(row.value()));
        assertThat(assertThrows(ConfigurationException.class, () -> builder.build().run(rows, sink)))
                .hasMessageContaining("batchSize(1)");
        assertThat(sent).isEmpty();
        assertThat(builder.batchSize(1).build().run(rows, sink).isComplete()).isTrue();
        assertThat(sent).isEqualTo(rows.contents());
    }

    @Test
    void onlyTheRowInFlightWouldBeInDoubtAfterAKill() {
        List<String> rows = List.of("a", "b", "c");
        importer(Fixtures.client()).build().run(rows, row -> written.add(rows.stream()
                .map(key -> Fixtures.get(operation, key))
                .map(found -> found.path("phase").asText(found.path("state").asText())).toList().toString()));
        assertThat(written).containsExactly(
                "[begun, staged, staged]", "[completed, begun, staged]", "[completed, completed, begun]");
    }

    @Test
    void anOutageBetweenRowsStartsNoFurtherRowAndBlocksNone() throws Exception {
        List<String> rows = List.of("a", "b", "c");
        Fixtures.KIT.loseAnswer("complete");
        try (SemelClient hasty = Fixtures.KIT.clientBuilder().reportTimeout(Duration.ofMillis(1)).build()) {
            assertThrows(UnrecordedException.class,
                    () -> importer(hasty).build().run(rows, row -> written.add(row.value())));
            assertThat(written).containsExactly("a");
            Fixtures.await(() -> hasty.reports().size() == 0);
        }
        importer(Fixtures.client()).build().run(rows, row -> written.add(row.value()));
        assertThat(written).isEqualTo(rows);
    }

    @Test
    void renewsABatchAndLeavesItsRowsToIt() throws Exception {
        Fixtures.setPolicy(operation, "lease_ms_default", 3000);
        Importer<String> importer = importer(Fixtures.client()).maxWait(Duration.ZERO).build();
        JsonNode get = new RecordId(null, null, operation, "a").command();
        Callable<JsonNode> deadline = () -> Fixtures.client().api().call("get", get).get("lease_deadline");
        ImportSummary summary = importer.run(List.of("a"), row -> {
            JsonNode first = deadline.call();
            Fixtures.await(() -> !deadline.call().equals(first));
            assertThat(importer.run(List.of("a"), twin -> { }).count(ImportStatus.IN_PROGRESS)).isOne();
        });
        assertThat(summary.isComplete()).isTrue();
    }
}
