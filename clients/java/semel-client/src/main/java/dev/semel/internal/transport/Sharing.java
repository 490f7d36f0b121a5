package dev.semel.internal.transport;

import static java.nio.charset.StandardCharsets.US_ASCII;
import static java.util.concurrent.TimeUnit.NANOSECONDS;

import dev.semel.exception.Effect;
import dev.semel.exception.UnavailableException;
import dev.semel.internal.Background;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.net.ProtocolException;
import java.net.URI;
import java.net.http.HttpTimeoutException;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.Deque;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Future;
import java.util.concurrent.TimeoutException;
import java.util.regex.Pattern;

/**
 * Sends concurrent calls in one request to /v1/calls. It makes single attempts: retries and failover are the caller's.
 *
 * <p>While two recent requests are in flight, further calls are held in a group. The group leaves when fewer are in
 * flight, when it is full, or when its time is up. Nothing waits under the monitor.
 */
public final class Sharing {
    private static final Set<String> VERBS =
            Set.of("claim", "begin", "renew", "checkpoint", "complete", "release", "suspend", "get");
    private static final int MAX_CALLS = 64;
    private static final int MAX_REQUEST_BYTES = 64 << 10;
    private static final int MAX_BODY_BYTES = 16 << 10;
    private static final int BUSY_REQUESTS = 2;
    /** So many failed shared requests in a row, with successful single calls between them, start a pause. */
    private static final int MAX_FAILURES = 3;
    private static final Pattern COUNT = Pattern.compile("[0-9]{1,9}");

    private final Connections connections;
    private final boolean enabled;
    private final Timing timing;
    /**
     * At most one busy thread for each waiting caller. A caller cannot send for the others, because its interrupt would
     * fail them all.
     */
    private final ExecutorService senders = Background.cachedPool();
    // By configured endpoint.
    private final Map<URI, Integer> advertised = new ConcurrentHashMap<>();
    private final Map<URI, Long> pausedAt = new ConcurrentHashMap<>();
    private final Map<URI, Integer> failures = new ConcurrentHashMap<>();
    /** Nothing has succeeded there since the last failure, so further ones may be the same outage. */
    private final Set<URI> failing = ConcurrentHashMap.newKeySet();
    // Guarded by this, like the fields of every group.
    private final Deque<Long> recentStarts = new ArrayDeque<>();
    private Group open;

    /**
     * @param hold the longest that a call waits for others
     * @param recent how long a request counts as load. An older one, such as a waiting claim, delays no lone caller.
     * @param pause how long nothing is shared with an endpoint that mishandled a shared request
     */
    public record Timing(Duration hold, Duration recent, Duration pause) {
        public static final Timing DEFAULT =
                new Timing(Duration.ofMillis(2), Duration.ofMillis(50), Duration.ofSeconds(60));
    }

    /** The call was interrupted before it was sent, so it had no effect. */
    public static final class NotSentException extends InterruptedException {
        private static final long serialVersionUID = 1L;
    }

    /** An empty reply makes the caller send the call on its own route. */
    private record Held(Outgoing call, byte[] line, CompletableFuture<Optional<Reply>> reply) {
    }

    private static final class Group {
        final Outgoing.Target target;
        final long openedAt = System.nanoTime();
        final CountDownLatch due = new CountDownLatch(1);
        /** The calls whose callers have not given up. */
        final List<Held> calls = new ArrayList<>();
        int bytes;
        boolean sent;
        Future<?> sender;

        Group(Outgoing.Target target) {
            this.target = target;
        }
    }

    public Sharing(Connections connections, boolean enabled, Timing timing) {
        this.connections = connections;
        this.enabled = enabled;
        this.timing = timing;
    }

    Reply send(Outgoing call) throws IOException, InterruptedException {
        // A worker's request is nearly always in flight, and is no sign of other calls that could share one.
        if (!enabled || call.verb().equals("due")) {
            return Reply.of(connections.send(call.request(), call.deadline()));
        }
        int maxCalls = maxCalls(call.target().node());
        byte[] line = maxCalls > 1 && VERBS.contains(call.verb()) && shouldHold() ? line(call) : null;
        if (line != null) {
            Optional<Reply> reply = share(new Held(call, line, new CompletableFuture<>()), maxCalls);
            if (reply.isPresent()) {
                return reply.get();
            }
            requireWanted(call);
        }
        return Reply.of(exchange(call.request(), call.deadline()));
    }

    private int maxCalls(URI node) {
        Long since = pausedAt.get(node);
        boolean isPaused = since != null && System.nanoTime() - since < timing.pause().toNanos();
        return isPaused ? 0 : Math.min(advertised.getOrDefault(node, 0), MAX_CALLS);
    }

    private synchronized boolean shouldHold() {
        return open != null || isBusy();
    }

    private synchronized boolean isBusy() {
        long oldest = System.nanoTime() - timing.recent().toNanos();
        while (!recentStarts.isEmpty() && recentStarts.peekFirst() - oldest < 0) {
            recentStarts.removeFirst();
        }
        return recentStarts.size() >= BUSY_REQUESTS;
    }

    /** Null if the body is too large. Jackson writes no line breaks, and {@link Telemetry} has validated the trace. */
    private static byte[] line(Outgoing call) {
        byte[] body = call.bytes();
        if (body.length > MAX_BODY_BYTES) {
            return null;
        }
        byte[] start = (call.verb() + " " + call.trace().getOrDefault("traceparent", "-") + " ").getBytes(US_ASCII);
        byte[] line = Arrays.copyOf(start, start.length + body.length + 1);
        System.arraycopy(body, 0, line, start.length, body.length);
        line[line.length - 1] = '\n';
        return line;
    }

    private Optional<Reply> share(Held held, int maxCalls) throws IOException, InterruptedException {
        requireWanted(held.call());
        Group group = join(held, maxCalls);
        try {
            return held.reply().get(held.call().nanosLeft(), NANOSECONDS);
        } catch (InterruptedException e) {
            throw leave(group, held) ? e : new NotSentException();
        } catch (TimeoutException e) {
            if (leave(group, held)) {
                throw new HttpTimeoutException("request timed out");
            }
            throw timedOutUnsent();
        } catch (ExecutionException e) {
            throw e.getCause() instanceof IOException failure ? failure : new IOException(e.getCause());
        }
    }

    private static void requireWanted(Outgoing call) throws NotSentException {
        if (Thread.interrupted()) {
            throw new NotSentException();
        }
        if (call.nanosLeft() <= 0) {
            throw timedOutUnsent();
        }
    }

    /** Not an IOException, because it is no reason to fail over. */
    private static UnavailableException timedOutUnsent() {
        return new UnavailableException("the call timed out before it was sent", Effect.NONE, Duration.ZERO, null);
    }

    private synchronized Group join(Held held, int maxCalls) {
        Outgoing.Target target = held.call().target();
        if (open == null || !open.target.equals(target) || open.bytes + held.line().length > MAX_REQUEST_BYTES) {
            flush();
            Group next = new Group(target);
            next.sender = senders.submit(() -> sendWhenDue(next));
            open = next;
        }
        Group group = open;
        group.calls.add(held);
        group.bytes += held.line().length;
        if (group.calls.size() >= maxCalls) {
            flush();
        }
        return group;
    }

    /** Returns whether the call may have been sent. The last caller to leave a request aborts it. */
    private synchronized boolean leave(Group group, Held held) {
        group.calls.remove(held);
        if (group.sent && group.calls.isEmpty()) {
            group.sender.cancel(true);
        }
        return group.sent;
    }

    private synchronized void flush() {
        if (open != null) {
            open.due.countDown();
            open = null;
        }
    }

    private void sendWhenDue(Group group) {
        List<Held> calls = awaitCalls(group);
        try {
            List<Optional<Reply>> replies =
                    calls.size() > 1 ? sendShared(group.target, calls) : List.of(Optional.empty());
            for (int at = 0; at < calls.size(); at++) {
                calls.get(at).reply().complete(replies.get(at));
            }
        } catch (Throwable e) {
            countFailure(group.target.node());
            calls.forEach(held -> held.reply().completeExceptionally(e));
        }
    }

    private List<Held> awaitCalls(Group group) {
        try {
            group.due.await(group.openedAt + timing.hold().toNanos() - System.nanoTime(), NANOSECONDS);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
        synchronized (this) {
            if (open == group) {
                open = null;
            }
            group.sent = group.calls.size() > 1;
            return List.copyOf(group.calls);
        }
    }

    private List<Optional<Reply>> sendShared(Outgoing.Target target, List<Held> calls)
            throws IOException, InterruptedException {
        ByteArrayOutputStream body = new ByteArrayOutputStream();
        long longest = 0;
        for (Held held : calls) {
            body.writeBytes(held.line());
            longest = Math.max(longest, held.call().nanosLeft());
        }
        Outgoing.Request request = target.request("calls", "application/vnd.semel.calls", body.toByteArray());
        Response response = exchange(request, System.nanoTime() + longest);
        int status = response.status();
        boolean isFromNode = status == 200 || Reply.of(response).isRefusal();
        if (isFromNode) {
            failures.remove(target.node());
        } else {
            countFailure(target.node());
        }
        if (status == 401 && isFromNode || status == 408 || status == 429 || status >= 500) {
            return Collections.nCopies(calls.size(), Optional.of(Reply.of(response)));
        }
        if (status != 200) {
            // A gateway that does not know the route.
            pausedAt.put(target.node(), System.nanoTime());
            return Collections.nCopies(calls.size(), Optional.empty());
        }
        try {
            return Reply.split(response.headers(), response.body(), calls.size());
        } catch (ProtocolException e) {
            pausedAt.put(target.node(), System.nanoTime());
            throw e;
        }
    }

    private void countFailure(URI node) {
        if (failing.add(node) && failures.merge(node, 1, Integer::sum) >= MAX_FAILURES) {
            pausedAt.put(node, System.nanoTime());
        }
    }

    private Response exchange(Outgoing.Request request, long deadline) throws IOException, InterruptedException {
        URI node = request.node();
        long start = started();
        try {
            Response response = connections.send(request, deadline);
            if (response.status() == 200) {
                failing.remove(node);
                String count = response.headers().firstValue("Semel-Calls").orElse("");
                advertised.put(node, COUNT.matcher(count).matches() ? Integer.parseInt(count) : 0);
            }
            return response;
        } finally {
            returned(start);
        }
    }

    private synchronized long started() {
        recentStarts.addLast(System.nanoTime());
        return recentStarts.getLast();
    }

    private synchronized void returned(long start) {
        recentStarts.remove(start);
        if (open != null && !isBusy()) {
            // It stays open until its sender runs, so groups grow when the processors are busy.
            open.due.countDown();
        }
    }
}
