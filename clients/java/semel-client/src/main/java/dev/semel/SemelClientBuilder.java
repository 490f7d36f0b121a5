package dev.semel;

import com.fasterxml.jackson.databind.ObjectMapper;
import dev.semel.internal.transport.Api;
import dev.semel.internal.transport.ClusterPin;
import dev.semel.internal.transport.Connections;
import dev.semel.internal.transport.Endpoints;
import dev.semel.internal.transport.Outage;
import dev.semel.internal.transport.Sharing;
import dev.semel.internal.transport.Telemetry;
import dev.semel.internal.transport.Token;
import dev.semel.internal.transport.Transport;
import dev.semel.internal.values.CallContext;
import dev.semel.internal.values.ValueCodec;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Supplier;
import javax.net.ssl.SSLContext;

/** Configures a {@link SemelClient}. Settings start from the environment variables that the CLI reads. */
public final class SemelClientBuilder {
    private String endpoints;
    private String token;
    private String tenant;
    private String service;
    private String clusterId;
    private Path ca;
    private Path certificate;
    private Path key;
    private SSLContext sslContext;
    private boolean insecurePlaintext;
    private ValueCodec codec = ValueCodec.DEFAULT;
    private Duration apiCallTimeout = Duration.ofSeconds(15);
    private Duration apiCallAttemptTimeout;
    private Duration reportTimeout = Duration.ofSeconds(60);
    private Duration drainTimeout = Duration.ofSeconds(30);
    private int reportsMax = 10_000;
    private boolean followRestores;
    private boolean shareRequests;
    private Sharing.Timing sharingTiming = Sharing.Timing.DEFAULT;
    private boolean failureDetails;
    private Function<ValueCodec, CallContext<?>> context = codec -> null;
    private Supplier<Map<String, String>> traceContext = Map::of;
    private final List<Telemetry.Hook> hooks = new ArrayList<>();

    SemelClientBuilder(Map<String, String> environment) {
        Function<String, Optional<String>> variable =
                name -> Optional.ofNullable(environment.get(name)).map(String::strip).filter(text -> !text.isEmpty());
        endpoints = variable.apply("SEMEL_ENDPOINT").orElse("127.0.0.1:7171");
        token = variable.apply("SEMEL_TOKEN").orElse(null);
        tenant = variable.apply("SEMEL_TENANT").orElse(null);
        service = variable.apply("SEMEL_SERVICE").orElse(null);
        ca = variable.apply("SEMEL_CA").map(Path::of).orElse(null);
        certificate = variable.apply("SEMEL_CERT").map(Path::of).orElse(null);
        key = variable.apply("SEMEL_KEY").map(Path::of).orElse(null);
        followRestores = flag(variable, "SEMEL_FOLLOW_RESTORES", false);
        shareRequests = flag(variable, "SEMEL_SHARE_REQUESTS", true);
    }

    private static boolean flag(Function<String, Optional<String>> variable, String name, boolean unset) {
        return switch (variable.apply(name).orElse(String.valueOf(unset)).toLowerCase(Locale.ROOT)) {
            case "true", "1", "yes", "on" -> true;
            case "false", "0", "no", "off" -> false;
            default -> throw new IllegalArgumentException(name + " must be true or false");
        };
    }

    /** The nodes to fail over between. Without a scheme, https applies if TLS is configured and http otherwise. */
    public SemelClientBuilder endpoints(String... endpoints) {
        this.endpoints = String.join(",", endpoints);
        return this;
    }

    /** A bearer token, or {@code @FILE}. A renewed file is picked up. */
    public SemelClientBuilder token(String token) {
        this.token = token;
        return this;
    }

    /** The tenant. Default: the token's own. */
    public SemelClientBuilder tenant(String tenant) {
        this.tenant = tenant;
        return this;
    }

    /** The service that owns this client's keys. Only its resolvers are asked about them. Default: none. */
    public SemelClientBuilder service(String service) {
        this.service = service;
        return this;
    }

    /** The only cluster to accept answers from. Default: the first that answers successfully. */
    public SemelClientBuilder clusterId(String clusterId) {
        this.clusterId = clusterId;
        return this;
    }

    /** A PEM CA bundle for verifying the nodes. Default: the JVM's trust store. */
    public SemelClientBuilder ca(Path ca) {
        this.ca = ca;
        return this;
    }

    /**
     * A PEM certificate chain and PKCS #8 key for mutual TLS.
     *
     * <p>The files are read again when they change.
     */
    public SemelClientBuilder clientCertificate(Path certificate, Path key) {
        this.certificate = certificate;
        this.key = key;
        return this;
    }

    /** A TLS context to use in place of the PEM files. */
    public SemelClientBuilder sslContext(SSLContext sslContext) {
        this.sslContext = sslContext;
        return this;
    }

    /** Allows sending the token unencrypted to another machine. */
    public SemelClientBuilder insecurePlaintext(boolean allowed) {
        this.insecurePlaintext = allowed;
        return this;
    }

    /** Converts payloads and results. A change in how payloads are written makes retries of older keys conflict. */
    public SemelClientBuilder objectMapper(ObjectMapper mapper) {
        this.codec = new ValueCodec(mapper);
        return this;
    }

    /**
     * The time limit of a call, retries included. Default: 15 seconds.
     *
     * <p>A longer one also replaces the 4 s of failures after which Semel counts as down.
     */
    public SemelClientBuilder apiCallTimeout(Duration timeout) {
        this.apiCallTimeout = RunRequest.duration("apiCallTimeout", timeout, 1);
        return this;
    }

    /** The time limit of one attempt. Default: a third of the call's. */
    public SemelClientBuilder apiCallAttemptTimeout(Duration timeout) {
        this.apiCallAttemptTimeout = RunRequest.duration("apiCallAttemptTimeout", timeout, 1);
        return this;
    }

    /** How long a caller waits for its outcome to be recorded, before it is queued. Default: 60 seconds. */
    public SemelClientBuilder reportTimeout(Duration timeout) {
        this.reportTimeout = RunRequest.duration("reportTimeout", timeout, 1);
        return this;
    }

    /**
     * How long {@code close} and the JVM's exit wait for handlers and queued reports. Default: 30 seconds.
     *
     * <p>After SIGTERM, waiting requests and Spring's {@code close} share one such wait, and take about 2 s more to
     * end. A handler that calls {@code System.exit} is waited for too.
     */
    public SemelClientBuilder drainTimeout(Duration timeout) {
        this.drainTimeout = RunRequest.duration("drainTimeout", timeout, 0);
        return this;
    }

    /**
     * The number of queued reports at which new claims fail as unavailable. Default: 10,000.
     *
     * <p>They also fail once the reports take 64 MiB.
     */
    public SemelClientBuilder reportsMax(int reportsMax) {
        if (reportsMax < 1) {
            throw new IllegalArgumentException("reportsMax must be at least 1");
        }
        this.reportsMax = reportsMax;
        return this;
    }

    /** Whether to move to a cluster that was restored from this one, and never back. Default: false. */
    public SemelClientBuilder followRestores(boolean follow) {
        this.followRestores = follow;
        return this;
    }

    /**
     * Whether concurrent calls may share one HTTP request, for which a call waits up to 2 ms. Default: true.
     *
     * <p>A shared request carries no {@code tracestate}. Turn this off if a gateway or an agent must see each call.
     */
    public SemelClientBuilder shareRequests(boolean share) {
        this.shareRequests = share;
        return this;
    }

    /** Lets tests decide when held calls leave. */
    SemelClientBuilder sharingTiming(Sharing.Timing timing) {
        this.sharingTiming = timing;
        return this;
    }

    /** Whether a failure's stored reason has the exception's message as well as its type. Default: false. */
    public SemelClientBuilder failureDetails(boolean store) {
        this.failureDetails = store;
        return this;
    }

    /** Adds a hook. It is called on the thread that did the work, and its exceptions are logged and ignored. */
    public SemelClientBuilder onEvent(Consumer<SemelEvent> hook) {
        Objects.requireNonNull(hook, "hook");
        hooks.add((kind, name, operation, result, duration) ->
                hook.accept(new SemelEvent(kind, name, operation, result, duration)));
        return this;
    }

    /** Gives the calling thread's {@code traceparent} and {@code tracestate} headers, or an empty map. */
    public SemelClientBuilder traceContext(Supplier<Map<String, String>> headers) {
        this.traceContext = Objects.requireNonNull(headers, "headers");
        return this;
    }

    /** Carries the caller's context, such as a login or a tenant, to every attempt of a durable function. */
    public <T> SemelClientBuilder context(Class<T> type, ContextHook<T> hook) {
        Objects.requireNonNull(hook, "hook");
        this.context = codec -> new CallContext<>(codec, codec.resultType(type), hook);
        return this;
    }

    /** Validates the settings and creates the client. It connects on first use. */
    public SemelClient build() {
        RecoveryOptions.checkService(service);
        CallContext<?> carried = context.apply(codec);
        boolean usesPem = sslContext == null && (ca != null || certificate != null || key != null);
        boolean usesTls = usesPem || sslContext != null;
        boolean allowPlaintext = insecurePlaintext || token == null && !usesTls;
        Endpoints nodes = new Endpoints(endpoints, usesTls ? "https" : "http", allowPlaintext);
        Token bearer = token == null ? null : new Token(token);
        Connections connections = usesPem ? Connections.ofPem(ca, certificate, key) : Connections.of(sslContext);
        ClusterPin pin = new ClusterPin(clusterId, followRestores);
        ReportQueue reports = new ReportQueue(reportsMax, drainTimeout);
        ShutdownHook.add(reports);
        Sharing sharing = new Sharing(connections, shareRequests, sharingTiming);
        Outage outage = new Outage(nodes.size(), apiCallTimeout);
        Transport transport = new Transport(sharing, nodes, bearer, pin, outage, reports::wake);
        Telemetry telemetry = new Telemetry(List.copyOf(hooks), traceContext, "", Map.of(), System.nanoTime());
        Duration attempt = Objects.requireNonNullElse(apiCallAttemptTimeout, apiCallTimeout.dividedBy(3));
        Api api = new Api(transport, outage, reports::isExitOverdue, telemetry,
                apiCallTimeout, attempt, reportTimeout);
        SemelClient client = new SemelClient(pin, api, reports, codec, tenant, service, failureDetails);
        client.context = carried;
        return client;
    }
}
