package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.internal.stored.EmptyFields;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.List;
import java.util.UUID;

/** Claims a batch of rows in one call, and writes those that are granted. Imports and steps with items share it. */
abstract class ImportRound<R, E extends Exception> {
    static final int MAX_BATCH_SIZE = 256;

    private final SemelClient client;
    private final int rowsPerWrite;

    record Pending<R>(R value, ObjectNode claim) {
    }

    record Owned<R>(R value, ObjectNode command, Grant claim) {
        boolean isRepeat() {
            return claim.isRecovering() && claim.grant.path("attempt").asInt() > 1;
        }

        Pending<R> nextAttempt() {
            return new Pending<>(value, command.deepCopy().put("attempt_id", UUID.randomUUID().toString()));
        }
    }

    ImportRound(SemelClient client, int rowsPerWrite) {
        this.client = client;
        this.rowsPerWrite = rowsPerWrite;
    }

    /** Begins these rows, writes them, and gives the batch their reports. */
    abstract void write(ClaimBatch batch, List<Owned<R>> rows) throws E;

    /** Gets the answer for a row that is neither granted nor in progress. */
    abstract void skip(R row, JsonNode item);

    /** Whether the next write may start. If not, the other rows are released. */
    boolean goesOn() {
        return true;
    }

    /** Returns the rows to claim again: those that are in progress, and those that were released unstarted. */
    final List<Pending<R>> claimAndWrite(List<Pending<R>> pending) throws E {
        pending.forEach(row -> client.reports().admit(RecordId.fromJson(row.claim().get("record"))));
        Clock clock = client.newClock();
        List<JsonNode> items = pending.stream().map(row -> ClaimBatch.item("claim", row.claim())).toList();
        Iterator<JsonNode> answers = client.api().batch(items, false).iterator();
        List<Pending<R>> busy = new ArrayList<>();
        List<Owned<R>> owned = new ArrayList<>();
        for (Pending<R> row : pending) {
            JsonNode first = answers.next();
            JsonNode item = !EmptyFields.listAsFormer(row.claim(), first.path("claim")) ? first
                    : ClaimBatch.item("claim", client.api().call("claim", row.claim()));
            switch (item.path("claim").path("answer").asText()) {
                case "new" -> owned.add(new Owned<>(
                        row.value(), row.claim(), new Grant(client.api(), row.claim(), item.get("claim"))));
                case "in_progress" -> busy.add(row);
                default -> skip(row.value(), item);
            }
        }
        int at = 0;
        if (rowsPerWrite == 1 && owned.stream().filter(Owned::isRepeat).count() > 1) {
            // A kill uses up an attempt of every recovering row that is claimed. So these are released and claimed
            // singly, or a row that always kills the process would get the rows after it held.
            new ClaimBatch(client, owned.stream().map(Owned::claim).toList(), clock).close();
            for (; at < owned.size() && goesOn(); at++) {
                busy.addAll(claimAndWrite(List.of(owned.get(at).nextAttempt())));
            }
        } else if (!owned.isEmpty()) {
            try (ClaimBatch batch = new ClaimBatch(client, owned.stream().map(Owned::claim).toList(), clock)) {
                for (; at < owned.size() && goesOn(); at += rowsPerWrite) {
                    write(batch, owned.subList(at, Math.min(owned.size(), at + rowsPerWrite)));
                }
            }
        }
        owned.stream().skip(at).map(Owned::nextAttempt).forEach(busy::add);
        return busy;
    }
}
