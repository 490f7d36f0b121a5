package dev.semel;

import java.util.Iterator;
import java.util.List;
import java.util.stream.IntStream;

/** Lists of numbers in which reading a row changes the one before. */
enum ChangingRows implements Iterable<Object> {
    REUSED_OBJECT(10), SHARED_BUFFER(10), GROUPS(10),
    /** Like a result set, it moves in {@code hasNext}, and has no values after its last row. */
    CURSOR(10), CURSOR_WITH_ONE_ROW(1);

    private final int size;

    record Buffered(int id, int[] buffer) {
    }

    record Group(int id, Iterator<Integer> members) {
    }

    ChangingRows(int size) {
        this.size = size;
    }

    @Override
    public Iterator<Object> iterator() {
        int[] current = {-1};
        boolean isCursor = this == CURSOR || this == CURSOR_WITH_ONE_ROW;
        return new Iterator<>() {
            private int next;

            @Override
            public boolean hasNext() {
                if (isCursor) {
                    current[0] = next < size ? next : -1;
                }
                return next < size;
            }

            @Override
            public Object next() {
                current[0] = next++;
                return switch (ChangingRows.this) {
                    case SHARED_BUFFER -> new Buffered(current[0], current);
                    case GROUPS -> new Group(current[0], IntStream.generate(() -> current[0]).iterator());
                    default -> current;
                };
            }
        };
    }

    int idOf(Object row) {
        return row instanceof Buffered one ? one.id() : row instanceof Group group ? group.id() : contentOf(row);
    }

    int contentOf(Object row) {
        int content = row instanceof Buffered one ? one.buffer()[0]
                : row instanceof Group group ? group.members().next() : ((int[]) row)[0];
        if (content < 0) {
            throw new IllegalStateException("The cursor is past its last row");
        }
        return content;
    }

    List<Integer> contents() {
        return IntStream.range(0, size).boxed().toList();
    }
}
