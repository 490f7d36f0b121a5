package dev.semel;

import java.util.ArrayList;
import java.util.Collection;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;

/**
 * A bulkhead for the worker: it decides which due calls start, so that no function or call stops the others.
 *
 * <p>A call whose last attempts have lapsed is a <i>suspect</i>, because it may have killed their processes. It runs
 * alone. Any crash gives every running call one lapse, so those with only one start together, apart from the rest.
 * While other calls are due too, suspects get about half of the time.
 *
 * <p>A mailing may run for hours. So a call gives up its slot a moment after it has begun a step with items, and goes
 * on. Times are in milliseconds.
 */
final class DurableSlots {
    static final int SLOTS = 8;
    /** A step with items keeps its slot for this long, so that short ones stay within {@link #SLOTS}. */
    static final long ASIDE_AFTER = 1000;
    /** How many calls may run without a slot. Further ones keep theirs. */
    private static final int MAX_ASIDE = 64;
    /** If there are several functions, this many slots are kept for those that have none. */
    private static final int RESERVED = 2;
    /** A suspect and another call wait this long for each other, for each lapse after the first, in case one hangs. */
    private static final long APART = 10_000;
    private static final long MAX_APART = 60_000;
    private static final long FIRST_APART = 2_000;

    /** Each call, with the time at which it started. */
    private final Map<Call, Long> running = new HashMap<>();
    /** The running calls that have begun a step with items, each with the time at which it gives up its slot. */
    private final Map<Call, Long> aside = new LinkedHashMap<>();
    /** The suspect that waits for the running calls to end, or null. */
    private Call waiting;
    private Long suspectsSince;
    private long othersUntil = Long.MIN_VALUE;

    record Call(RecordId id, Object function, int lapses) {
        long apart() {
            return lapses > 1 ? Math.min((lapses - 1) * APART, MAX_APART) : FIRST_APART;
        }
    }

    synchronized Set<Call> running() {
        return Set.copyOf(running.keySet());
    }

    /** Whether a call of this function, one of so many, could start now. */
    synchronized boolean isOpenTo(Object function, int functions, long now) {
        return isOpen(now) && hasRoom(function, functions, now);
    }

    /** Gives slots to the calls that may start. */
    synchronized List<Call> take(Collection<Call> due, int functions, long now) {
        List<Call> taken = new ArrayList<>();
        List<RecordId> ids = running.keySet().stream().map(Call::id).toList();
        List<Call> idle = due.stream().filter(call -> !ids.contains(call.id())).toList();
        for (Call call : isOpen(now) ? choose(idle, now) : List.<Call>of()) {
            if (hasRoom(call.function(), functions, now)) {
                running.put(call, now);
                taken.add(call);
            }
        }
        return taken;
    }

    synchronized void release(Call call) {
        running.remove(call);
        aside.remove(call);
    }

    /** Returns whether this is the call's first step with items. */
    synchronized boolean stepAside(Call call, long now) {
        return running.containsKey(call) && aside.putIfAbsent(call, now + ASIDE_AFTER) == null;
    }

    synchronized int free(long now) {
        return SLOTS - inSlots(now).size();
    }

    private Set<Call> inSlots(long now) {
        Set<Call> calls = new HashSet<>(running.keySet());
        aside.keySet().stream().filter(call -> now >= aside.get(call)).limit(MAX_ASIDE).forEach(calls::remove);
        return calls;
    }

    private List<Call> choose(List<Call> due, long now) {
        List<Call> others = due.stream().filter(call -> call.lapses() == 0).toList();
        Call suspect = due.stream().filter(call -> call.lapses() > 0)
                .min(Comparator.comparing(Call::lapses)).orElse(null);
        boolean hasWaited = waiting != null;
        boolean isTheirTurn = hasWaited || suspectsSince != null && now < suspectsSince + APART;
        waiting = null;
        if (suspect != null && (isTheirTurn || others.isEmpty()) && isClearFor(suspect, now)) {
            suspectsSince = Objects.requireNonNullElse(suspectsSince, now);
            return suspect.lapses() > 1 ? List.of(suspect) : due.stream().filter(call -> call.lapses() == 1).toList();
        }
        if (suspect != null && hasWaited) {
            waiting = suspect;
            return List.of();
        }
        if (suspectsSince != null) {
            othersUntil = now + Math.min(now - suspectsSince, MAX_APART);
            suspectsSince = null;
        }
        if (suspect != null && now >= othersUntil) {
            waiting = suspect;
            suspectsSince = now;
        }
        return others;
    }

    private boolean isOpen(long now) {
        return running.entrySet().stream()
                .noneMatch(one -> one.getKey().lapses() > 0 && now < one.getValue() + one.getKey().apart())
                && (waiting == null || isClearFor(waiting, now));
    }

    private boolean isClearFor(Call suspect, long now) {
        return running.values().stream().allMatch(started -> now >= started + suspect.apart());
    }

    private boolean hasRoom(Object function, int functions, long now) {
        Set<Call> inSlots = inSlots(now);
        boolean mustShare = functions > 1 && inSlots.stream().anyMatch(call -> call.function() == function);
        return inSlots.size() < SLOTS - (mustShare ? RESERVED : 0);
    }
}
