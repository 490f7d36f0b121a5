package dev.semel.internal.transport;

import dev.semel.internal.Background;
import dev.semel.internal.transport.NodeConnection.Route;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.Proxy;
import java.net.ProxySelector;
import java.net.URI;
import java.security.NoSuchAlgorithmException;
import java.util.Deque;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingDeque;
import javax.net.ssl.SSLContext;

/** A pool of keep-alive connections with an idle timeout. It follows the JVM's proxy settings. */
final class ConnectionPool {
    private static final int MAX_IDLE_PER_ROUTE = 256;
    private static final long IDLE_NANOS = 60_000_000_000L;

    private final SSLContext tls;
    private final ProxySelector proxies;
    /** Idle connections in LIFO order. The thread that removes an entry owns its connection. */
    private final Map<Route, Deque<Idle>> idleByRoute = new ConcurrentHashMap<>();

    private record Idle(NodeConnection connection, Future<?> expiry) {
    }

    /** A null context is the JVM's, and a null selector means no proxy. */
    ConnectionPool(SSLContext tls, ProxySelector proxies) {
        try {
            this.tls = tls == null ? SSLContext.getDefault() : tls;
        } catch (NoSuchAlgorithmException e) {
            throw new IllegalArgumentException("Cannot load the JVM's TLS settings: " + e.getMessage(), e);
        }
        this.proxies = proxies;
    }

    Response send(Outgoing.Request request, long deadline) throws IOException, InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
        Route route = new Route(request.node(), proxyFor(request.node()));
        Deque<Idle> idle = idleByRoute.computeIfAbsent(route, absent -> new LinkedBlockingDeque<>(MAX_IDLE_PER_ROUTE));
        NodeConnection connection = take(idle, route, deadline);
        Response response = connection.exchange(request, deadline);
        if (!response.keepAlive() || !keep(idle, connection)) {
            connection.close();
        }
        return response;
    }

    private InetSocketAddress proxyFor(URI node) {
        List<Proxy> choices = proxies == null ? List.of() : proxies.select(node);
        boolean isProxied = !choices.isEmpty() && choices.get(0).type() == Proxy.Type.HTTP;
        return isProxied ? (InetSocketAddress) choices.get(0).address() : null;
    }

    private NodeConnection take(Deque<Idle> idle, Route route, long deadline) throws IOException, InterruptedException {
        for (Idle next = idle.pollFirst(); next != null; next = idle.pollFirst()) {
            next.expiry().cancel(false);
            if (next.connection().isReusable()) {
                return next.connection();
            }
            next.connection().close();
        }
        return NodeConnection.open(route, tls, deadline);
    }

    private static boolean keep(Deque<Idle> idle, NodeConnection connection) {
        Idle entry = new Idle(connection, Background.schedule(() -> expire(idle, connection), IDLE_NANOS));
        boolean hasRoom = idle.offerFirst(entry);
        if (!hasRoom) {
            entry.expiry().cancel(false);
        }
        return hasRoom;
    }

    private static void expire(Deque<Idle> idle, NodeConnection connection) {
        for (Idle entry : idle) {
            if (entry.connection() == connection && idle.remove(entry)) {
                connection.close();
            }
        }
    }
}
