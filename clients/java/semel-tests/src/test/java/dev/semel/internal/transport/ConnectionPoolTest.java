package dev.semel.internal.transport;

import static java.nio.charset.StandardCharsets.US_ASCII;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.semel.Fixtures;
import dev.semel.internal.Background;
import java.io.EOFException;
import java.io.IOException;
import java.net.ConnectException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ProxySelector;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.net.http.HttpConnectTimeoutException;
import java.net.http.HttpTimeoutException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Future;
import javax.net.ssl.ExtendedSSLSession;
import javax.net.ssl.SNIHostName;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLHandshakeException;
import javax.net.ssl.SSLSocket;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Each test plays the node or the proxy itself, while another thread makes the call. */
class ConnectionPoolTest {
    private static final int PATIENCE_MILLIS = (int) Fixtures.PATIENCE.toMillis();
    private static final Duration SHORT = Duration.ofMillis(500);
    private static final String ANSWER = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}";
    /** Has a certificate for 127.0.0.1, and trusts it. */
    private static SSLContext tls;
    /** Has a certificate for localhost, from the same CA. */
    private static SSLContext named;

    private final ExecutorService callers = Background.cachedPool();
    private final List<Socket> accepted = new ArrayList<>();
    /** Keeps the TLS sockets reachable, so that none is closed when it is garbage collected. */
    private final List<SSLSocket> secured = new ArrayList<>();
    private final ServerSocket server;
    private ConnectionPool pool = new ConnectionPool(tls, null);

    ConnectionPoolTest() throws IOException {
        server = new ServerSocket(0, 0, InetAddress.getByName("127.0.0.1"));
        server.setSoTimeout(PATIENCE_MILLIS);
    }

    @BeforeAll
    static void createCertificates(@TempDir Path directory) throws Exception {
        Fixtures.cli("certs", "--out", directory.toString(), "--node", "1=127.0.0.1", "--node", "2=localhost");
        tls = context(directory, "node-1-client");
        named = context(directory, "node-2-client");
    }

    @AfterEach
    void stop() throws IOException {
        callers.shutdownNow();
        server.close();
        for (Socket socket : accepted) {
            socket.close();
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"http", "https"})
    void reusesAConnectionUntilTheNodeClosesIt(String scheme) throws Exception {
        Socket socket = connected(scheme, ANSWER);
        answer(call(node(scheme)), socket, ANSWER);
        socket.shutdownOutput();
        connected(scheme, ANSWER);
    }

    @ParameterizedTest
    @ValueSource(strings = {"http", "https"})
    void neverTakesSurplusBytesForTheNextAnswer(String scheme) throws Exception {
        connected(scheme, ANSWER + ANSWER);
        write(connected(scheme, ANSWER), ANSWER);
        connected(scheme, ANSWER);
    }

    @ParameterizedTest
    @ValueSource(strings = {"http", "https"})
    void aLostAnswerIsNotAFailureToConnect(String scheme) throws Exception {
        Future<Response> call = call(node(scheme));
        readHead(accept(scheme));
        accepted.get(0).close();
        assertThat(failure(call)).isInstanceOf(EOFException.class);
    }

    @ParameterizedTest
    @ValueSource(strings = {"http", "https"})
    void anInterruptEndsTheCallAndItsConnection(String scheme) throws Exception {
        Socket socket = connected(scheme, ANSWER);
        Future<Response> call = call(node(scheme));
        readHead(socket);
        callers.shutdownNow();
        assertThat(failure(call)).isInstanceOf(InterruptedException.class);
        assertThat(socket.getInputStream().read()).isEqualTo(-1);
    }

    @ParameterizedTest
    @ValueSource(strings = {"http", "https"})
    void theDeadlineEndsABlockedReadOrWrite(String scheme) throws Exception {
        for (int bodyBytes : new int[] {0, 16 << 20}) {
            connected(scheme, ANSWER);
            assertThat(failure(call(node(scheme), bodyBytes, SHORT))).isExactlyInstanceOf(HttpTimeoutException.class);
        }
    }

    @Test
    void aSilentHandshakeIsAFailureToConnect() {
        assertThat(failure(call(node("https"), 0, SHORT))).isInstanceOf(HttpConnectTimeoutException.class);
    }

    @Test
    void refusesATrustedCertificateForAnotherHost() {
        Future<Response> call = call(node("https"));
        assertThrows(IOException.class, () -> readHead(secure(accept("http"), named)));
        assertThat(failure(call)).isInstanceOf(SSLHandshakeException.class).hasMessageContaining("127.0.0.1");
    }

    @Test
    void goesThroughAProxy() throws Exception {
        pool = new ConnectionPool(tls, ProxySelector.of((InetSocketAddress) server.getLocalSocketAddress()));
        String host = "localhost:" + server.getLocalPort();
        assertThat(answer(call("http://" + host), accept("http"), ANSWER))
                .startsWith("POST http://" + host + "/v1/get HTTP/1.1\r\nHost: " + host + "\r\n");

        Future<Response> refused = call("https://" + host);
        write(accept("http"), "HTTP/1.1 403 Forbidden\r\n\r\n");
        assertThat(failure(refused)).isInstanceOf(ConnectException.class).hasMessageContaining("403");

        Future<Response> call = call("https://" + host);
        Socket tunnel = accept("http");
        assertThat(readHead(tunnel)).startsWith("CONNECT " + host + " HTTP/1.1\r\n").doesNotContain("secret");
        write(tunnel, "HTTP/1.1 200 OK\r\n\r\n");
        SSLSocket socket = secure(tunnel, named);
        assertThat(answer(call, socket, ANSWER)).startsWith("POST /v1/get HTTP/1.1\r\n").contains("secret");
        assertThat(((ExtendedSSLSession) socket.getSession()).getRequestedServerNames())
                .containsExactly(new SNIHostName("localhost"));
    }

    private String node(String scheme) {
        return scheme + "://127.0.0.1:" + server.getLocalPort();
    }

    private Future<Response> call(String node) {
        return call(node, 0, Fixtures.PATIENCE.multipliedBy(2));
    }

    private Future<Response> call(String node, int bodyBytes, Duration timeout) {
        Outgoing.Request request = new Outgoing.Request(
                URI.create(node), "/v1/get", Map.of("Authorization", "Bearer secret"), new byte[bodyBytes]);
        return callers.submit(() -> pool.send(request, System.nanoTime() + timeout.toNanos()));
    }

    /** Makes a call that must open a connection, and answers it. */
    private Socket connected(String scheme, String response) throws Exception {
        Future<Response> call = call(node(scheme));
        Socket socket = accept(scheme);
        answer(call, socket, response);
        return socket;
    }

    private Socket accept(String scheme) throws IOException {
        Socket socket = server.accept();
        accepted.add(socket);
        socket.setSoTimeout(PATIENCE_MILLIS);
        socket.setTcpNoDelay(true);
        return scheme.equals("https") ? secure(socket, tls) : socket;
    }

    private SSLSocket secure(Socket socket, SSLContext context) throws IOException {
        SSLSocket layered = (SSLSocket) context.getSocketFactory().createSocket(socket, null, true);
        secured.add(layered);
        return layered;
    }

    private static SSLContext context(Path directory, String name) {
        return CredentialFiles.sslContext(directory.resolve("clients-ca.pem"),
                directory.resolve(name + ".pem"), directory.resolve(name + "-key.pem"));
    }

    /** Returns the head of the request. */
    private static String answer(Future<Response> call, Socket socket, String response) throws Exception {
        String head = readHead(socket);
        write(socket, response);
        assertThat(call.get(PATIENCE_MILLIS, MILLISECONDS).body()).asString().isEqualTo("{}");
        return head;
    }

    private static Throwable failure(Future<Response> call) {
        return assertThrows(ExecutionException.class, () -> call.get(PATIENCE_MILLIS, MILLISECONDS)).getCause();
    }

    private static String readHead(Socket socket) throws IOException {
        StringBuilder head = new StringBuilder();
        while (head.indexOf("\r\n\r\n") < 0) {
            int next = socket.getInputStream().read();
            if (next < 0) {
                throw new EOFException();
            }
            head.append((char) next);
        }
        return head.toString();
    }

    private static void write(Socket socket, String text) throws IOException {
        socket.getOutputStream().write(text.getBytes(US_ASCII));
    }
}
