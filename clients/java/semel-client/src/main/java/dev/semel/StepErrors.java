package dev.semel;

import java.util.Collections;
import java.util.Set;
import java.util.WeakHashMap;

/** The errors of steps outside durable functions. They say nothing about the effects of the other steps. */
final class StepErrors {
    private static final Set<Throwable> THROWN =
            Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));

    private StepErrors() {
    }

    static void add(Throwable error) {
        THROWN.add(error);
    }

    static boolean contains(Throwable error) {
        return THROWN.contains(error);
    }
}
