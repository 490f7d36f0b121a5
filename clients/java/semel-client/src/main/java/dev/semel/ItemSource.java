package dev.semel;

import dev.semel.exception.ConfigurationException;
import dev.semel.internal.Log;
import dev.semel.internal.stored.CallNames;
import dev.semel.internal.values.Rows;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.BooleanSupplier;
import java.util.function.Function;

/** Reads the items of {@link Steps#each}, and leaves out those that have finished or have been read before. */
final class ItemSource<I> {
    /** After skipping so many items in a row, it looks whether the attempt goes on. */
    private static final int MAX_SKIPS = 256;

    /** What has ended it early, or null. A {@code LaterException} is a pause. */
    Throwable error;
    /** The first id that two different items have had, or null. */
    String conflict;

    private final String step;
    private final Iterable<I> items;
    private final Function<I, List<String>> id;
    private final BooleanSupplier goesOn;
    /** The digest of each item that was read, and null for a finished one that was not. */
    private final Map<ShortKey, Long> known = new HashMap<>();
    private Iterator<I> iterator;
    private Row<I> ahead;
    private boolean hasEnded;
    private boolean hasChecked;

    /**
     * An item as the application has given it.
     *
     * @param suffix follows the step's downstream key in the key of its record
     * @param isRetried whether this pass has tried it before
     */
    record Row<I>(I value, List<String> ids, String suffix, long digest, boolean isRetried) {
        String name() {
            return DurableStep.labelOf(ids);
        }

        Row<I> retried() {
            return new Row<>(value, ids, suffix, digest, true);
        }
    }

    /** 128 bits of the hash that ends an item's key. */
    private record ShortKey(long high, long low) {
        private static final int DIGITS = 16;

        static ShortKey of(String key) {
            int end = key.length();
            return new ShortKey(HexFormat.fromHexDigitsToLong(key, end - 2 * DIGITS, end - DIGITS),
                    HexFormat.fromHexDigitsToLong(key, end - DIGITS, end));
        }
    }

    ItemSource(String step, Iterable<I> items, Function<I, List<String>> id, BooleanSupplier goesOn) {
        this.step = step;
        this.items = items;
        this.id = id;
        this.goesOn = goesOn;
    }

    void skip(String finishedKey) {
        known.put(ShortKey.of(finishedKey), null);
    }

    /** The next item that may have to run, or null. */
    Row<I> read() {
        try {
            for (int skips = 1; !hasEnded && error == null; skips++) {
                iterator = iterator == null ? items.iterator() : iterator;
                hasEnded = !iterator.hasNext();
                Row<I> row = hasEnded ? null : unlessKnown(iterator.next());
                if (row != null || skips % MAX_SKIPS == 0 && !goesOn.getAsBoolean()) {
                    return row;
                }
            }
        } catch (Exception e) {
            error = e;
        }
        return null;
    }

    /** Gives an item only after the next is read, so that {@link #requireIntact} can tell whether that changed it. */
    Row<I> readBehind() {
        Row<I> row = ahead == null ? read() : ahead;
        ahead = row == null ? null : read();
        return row;
    }

    /** Running items may change what they share, so only the first item's values are compared. */
    void requireIntact(Row<I> row) {
        boolean isFirst = !hasChecked;
        hasChecked = true;
        RuntimeException cause = null;
        try {
            if (!Rows.isReadOnce(row.value()) && id.apply(row.value()).equals(row.ids())
                    && (!isFirst || Rows.digest(row.value()) == row.digest())) {
                return;
            }
        } catch (RuntimeException e) {
            // A cursor has passed its last row, for example.
            cause = e;
        }
        var changed = new ConfigurationException("Reading the next item of the step '" + step + "' changes the item '"
                + row.name() + "', as a reused object, a cursor or an iterator does. Pass a copy of each item, or use "
                + "a limit of 1.");
        Optional.ofNullable(cause).ifPresent(changed::addSuppressed);
        throw changed;
    }

    private Row<I> unlessKnown(I value) {
        List<String> ids = id.apply(value);
        Row<I> row = new Row<>(value, ids, CallNames.stepSuffix(ids), Rows.digest(value), false);
        if (row.name().isEmpty()) {
            throw new ConfigurationException("An item of the step '" + step + "' has an empty id. Give it one.");
        }
        ShortKey key = ShortKey.of(row.suffix());
        boolean isNew = !known.containsKey(key);
        Long first = known.putIfAbsent(key, row.digest());
        if (first != null && (first != row.digest() || first < 0 || Rows.isReadOnce(value))) {
            Log.warn("The step '" + step + "' skips an item, because another one has its id '" + row.name() + "'");
            conflict = conflict == null ? row.name() : conflict;
        }
        return isNew ? row : null;
    }
}
