package dev.semel;

import static java.util.Objects.requireNonNull;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.SemelException;
import dev.semel.internal.Throwables;
import dev.semel.internal.Wire;
import dev.semel.internal.stored.DownstreamUuid;
import dev.semel.internal.stored.EmptyFields;
import dev.semel.internal.transport.Api;
import dev.semel.internal.values.Rows;
import java.time.Duration;
import java.util.ArrayList;
import java.util.EnumMap;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import java.util.function.BiConsumer;
import java.util.function.Consumer;

/**
 * Imports each row at most once, with one call for each write. To resume, run it again on the same input.
 * A crash leaves only the rows of the current write indeterminate. Only one batch is held in memory.
 * Under {@link OnFailure#RESEND} and {@link OnFailure#RETRY}, about a second's worth of writes share a call, and the
 * next run repeats them after a crash.
 *
 * <p>A batch is read before its first write. If that changes an earlier row, as with a reused object or a cursor, the
 * import throws a {@link ConfigurationException}. Give it a copy of each row, or a batch size of 1.
 */
public final class Importer<R> {
    private static final int MAX_BATCH_SIZE = 256;
    /** A batch ends early at this size of kept requests, so that its claims fit into one call. */
    private static final int MAX_BATCH_KEPT_BYTES = 1 << 20;
    private static final long POLL_NANOS = 250_000_000;

    private final SemelClient client;
    private final BiConsumer<R, RunRequest.Builder> request;
    private final Consumer<Result<R>> listener;
    private final int batchSize;
    private final Duration maxWait;

    private Importer(Builder<R> builder) {
        client = builder.client;
        request = requireNonNull(builder.request, "Set request: it gives each row its operation, key and payload");
        listener = builder.listener;
        batchSize = builder.batchSize;
        maxWait = builder.maxWait;
    }

    /** A row that this run owns. */
    public record Row<R>(R value, String downstreamKey, long fence) {
        /** See {@link Claim#downstreamUuid()}. */
        public UUID downstreamUuid() {
            return downstreamUuid("");
        }

        /** See {@link Claim#downstreamUuid(String)}. */
        public UUID downstreamUuid(String step) {
            return DownstreamUuid.of(downstreamKey, step);
        }
    }

    /** What became of a row. The detail explains an invalid, skipped or indeterminate one, and may be empty. */
    public record Result<R>(R value, ImportStatus status, String detail) {
    }

    /** Writes a row or a batch. What it wrote must be durable when it returns. */
    @FunctionalInterface
    public interface Sink<T, E extends Exception> {
        void write(T rows) throws E;
    }

    private record Pending<R>(R value, ObjectNode claim) {
    }

    private record Owned<R>(R value, ObjectNode command, Grant claim) {
        boolean isRepeat() {
            return claim.isRecovering() && claim.grant.path("attempt").asInt() > 1;
        }

        Pending<R> nextAttempt() {
            return new Pending<>(value, command.deepCopy().put("attempt_id", UUID.randomUUID().toString()));
        }

        Row<R> row() {
            return new Row<>(value, claim.downstreamKey(), claim.fence);
        }
    }

    public static <R> Builder<R> builder(SemelClient client) {
        return new Builder<>(client);
    }

    /** Writes new rows one at a time. An exception stops the import and makes that one row indeterminate. */
    public <E extends Exception> ImportSummary run(Iterable<? extends R> rows, Sink<Row<R>, E> sink) throws E {
        return new Run<E>(1, group -> sink.write(group.get(0))).importAll(rows.iterator());
    }

    /** Writes new rows a batch at a time. An exception stops the import and makes that batch indeterminate. */
    public <E extends Exception> ImportSummary runBatches(Iterable<? extends R> rows, Sink<List<Row<R>>, E> sink)
            throws E {
        return new Run<>(batchSize, sink).importAll(rows.iterator());
    }

    private final class Run<E extends Exception> {
        private final int rowsPerWrite;
        private final Sink<List<Row<R>>, E> sink;
        private final Map<ImportStatus, Long> counts = new EnumMap<>(ImportStatus.class);
        private final List<Result<R>> results = new ArrayList<>();

        Run(int rowsPerWrite, Sink<List<Row<R>>, E> sink) {
            this.rowsPerWrite = rowsPerWrite;
            this.sink = sink;
        }

        ImportSummary importAll(Iterator<? extends R> rows) throws E {
            while (rows.hasNext()) {
                importBatch(readBatch(rows));
                // The listener runs while nothing is owned, so its failure cannot leave a row in doubt.
                for (Result<R> result : results) {
                    counts.merge(result.status(), 1L, Long::sum);
                    listener.accept(result);
                }
                results.clear();
            }
            return new ImportSummary(counts);
        }

        private List<Pending<R>> readBatch(Iterator<? extends R> rows) {
            List<Pending<R>> batch = new ArrayList<>();
            List<RecordId> ids = new ArrayList<>();
            int keptBytes = 0;
            // So many rows of the batch came before the latest read. A cursor moves in hasNext.
            int exposed = 0;
            for (int read = 0; read < batchSize && keptBytes < MAX_BATCH_KEPT_BYTES; read++) {
                exposed = batch.size();
                if (read > 0 && !rows.hasNext()) {
                    break;
                }
                R row = rows.next();
                try {
                    RunRequest run = requestOf(row);
                    ObjectNode claim = client.prepare(run.requireNoReceipt());
                    keptBytes += claim.has("kept_request") ? Wire.bytes(claim.get("kept_request")).length : 0;
                    batch.add(new Pending<>(row, claim));
                    ids.add(run.id());
                } catch (IllegalArgumentException | SemelException e) {
                    if (e instanceof SemelException semel && !semel.code().equals("request_too_large")) {
                        throw e;
                    }
                    results.add(new Result<>(row, ImportStatus.INVALID, e.getMessage()));
                }
            }
            for (int at = 0; at < exposed; at++) {
                requireIntact(batch.get(at), ids.get(at), at == 0);
            }
            return batch;
        }

        private RunRequest requestOf(R row) {
            return RunRequest.ofMessage(r -> request.accept(row, r));
        }

        /** Such a row would be written with the values of a later one. One payload stands for those of its batch. */
        private void requireIntact(Pending<R> row, RecordId id, boolean comparesPayload) {
            RuntimeException cause = null;
            try {
                RunRequest again = requestOf(row.value());
                if (!Rows.isReadOnce(row.value()) && again.id().equals(id) && (!comparesPayload
                        || client.prepare(again).get("fingerprints").equals(row.claim().get("fingerprints")))) {
                    return;
                }
            } catch (RuntimeException e) {
                cause = e;
            }
            var error = new ConfigurationException("Reading the next row of the import changes an earlier one, as a "
                    + "reused object, a cursor or an iterator does. Pass a copy of each row, or set batchSize(1).");
            Optional.ofNullable(cause).ifPresent(error::addSuppressed);
            throw error;
        }

        private void importBatch(List<Pending<R>> batch) throws E {
            long waitUntil = System.nanoTime() + maxWait.toNanos();
            List<Pending<R>> pending = batch;
            while (!pending.isEmpty()) {
                // Rows are busy when they repeat a key of this batch, or when a killed run's lease has yet to lapse.
                List<Pending<R>> busy = claimAndWrite(pending);
                if (busy.size() == pending.size()) {
                    if (System.nanoTime() - waitUntil >= 0) {
                        busy.forEach(row -> results.add(new Result<>(row.value(), ImportStatus.IN_PROGRESS, "")));
                        return;
                    }
                    Api.sleep(POLL_NANOS);
                }
                pending = busy;
            }
        }

        private List<Pending<R>> claimAndWrite(List<Pending<R>> pending) throws E {
            pending.forEach(row -> client.reports().admit(RecordId.fromJson(row.claim().get("record"))));
            Clock clock = client.newClock();
            List<JsonNode> items = pending.stream().map(row -> Wire.item("claim", row.claim())).toList();
            Iterator<JsonNode> answers = client.api().batch(items, false).iterator();
            List<Pending<R>> busy = new ArrayList<>();
            List<Owned<R>> owned = new ArrayList<>();
            for (Pending<R> row : pending) {
                JsonNode first = answers.next();
                JsonNode item = !EmptyFields.listAsFormer(row.claim(), first.path("claim")) ? first
                        : Wire.item("claim", client.api().call("claim", row.claim()));
                switch (item.path("claim").path("answer").asText()) {
                    case "new" -> owned.add(new Owned<>(
                            row.value(), row.claim(), new Grant(client.api(), row.claim(), item.get("claim"))));
                    case "in_progress" -> busy.add(row);
                    default -> results.add(skipped(row.value(), item));
                }
            }
            if (rowsPerWrite == 1 && owned.stream().filter(Owned::isRepeat).count() > 1) {
                // A kill uses up an attempt of every recovering row that is claimed. So these are released and claimed
                // singly, or a row that always kills the process would get the rows after it held.
                new ClaimBatch(client, owned.stream().map(Owned::claim).toList(), clock).close();
                for (Owned<R> row : owned) {
                    busy.addAll(claimAndWrite(List.of(row.nextAttempt())));
                }
            } else if (!owned.isEmpty()) {
                try (ClaimBatch batch = new ClaimBatch(client, owned.stream().map(Owned::claim).toList(), clock)) {
                    for (int at = 0; at < owned.size(); at += rowsPerWrite) {
                        write(batch, owned.subList(at, Math.min(owned.size(), at + rowsPerWrite)));
                    }
                }
            }
            return busy;
        }

        private void write(ClaimBatch batch, List<Owned<R>> claimed) throws E {
            batch.begin(claimed.stream().map(Owned::claim).toList());
            List<Owned<R>> group = new ArrayList<>();
            for (Owned<R> row : claimed) {
                if (batch.isCancelled(row.claim())) {
                    results.add(new Result<>(row.value(), ImportStatus.INVALID, Grant.CANCELLED));
                } else {
                    group.add(row);
                }
            }
            if (group.isEmpty()) {
                return;
            }
            try {
                sink.write(group.stream().map(Owned::row).toList());
            } catch (Throwable e) {
                if (!Throwables.provesNoEffect(e)) {
                    group.forEach(row -> batch.suspend(row.claim(), e));
                    throw e;
                }
                String evidence = Throwables.unwrap(e).getMessage();
                for (Owned<R> row : group) {
                    batch.release(row.claim(), evidence);
                    results.add(new Result<>(row.value(), ImportStatus.NO_EFFECT, evidence));
                }
                return;
            }
            for (Owned<R> row : group) {
                batch.complete(row.claim());
                results.add(new Result<>(row.value(), ImportStatus.IMPORTED, ""));
            }
        }

        private Result<R> skipped(R row, JsonNode item) {
            if (item.has("refused")) {
                SemelException error = Wire.error(item.get("refused"));
                if (!error.code().equals("invalid_argument")) {
                    throw error;
                }
                return new Result<>(row, ImportStatus.INVALID, error.getMessage());
            }
            String reason = item.path("claim").path("reason").asText("");
            ImportStatus status = switch (Wire.text(item.path("claim"), "answer")) {
                case "completed" -> ImportStatus.ALREADY_IMPORTED;
                case "expired" -> reason.equals("too_old") || reason.equals(Grant.CANCELLED)
                        ? ImportStatus.INVALID : ImportStatus.ALREADY_IMPORTED;
                case "conflict" -> ImportStatus.CONFLICT;
                case "indeterminate" -> ImportStatus.INDETERMINATE;
                default -> throw Wire.malformed("answer");
            };
            String held = item.path("claim").path("held").asText("");
            return new Result<>(row, status, held.isEmpty() ? reason : reason + " (held: " + held + ")");
        }
    }

    /** Configures an importer. Only {@code request} is required. */
    public static final class Builder<R> {
        private final SemelClient client;
        private BiConsumer<R, RunRequest.Builder> request;
        private Consumer<Result<R>> listener = result -> { };
        private int batchSize = MAX_BATCH_SIZE;
        private Duration maxWait = Duration.ofSeconds(60);

        private Builder(SemelClient client) {
            this.client = requireNonNull(client, "client");
        }

        /**
         * Gives a row its operation, key and payload. Take them from the row's content, not its position: this is
         * called twice for a row, to see whether a later read has changed it.
         */
        public Builder<R> request(BiConsumer<R, RunRequest.Builder> request) {
            this.request = request;
            return this;
        }

        /** Called for each row once its batch is recorded, for progress and error reports. */
        public Builder<R> listener(Consumer<Result<R>> listener) {
            this.listener = requireNonNull(listener, "listener");
            return this;
        }

        /** The rows that are claimed together, and that {@code runBatches} writes at once. Default and maximum: 256. */
        public Builder<R> batchSize(int batchSize) {
            if (batchSize < 1 || batchSize > MAX_BATCH_SIZE) {
                throw new IllegalArgumentException("batchSize must be between 1 and " + MAX_BATCH_SIZE);
            }
            this.batchSize = batchSize;
            return this;
        }

        /** How long a batch waits for rows that another run owns. Default: 60 seconds. */
        public Builder<R> maxWait(Duration maxWait) {
            this.maxWait = RunRequest.duration("maxWait", maxWait, 0);
            return this;
        }

        public Importer<R> build() {
            return new Importer<>(this);
        }
    }
}
