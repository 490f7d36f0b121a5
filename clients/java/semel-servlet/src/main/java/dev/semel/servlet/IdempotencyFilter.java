package dev.semel.servlet;

import static java.util.Objects.requireNonNull;

import dev.semel.Claim;
import dev.semel.MiddlewareSupport;
import dev.semel.OnFailure;
import dev.semel.RunRequest;
import dev.semel.SemelClient;
import jakarta.servlet.DispatcherType;
import jakarta.servlet.Filter;
import jakarta.servlet.FilterChain;
import jakarta.servlet.FilterRegistration;
import jakarta.servlet.ServletContext;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.time.Duration;
import java.util.EnumSet;
import java.util.List;
import java.util.Locale;
import java.util.Objects;
import java.util.function.BiConsumer;
import java.util.function.Function;
import java.util.stream.Stream;

/**
 * Runs a request with an {@code Idempotency-Key} header at most once, and replays its response to retries.
 *
 * <p>Place it after authentication and CORS filters, because a replay does not reach anything behind it.
 *
 * <p>Requests. A form or upload that the container has parsed is encoded again; any other body that an earlier filter
 * has consumed is an error. Gzip and deflate are decoded, and other codings are compared and replayed as they are.
 * Asynchronous servlets work, but {@code ReadListener} and {@code WriteListener} do not.
 *
 * <p>Responses. {@code sendError} is replayed as {@code sendError}. An exception after the whole response is only
 * logged, unless it is a database error or a denial. A response is whole once it has the length given to
 * {@code setContentLength}, or once the starter has written a handler's result. Inside a transaction of an earlier
 * filter, a status below 400 is sent at once and recorded after the commit.
 *
 * <p>Failures. The key is indeterminate after an asynchronous time-out, a stream that ends with an exception, or a
 * Spring Security denial that no {@code @ExceptionHandler} answers or that comes from {@code @PostAuthorize}. It is
 * freed only by a {@code releaseOn} status, or by evidence that the handler didn't run: a {@code NoEffectException},
 * a guest's 401 or login redirect, or a 307 or 308 to the same resource that no unexpected exception has caused.
 *
 * <p>If a caller leaves, the handler finishes and its whole stream is recorded. For an asynchronous handler, a
 * container thread waits up to 60 s or the asynchronous time-out. After that, or if Tomcat drops the request, the key
 * is indeterminate.
 */
public final class IdempotencyFilter implements Filter {
    /** The request attribute that holds the {@link Claim}, with its fence and downstream key. */
    public static final String CLAIM_ATTRIBUTE = "dev.semel.Claim";

    private static final System.Logger LOG = System.getLogger(IdempotencyFilter.class.getName());

    private final Engine engine;

    private IdempotencyFilter(Engine engine) {
        this.engine = engine;
    }

    public static Builder builder(SemelClient client) {
        return new Builder(client);
    }

    /** Adds this filter after those already declared, with the async support and dispatcher types that it needs. */
    public void register(ServletContext context, String... urlPatterns) {
        FilterRegistration.Dynamic filter = context.addFilter("semel " + String.join(" ", urlPatterns), this);
        if (filter == null) {
            throw new IllegalStateException("An IdempotencyFilter is already registered for these patterns");
        }
        filter.setAsyncSupported(true);
        filter.addMappingForUrlPatterns(EnumSet.of(DispatcherType.REQUEST, DispatcherType.ASYNC), true, urlPatterns);
    }

    @Override
    public void doFilter(ServletRequest request, ServletResponse response, FilterChain next)
            throws IOException, ServletException {
        FilterChain chain = answeringErrors(next);
        Exchange exchange = (Exchange) request.getAttribute(Engine.EXCHANGE_ATTRIBUTE);
        if (exchange != null && request.getDispatcherType() == DispatcherType.ASYNC) {
            exchange.dispatch(request, response, chain);
        } else if (exchange == null && request instanceof HttpServletRequest http && appliesTo(http)) {
            engine.handle(http, (HttpServletResponse) response, chain);
        } else {
            chain.doFilter(request, response);
        }
    }

    private static FilterChain answeringErrors(FilterChain chain) {
        return (request, response) -> {
            try {
                chain.doFilter(request, response);
            } catch (ServletException | RuntimeException e) {
                Throwable error = e instanceof ServletException && e.getCause() != null ? e.getCause() : e;
                if (request.isAsyncStarted() || !(request instanceof HttpServletRequest http)
                        || !ClaimGate.answer(error, http, (HttpServletResponse) response)) {
                    throw e;
                }
            }
        };
    }

    private boolean appliesTo(HttpServletRequest request) {
        return request.getDispatcherType() != DispatcherType.ERROR
                && engine.settings().takesKeyHeader(request.getMethod());
    }

    static void warn(String message) {
        LOG.log(System.Logger.Level.WARNING, message);
    }

    static void error(String message, Throwable error) {
        LOG.log(System.Logger.Level.ERROR, message, error);
    }

    /**
     * Configures a filter. Say how to tell callers apart, with {@link #principal}, {@link #fixedPrincipal},
     * {@link #credentialHeaders}, {@link #shared} or a {@link #preset}. Without a {@code principal} function, also list
     * 401 in {@link #releaseOn} if only your login sends it, and otherwise in {@link #inFlightStatuses}. A wrong value
     * or combination throws {@link IllegalArgumentException}.
     */
    public static final class Builder {
        private static final Duration MIN_LEASE = Duration.ofMillis(100);

        private final SemelClient client;
        private final Settings settings = new Settings();
        private Function<HttpServletRequest, String> operation = request -> null;
        private Function<HttpServletRequest, String> tenant = request -> null;
        private Function<HttpServletRequest, String> principal = request -> null;
        private BiConsumer<HttpServletRequest, RunRequest.Builder> customizer = (request, run) -> { };
        private List<String> patterns = List.of();
        private Function<HttpServletRequest, String> pathVariables = request -> "";
        private Function<HttpServletRequest, String> authenticatedUser;
        private List<String> storedHeaders = List.of();

        private Builder(SemelClient client) {
            this.client = requireNonNull(client, "client");
        }

        /** The methods to protect. Default: POST and PATCH, and any other unsafe method with a key header. */
        public Builder methods(String... methods) {
            settings.spreads = false;
            settings.methods = Stream.of(methods).map(String::strip).filter(name -> !name.isEmpty())
                    .map(name -> Options.text("methods", name, Options.TOKEN, "one method").toUpperCase(Locale.ROOT))
                    .toList();
            return this;
        }

        /** The header that holds the key. Default: {@code Idempotency-Key}. */
        public Builder keyHeader(String name) {
            settings.keyHeaders = Options.headers("keyHeader", name);
            return this;
        }

        /** The headers of which one may hold the key. */
        public Builder keyHeaders(String... names) {
            settings.keyHeaders = Options.headers("keyHeaders", names);
            return this;
        }

        /** Takes the key from elsewhere. Several sources are parts that together make the key. */
        public Builder keyFrom(KeySource... parts) {
            Options.require("keyFrom", parts.length > 0, "needs a source");
            settings.keyFrom = Options.list("keyFrom", parts, Rules.LIMIT_KEY_PARTS, Objects::requireNonNull);
            return this;
        }

        /** Whether a request without a key gets 400. By default it runs unprotected. */
        public Builder keyRequired(boolean keyRequired) {
            settings.keyRequired = keyRequired;
            return this;
        }

        /** Treats the same request as a retry, whatever its key, until this long after the first completes. */
        public Builder duplicateWindow(Duration window) {
            settings.duplicateWindow = Options.window("duplicateWindow", window);
            return this;
        }

        /**
         * Uses the options for a webhook's sender, such as {@code stripe-webhook}. Only a 2xx then completes a key.
         * List the statuses of the signature check, the body parser and the router in {@link #releaseOn}.
         */
        public Builder preset(String name) {
            settings.preset = Options.preset(name);
            return this;
        }

        /** Headers that tell a webhook's subscribers apart. Default: the preset's. */
        public Builder subscriberHeaders(String... names) {
            settings.subscriberHeaders = Options.headers("subscriberHeaders", names);
            return this;
        }

        /** Gives each user their own keys. Return a stable user id, or null to compare credentials instead. */
        public Builder principal(Function<HttpServletRequest, String> principal) {
            this.principal = requireNonNull(principal, "principal");
            settings.hasPrincipalFunction = true;
            settings.hasFixedPrincipal = false;
            return this;
        }

        /** Treats all callers as this one user, so that they share keys and responses. */
        public Builder fixedPrincipal(String name) {
            Options.printable("fixedPrincipal", name, Rules.NAME_PRINCIPAL_BYTES_MAX);
            this.principal = request -> name;
            settings.hasPrincipalFunction = false;
            settings.hasFixedPrincipal = true;
            return this;
        }

        /** Whether records have the principal's SHA-256 instead of its text. Default: true. */
        public Builder hashPrincipal(boolean hashPrincipal) {
            settings.hashPrincipal = hashPrincipal;
            return this;
        }

        /** Whether any caller who knows the key and the request gets the response, whatever their credentials. */
        public Builder shared(boolean shared) {
            settings.shared = shared;
            return this;
        }

        /**
         * Every header that identifies a caller. A retry needs the same values, and the same usual credentials. With a
         * principal, login headers such as Authorization and Cookie may change.
         */
        public Builder credentialHeaders(String... names) {
            settings.credentialHeaders = Options.headers("credentialHeaders", names);
            return this;
        }

        /** Cookies that may differ in a retry. A final {@code *} matches any rest of a name. */
        public Builder ignoreCookies(String... names) {
            settings.ignoreCookies = Options.list("ignoreCookies", names, Rules.LIMIT_NAMES, name -> Options.text(
                    "ignoreCookies", name.strip(), "[!-~&&[^*;=,]]+\\*?", "a name, or its start followed by *"));
            return this;
        }

        /** Names each request's operation. Default, or null: the method and the folded path. */
        public Builder operation(Function<HttpServletRequest, String> operation) {
            this.operation = requireNonNull(operation, "operation");
            settings.fixedOperation = null;
            return this;
        }

        /** One operation for all requests. */
        public Builder operation(String name) {
            settings.fixedOperation = Options.printable("operation", name, Rules.NAME_OPERATION_BYTES_MAX);
            this.operation = request -> name;
            return this;
        }

        /** The operation's earlier names. A key that ran under one of them does not run again. */
        public Builder formerly(String... operations) {
            settings.formerly = Options.list("formerly", operations, Rules.LIMIT_FORMER_OPERATIONS,
                    name -> Options.printable("formerly", name, Rules.NAME_OPERATION_BYTES_MAX));
            return this;
        }

        /** What to do about the record names of release 0.2.0. Default: READ. */
        public Builder upgrade(Upgrade upgrade) {
            settings.upgrade = requireNonNull(upgrade, "upgrade");
            return this;
        }

        /** Names each request's tenant. Default, or null: the client's. */
        public Builder tenant(Function<HttpServletRequest, String> tenant) {
            this.tenant = requireNonNull(tenant, "tenant");
            return this;
        }

        /** One tenant for all requests. */
        public Builder tenant(String name) {
            Options.text("tenant", name, Options.TENANT.pattern(), "a name that matches " + Options.TENANT);
            this.tenant = request -> name;
            return this;
        }

        /** Adjusts each claim, for example its labels. */
        public Builder customizeRequest(BiConsumer<HttpServletRequest, RunRequest.Builder> customizer) {
            this.customizer = requireNonNull(customizer, "customizer");
            return this;
        }

        /** Only for the Spring starter: the patterns of a handler without an operation, and a request's variables. */
        public Builder handlerPatterns(List<String> patterns, Function<HttpServletRequest, String> pathVariables) {
            this.patterns = List.copyOf(patterns);
            this.pathVariables = requireNonNull(pathVariables, "pathVariables");
            return this;
        }

        /** Only for the Spring starter, which claims through the {@link ClaimGate} and may commit a receipt. */
        public Builder deferClaim(Function<HttpServletRequest, String> authenticatedUser, boolean hasLogin) {
            this.authenticatedUser = requireNonNull(authenticatedUser, "authenticatedUser");
            settings.hasImplicitPrincipal = true;
            settings.hasLogin = hasLogin;
            settings.commonReleaseCount = settings.isWebhook() ? 0 : settings.releaseOn.size();
            return this;
        }

        /** What must be the same in a retry. Default: the request. */
        public Builder fingerprint(FingerprintMode fingerprint) {
            settings.fingerprint = requireNonNull(fingerprint, "fingerprint");
            return this;
        }

        /** Request headers that must be the same in a retry. */
        public Builder fingerprintHeaders(String... names) {
            settings.fingerprintHeaders = Options.headers("fingerprintHeaders", names);
            storedHeaders = Stream.of(names).map(Bytes::lowerCase).toList();
            return this;
        }

        /** JSON pointers to parts of a JSON body that may differ in a retry. */
        public Builder ignore(String... pointers) {
            settings.ignore = Options.list("ignore", pointers, Rules.LIMIT_POINTERS, p -> Options.pointer("ignore", p));
            return this;
        }

        /** Response headers to replay in addition to the standard ones. */
        public Builder recordHeaders(String... names) {
            List<String> further = Options.headers("recordHeaders", names);
            for (String name : further) {
                Options.require("recordHeaders", Names.isRecordable(name), name + " cannot be listed; remove it");
            }
            settings.recordHeaders = further;
            return this;
        }

        /** Statuses that always come before any effect. They free the key. */
        public Builder releaseOn(int... statuses) {
            settings.releaseOn = Options.statuses("releaseOn", settings.releaseOn, statuses);
            return this;
        }

        /** Further statuses that complete the key and are replayed. */
        public Builder recordStatuses(int... statuses) {
            settings.recordStatuses = Options.statuses("recordStatuses", settings.recordStatuses, statuses);
            return this;
        }

        /** Further statuses after which the work may still be running. */
        public Builder inFlightStatuses(int... statuses) {
            settings.inFlightStatuses = Options.statuses("inFlightStatuses", settings.inFlightStatuses, statuses);
            return this;
        }

        /** How long a crash goes unnoticed. Default: the policy's. */
        public Builder lease(Duration lease) {
            settings.lease = Options.within("lease", lease, MIN_LEASE, Duration.ofSeconds(Rules.LIMIT_LEASE_S));
            return this;
        }

        /** How long a response is replayed. Default: the policy's. */
        public Builder replayWindow(Duration window) {
            settings.replayWindow = Options.window("replayWindow", window);
            return this;
        }

        /** How long a key cannot run again. Default: the policy's. */
        public Builder evidenceWindow(Duration window) {
            settings.evidenceWindow = Options.window("evidenceWindow", window);
            return this;
        }

        /** The status for a retry after the replay window. Default: 410. */
        public Builder expiredStatus(int status) {
            settings.expiredStatus = Options.within("expiredStatus", status, 400, 499);
            return this;
        }

        /** The largest body of a request with a key, also after decompression. Default: 16 MiB. */
        public Builder maxBodyBytes(int bytes) {
            settings.maxBodyBytes = Options.within("maxBodyBytes", bytes, 0, Rules.LIMIT_BODY_BYTES);
            return this;
        }

        /** Answers 503 while the bodies that all filters have buffered exceed this size. Default: 64 MiB. */
        public Builder maxBufferedBytes(long bytes) {
            settings.maxBufferedBytes = Options.within("maxBufferedBytes", bytes, 0L, Long.MAX_VALUE);
            return this;
        }

        /** The largest response to store. A larger one is sent, but not replayed. Default: 1 MiB. */
        public Builder maxResponseBytes(int bytes) {
            settings.maxResponseBytes = Options.within("maxResponseBytes", bytes, 0, Rules.LIMIT_OUTCOME_BYTES);
            return this;
        }

        /**
         * How long a retry without {@code Prefer: wait} waits for the first request. By default only a browser's form
         * waits, for up to {@link #maxWait}.
         */
        public Builder defaultWait(Duration wait) {
            settings.defaultWait = Options.within("defaultWait", wait, Duration.ZERO, Options.MAX_WAIT);
            return this;
        }

        /** The longest {@code Prefer: wait} to honour. Default: 30 seconds. */
        public Builder maxWait(Duration maxWait) {
            settings.maxWait = Options.within("maxWait", maxWait, Duration.ZERO, Options.MAX_WAIT);
            return this;
        }

        /** What a retry does after a failure. Default, or null: what the policy says, which is to hold if unset. */
        public Builder onFailure(OnFailure onFailure) {
            Options.require("onFailure", onFailure != OnFailure.RECEIPT || authenticatedUser != null,
                    "the filter writes no receipt; use JdbcReceipts, which sets RECEIPT");
            settings.onFailure = onFailure;
            return this;
        }

        /** A little less than the provider remembers an idempotency key. Required with {@link OnFailure#RESEND}. */
        public Builder resendFor(Duration window) {
            settings.resendFor = window == null ? null : Options.window("resendFor", window.withNanos(0));
            return this;
        }

        /** Overrides the client's service. */
        public Builder service(String service) {
            int max = Rules.LIMIT_SERVICE_BYTES;
            settings.service = service == null ? null : Options.text("service", service, "[!-~&&[^*]]{1," + max + "}",
                    "1 to " + max + " printable ASCII characters without spaces or *");
            return this;
        }

        /** Stores the request of a caller with a principal for the resolver. One over 64 KiB as JSON gets 413. */
        public Builder keepRequest(boolean keepRequest) {
            settings.keepRequest = keepRequest;
            return this;
        }

        /** Whether to keep the requests of callers without a principal too. */
        public Builder keepAnonymous(boolean keepAnonymous) {
            settings.keepAnonymous = keepAnonymous;
            return this;
        }

        /** Request headers to keep in addition to Content-Type and Content-Encoding. Credentials are rejected. */
        public Builder keepHeaders(String... names) {
            settings.keepHeaders = Options.headers("keepHeaders", names);
            return this;
        }

        /** The form of the filter's own errors. Default: problem documents. */
        public Builder errors(ErrorStyle errors) {
            settings.errors = requireNonNull(errors, "errors");
            return this;
        }

        /** The start of an error's {@code type} URL. Default: Semel's pages. */
        public Builder problemBase(String problemBase) {
            settings.problemBase = requireNonNull(problemBase, "problemBase");
            return this;
        }

        public IdempotencyFilter build() {
            Engine engine = engine();
            engine.settings().requireCallers();
            engine.settings().requireRefusals();
            if (authenticatedUser != null && (settings.hasPrincipalFunction || settings.hasFixedPrincipal)) {
                // A cancel that took the id from a login, as the starter otherwise does, would miss its request.
                MiddlewareSupport.useUserIds(client, user -> null);
            }
            return new IdempotencyFilter(engine);
        }

        Engine engine() {
            Callbacks callbacks =
                    new Callbacks(operation, tenant, principal, customizer, patterns, pathVariables, authenticatedUser);
            StoredNames stored = new StoredNames(storedHeaders, settings.ignore);
            return new Engine(client, settings.validated(), callbacks, stored);
        }
    }
}
