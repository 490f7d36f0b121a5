package dev.semel.internal.transport;

import java.net.URI;
import java.net.URISyntaxException;
import java.time.Duration;
import java.util.List;
import java.util.Locale;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/** Failover between the configured nodes. No other address is ever contacted. */
public final class Endpoints {
    private static final int MAX_ENDPOINTS = 32;
    private static final int MAX_PORT = 65_535;
    private static final long LEADER_PROBE_NANOS = Duration.ofSeconds(30).toNanos();
    private static final Pattern LOOPBACK = Pattern.compile("(?i)localhost|127(\\.\\d{1,3}){3}|\\[::1]");

    private final List<URI> nodes;
    private final AtomicInteger current = new AtomicInteger();
    private final AtomicLong lastProbe = new AtomicLong(System.nanoTime() - LEADER_PROBE_NANOS);

    public Endpoints(String list, String defaultScheme, boolean allowPlaintext) {
        nodes = Stream.of(list.split("[,\\s]+"))
                .filter(text -> !text.isEmpty())
                .map(text -> parse(text.contains("://") ? text : defaultScheme + "://" + text))
                .distinct()
                .toList();
        if (nodes.isEmpty() || nodes.size() > MAX_ENDPOINTS) {
            throw new IllegalArgumentException("Configure 1 to " + MAX_ENDPOINTS + " endpoints");
        }
        for (URI node : nodes) {
            if (!allowPlaintext && node.getScheme().equals("http") && !LOOPBACK.matcher(node.getHost()).matches()) {
                throw new IllegalArgumentException("Refusing to use credentials with the unencrypted endpoint " + node
                        + ". Use https://, or set insecurePlaintext.");
            }
        }
    }

    public int size() {
        return nodes.size();
    }

    URI current() {
        return nodes.get(current.get());
    }

    /** Moves on from a node, unless another thread already has. */
    void failed(URI node) {
        int at = nodes.indexOf(node);
        current.compareAndSet(at, (at + 1) % nodes.size());
    }

    /** Followers forward calls. To save that hop, an occasional call asks for the leader's address instead. */
    boolean shouldProbeLeader() {
        long last = lastProbe.get();
        long now = System.nanoTime();
        return nodes.size() > 1 && now - last > LEADER_PROBE_NANOS && lastProbe.compareAndSet(last, now);
    }

    /** Until they have elected another, followers would name a leader that has fallen silent. */
    void postponeLeaderProbe() {
        lastProbe.set(System.nanoTime());
    }

    void prefer(String leader) {
        for (int at = 0; at < nodes.size(); at++) {
            if (leader.equals(nodes.get(at).toString()) || leader.equals(nodes.get(at).getAuthority())) {
                current.set(at);
            }
        }
    }

    private static URI parse(String text) {
        String rule = "An endpoint must look like localhost:7171 or https://HOST:PORT, without a path or user name";
        try {
            URI uri = new URI(text.toLowerCase(Locale.ROOT).replaceFirst("/$", ""));
            if (uri.getHost() == null || uri.getPort() > MAX_PORT || !uri.toString().matches("https?://[^/?#@]+")) {
                throw new IllegalArgumentException(rule);
            }
            return uri;
        } catch (URISyntaxException e) {
            throw new IllegalArgumentException(rule, e);
        }
    }
}
