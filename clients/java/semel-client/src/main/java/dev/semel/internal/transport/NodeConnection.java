package dev.semel.internal.transport;

import static java.nio.charset.StandardCharsets.US_ASCII;

import dev.semel.internal.Background;
import dev.semel.internal.Log;
import java.io.BufferedInputStream;
import java.io.BufferedOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.ConnectException;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.net.URI;
import java.net.http.HttpConnectTimeoutException;
import java.net.http.HttpTimeoutException;
import java.nio.ByteBuffer;
import java.nio.channels.SocketChannel;
import java.util.List;
import java.util.concurrent.Future;
import java.util.regex.Pattern;
import javax.net.ssl.SNIHostName;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLHandshakeException;
import javax.net.ssl.SSLParameters;
import javax.net.ssl.SSLSocket;

/**
 * An HTTP/1.1 connection that its caller writes and reads itself. HttpClient passes each request between three threads,
 * which costs more than the rest of the SDK, and HttpURLConnection cannot be interrupted.
 *
 * <p>An interrupt or a deadline closes the channel, which ends whatever the caller is waiting for.
 */
final class NodeConnection {
    private static final long CONNECT_NANOS = 3_000_000_000L;
    private static final Pattern IP_ADDRESS = Pattern.compile("[0-9.]+|\\[.*]");
    /** Some firewalls reject requests without a user agent. This one is HttpClient's. */
    private static final String USER_AGENT = "Java-http-client/" + System.getProperty("java.version");

    private final Route route;
    private final SocketChannel channel;
    private InputStream in;
    private OutputStream out;

    /** The proxy is null for a direct connection. */
    record Route(URI node, InetSocketAddress proxy) {
        boolean usesTls() {
            return node.getScheme().equals("https");
        }

        int port() {
            return node.getPort() >= 0 ? node.getPort() : defaultPort();
        }

        String hostHeader() {
            return port() == defaultPort() ? node.getHost() : node.getAuthority();
        }

        private int defaultPort() {
            return usesTls() ? 443 : 80;
        }
    }

    private interface Work<T> {
        T run() throws IOException;
    }

    private NodeConnection(Route route) throws IOException {
        this.route = route;
        this.channel = SocketChannel.open();
    }

    /** Throws only the kinds of IOException that tell {@link Transport} that the call was not sent. */
    static NodeConnection open(Route route, SSLContext tls, long deadline) throws IOException, InterruptedException {
        long now = System.nanoTime();
        try {
            NodeConnection connection = new NodeConnection(route);
            return connection.until(now + Math.min(CONNECT_NANOS, deadline - now), () -> connection.connect(tls));
        } catch (ConnectException | SSLHandshakeException e) {
            throw e;
        } catch (HttpTimeoutException e) {
            throw new HttpConnectTimeoutException("connect timed out");
        } catch (IOException e) {
            throw (ConnectException) new ConnectException(e.toString()).initCause(e);
        }
    }

    /** Sends the request once. After any failure, the connection is closed. */
    Response exchange(Outgoing.Request request, long deadline) throws IOException, InterruptedException {
        String origin = route.proxy() == null || route.usesTls() ? "" : route.node().toString();
        StringBuilder head = head("POST " + origin + request.path(), route.hostHeader());
        request.headers().forEach((name, value) -> head.append(name).append(": ").append(value).append("\r\n"));
        head.append("Content-Length: ").append(request.body().length).append("\r\n\r\n");
        try {
            return until(deadline, () -> {
                out.write(head.toString().getBytes(US_ASCII));
                out.write(request.body());
                out.flush();
                return Response.read(in);
            });
        } catch (ConnectException | SSLHandshakeException e) {
            // In TLS 1.3, the alert that refuses a client's certificate comes this late. Nothing else proves that the
            // node has not read the request.
            throw e instanceof SSLHandshakeException && e.getCause() == null ? e : new IOException(e);
        }
    }

    /** Whether the connection is open at both ends, and nothing has arrived since the last response. */
    boolean isReusable() {
        try {
            boolean isDrained = in.available() == 0;
            channel.configureBlocking(false);
            boolean isSilent = channel.read(ByteBuffer.allocate(1)) == 0;
            channel.configureBlocking(true);
            return isDrained && isSilent;
        } catch (IOException e) {
            return false;
        }
    }

    /** Sends no TLS alert, because that could block. */
    void close() {
        try {
            channel.close();
        } catch (IOException e) {
            Log.warn("Could not close a connection to " + route.node() + ". " + e);
        }
    }

    private NodeConnection connect(SSLContext tls) throws IOException {
        InetSocketAddress proxy = route.proxy();
        Socket socket = channel.socket();
        socket.setTcpNoDelay(true);
        socket.connect(proxy == null ? new InetSocketAddress(route.node().getHost(), route.port())
                : new InetSocketAddress(proxy.getHostString(), proxy.getPort()));
        if (route.usesTls()) {
            if (proxy != null) {
                tunnel(socket);
            }
            socket = handshake(socket, tls);
        }
        in = new BufferedInputStream(socket.getInputStream());
        out = new BufferedOutputStream(socket.getOutputStream());
        return this;
    }

    private void tunnel(Socket socket) throws IOException {
        String address = route.node().getHost() + ":" + route.port();
        socket.getOutputStream().write((head("CONNECT " + address, address) + "\r\n").getBytes(US_ASCII));
        int status = Response.readHead(socket.getInputStream()).status();
        if (status != 200) {
            throw new ConnectException("the proxy " + route.proxy() + " answered HTTP " + status);
        }
    }

    private Socket handshake(Socket plain, SSLContext tls) throws IOException {
        String host = route.node().getHost().replaceFirst("\\.$", "");
        SSLSocket socket = (SSLSocket) tls.getSocketFactory().createSocket(plain, host, route.port(), true);
        SSLParameters parameters = socket.getSSLParameters();
        parameters.setEndpointIdentificationAlgorithm("HTTPS");
        if (!IP_ADDRESS.matcher(host).matches()) {
            parameters.setServerNames(List.of(new SNIHostName(host)));
        }
        socket.setSSLParameters(parameters);
        socket.startHandshake();
        return socket;
    }

    private static StringBuilder head(String start, String host) {
        return new StringBuilder(start + " HTTP/1.1\r\nHost: " + host + "\r\nUser-Agent: " + USER_AGENT + "\r\n");
    }

    private <T> T until(long deadline, Work<T> work) throws IOException, InterruptedException {
        Future<?> timeout = Background.schedule(this::close, deadline - System.nanoTime());
        T result = null;
        try {
            result = work.run();
            return result;
        } catch (IOException | RuntimeException e) {
            if (Thread.interrupted()) {
                throw new InterruptedException();
            }
            if (deadline - System.nanoTime() <= 0) {
                throw new HttpTimeoutException("request timed out");
            }
            // An application's trust or key manager may throw anything.
            throw e instanceof IOException failure ? failure : new IOException(e);
        } finally {
            timeout.cancel(false);
            // After the deadline the timer may be about to close the channel, which must not hit the next call.
            if (result == null || deadline - System.nanoTime() <= 0) {
                close();
            }
        }
    }
}
