package dev.semel.servlet;

import static java.util.Objects.requireNonNull;

import dev.semel.Claim;
import dev.semel.ClaimResult;
import dev.semel.Fingerprint;
import dev.semel.OnFailure;
import dev.semel.Replay;
import dev.semel.RunRequest;
import dev.semel.SemelClient;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.SemelException;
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
import java.util.Collections;
import java.util.EnumSet;
import java.util.HashSet;
import java.util.List;
import java.util.Locale;
import java.util.Set;
import java.util.function.BiConsumer;
import java.util.function.Function;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import java.util.stream.Stream;

/**
 * Runs a request with an {@code Idempotency-Key} header at most once, and replays its response to retries.
 *
 * <p>Place it after authentication and CORS filters, because a replay does not reach anything behind it.
 */
public final class IdempotencyFilter implements Filter {
    /** The request attribute that holds the {@link Claim}, with its fence and downstream key. */
    public static final String CLAIM_ATTRIBUTE = "dev.semel.Claim";

    private static final String EXCHANGE_ATTRIBUTE = Exchange.class.getName();
    private static final System.Logger LOG = System.getLogger(IdempotencyFilter.class.getName());
    private static final Pattern PREFER_WAIT = Pattern.compile("(?i)(?:^|,)\\s*wait\\s*=\\s*\"?(\\d{1,9})");
    private static final int MAX_LABEL_LENGTH = 256;

    private final SemelClient client;
    private final Set<String> methods;
    private final String keyHeader;
    private final boolean keyRequired;
    private final boolean shared;
    private final Function<HttpServletRequest, String> principal;
    private final Function<HttpServletRequest, String> operation;
    private final BiConsumer<HttpServletRequest, RunRequest.Builder> customizer;
    private final Set<String> fingerprintHeaders;
    private final String[] ignore;
    private final Set<String> recordHeaders;
    private final Set<Integer> releaseStatuses;
    private final int maxBodyBytes;
    private final int maxResponseBytes;
    private final Duration maxWait;
    private final OnFailure onFailure;
    private final Duration resendFor;
    private final String service;
    private final boolean keepRequest;
    private final Set<String> keepHeaders;

    private IdempotencyFilter(Builder builder) {
        client = builder.client;
        methods = builder.methods;
        keyHeader = builder.keyHeader;
        keyRequired = builder.keyRequired;
        shared = builder.shared;
        principal = builder.principal;
        operation = builder.operation;
        customizer = builder.customizer;
        fingerprintHeaders = builder.fingerprintHeaders;
        ignore = builder.ignore;
        recordHeaders = builder.recordHeaders;
        releaseStatuses = Set.copyOf(builder.releaseStatuses);
        maxBodyBytes = builder.maxBodyBytes;
        maxResponseBytes = builder.maxResponseBytes;
        maxWait = builder.maxWait;
        onFailure = builder.onFailure;
        resendFor = builder.resendFor;
        service = builder.service;
        keepRequest = builder.keepRequest;
        keepHeaders = builder.keepHeaders;
        if (!keepRequest && !keepHeaders.isEmpty()) {
            throw new ConfigurationException("keepHeaders needs keepRequest");
        }
        // Rejects a wrong combination now rather than on the first request.
        newRequest().operation("check").key("check").payload(null).build();
    }

    public static IdempotencyFilter create(SemelClient client) {
        return builder(client).build();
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
    public void doFilter(ServletRequest request, ServletResponse response, FilterChain chain)
            throws IOException, ServletException {
        Exchange exchange = (Exchange) request.getAttribute(EXCHANGE_ATTRIBUTE);
        if (exchange != null && request.getDispatcherType() == DispatcherType.ASYNC) {
            exchange.dispatch(request, response, chain);
        } else if (exchange == null && request instanceof HttpServletRequest http && appliesTo(http)) {
            try {
                protect(http, (HttpServletResponse) response, chain);
            } catch (Problem problem) {
                problem.send((HttpServletResponse) response);
            }
        } else {
            chain.doFilter(request, response);
        }
    }

    private boolean appliesTo(HttpServletRequest request) {
        return request.getDispatcherType() != DispatcherType.ERROR && methods.contains(request.getMethod())
                && (keyRequired || request.getHeader(keyHeader) != null);
    }

    private void protect(HttpServletRequest request, HttpServletResponse response, FilterChain chain)
            throws IOException, ServletException, Problem {
        List<String> lines = Collections.list(request.getHeaders(keyHeader));
        if (lines.isEmpty()) {
            throw new Problem(Problem.Code.KEY_MISSING, "This operation requires the " + keyHeader + " header.");
        }
        String key = IdempotencyKey.parse(lines);
        RequestBody body = new RequestBody(request, maxBodyBytes);
        Exchange exchange = null;
        try {
            ClaimResult result = client.claimForMiddleware(describe(request, key, body));
            if (result instanceof Replay replay) {
                StoredResponse.replay(replay, request, response);
                return;
            }
            Claim claim = (Claim) result;
            String origin = request.getHeader("Origin");
            RecordingResponse recording = new RecordingResponse(
                    response, maxResponseBytes, out -> StoredResponse.capture(response, out, origin, recordHeaders));
            StatusRules rules = new StatusRules(releaseStatuses, request.getHeader("Connect-Protocol-Version") != null);
            exchange = new Exchange(claim, body, recording, rules);
            request.setAttribute(CLAIM_ATTRIBUTE, claim);
            request.setAttribute(EXCHANGE_ATTRIBUTE, exchange);
        } catch (SemelException e) {
            throw Problem.of(e);
        } finally {
            if (exchange == null) {
                body.release();
            }
        }
        exchange.dispatch(new BufferedRequest(request, body, exchange), exchange.response(), chain);
    }

    private RunRequest.Builder newRequest() {
        return RunRequest.builder().onFailure(onFailure).resendFor(resendFor).service(service);
    }

    private RunRequest describe(HttpServletRequest request, String key, RequestBody body)
            throws IOException, ServletException, Problem {
        Fingerprint content = body.read(ignore);
        String caller = principal.apply(request);
        boolean anonymous = caller == null || caller.isEmpty();
        Matcher prefer = PREFER_WAIT.matcher(String.join(",", Collections.list(request.getHeaders("Prefer"))));
        Duration wait = Duration.ofSeconds(prefer.find() ? Long.parseLong(prefer.group(1)) : 0);
        String path = request.getRequestURI().split(";", 2)[0].replaceAll("[^ -~]", "?");
        RunRequest.Builder run = newRequest()
                .operation(RequestIdentity.name(operation.apply(request)))
                .key(key)
                .principal(anonymous ? null : RequestIdentity.name(caller))
                .fingerprint(RequestIdentity.fingerprint(request, fingerprintHeaders, anonymous && !shared, content))
                .maxWait(wait.compareTo(maxWait) < 0 ? wait : maxWait)
                .putLabel("method", request.getMethod())
                .putLabel("path", path.substring(0, Math.min(path.length(), MAX_LABEL_LENGTH)));
        if (keepRequest) {
            run.keepJson(KeptRequest.toJson(request, body, keepHeaders));
        }
        customizer.accept(request, run);
        return run.build();
    }

    static void warn(String message) {
        LOG.log(System.Logger.Level.WARNING, message);
    }

    /** Configures a filter. By default a response is replayed only to a caller with the same credentials. */
    public static final class Builder {
        private final SemelClient client;
        private final Set<Integer> releaseStatuses = new HashSet<>();
        private Set<String> methods = Set.of("POST", "PATCH");
        private String keyHeader = "Idempotency-Key";
        private boolean keyRequired;
        private boolean shared;
        private Function<HttpServletRequest, String> principal = request -> null;
        private Function<HttpServletRequest, String> operation = RequestIdentity::operation;
        private BiConsumer<HttpServletRequest, RunRequest.Builder> customizer = (request, run) -> { };
        private Set<String> fingerprintHeaders = Set.of();
        private String[] ignore = {};
        private Set<String> recordHeaders = Set.of();
        private int maxBodyBytes = 16 << 20;
        private int maxResponseBytes = 1 << 20;
        private Duration maxWait = Duration.ofSeconds(30);
        private OnFailure onFailure;
        private Duration resendFor;
        private String service;
        private boolean keepRequest;
        private Set<String> keepHeaders = Set.of();

        private Builder(SemelClient client) {
            this.client = requireNonNull(client, "client");
        }

        /** The methods to protect. Default: POST and PATCH. */
        public Builder methods(String... methods) {
            this.methods = Stream.of(methods).map(name -> name.toUpperCase(Locale.ROOT)).collect(Collectors.toSet());
            return this;
        }

        /** The header that holds the key. Default: {@code Idempotency-Key}. */
        public Builder keyHeader(String name) {
            this.keyHeader = requireNonNull(name, "name");
            return this;
        }

        /** Whether a request without a key gets 400. By default it runs unprotected. */
        public Builder keyRequired(boolean required) {
            this.keyRequired = required;
            return this;
        }

        /** Gives each user their own keys. Return a stable user id, or null to compare credentials instead. */
        public Builder principal(Function<HttpServletRequest, String> principal) {
            this.principal = requireNonNull(principal, "principal");
            return this;
        }

        /** Whether any caller who knows the key and the request gets the response, whatever their credentials. */
        public Builder shared(boolean shared) {
            this.shared = shared;
            return this;
        }

        /** Names the operation. Default: the method and the normalized, lower-case path. */
        public Builder operation(Function<HttpServletRequest, String> operation) {
            this.operation = requireNonNull(operation, "operation");
            return this;
        }

        /** Adjusts each claim, for example its tenant, lease, windows or labels. */
        public Builder customizeRequest(BiConsumer<HttpServletRequest, RunRequest.Builder> customizer) {
            this.customizer = requireNonNull(customizer, "customizer");
            return this;
        }

        /** Request headers that must be the same in a retry. */
        public Builder fingerprintHeaders(String... names) {
            this.fingerprintHeaders = lowerCase(names);
            return this;
        }

        /** JSON pointers to parts of a JSON body that may differ in a retry. */
        public Builder ignore(String... pointers) {
            // Rejects a bad pointer now rather than on the first request.
            Fingerprint.ofJson("null", pointers);
            this.ignore = pointers.clone();
            return this;
        }

        /** Response headers to replay in addition to the standard ones. */
        public Builder recordHeaders(String... names) {
            for (String name : lowerCase(names)) {
                if (StoredResponse.UNRECORDABLE.matcher(name).matches()) {
                    throw new IllegalArgumentException(name + " cannot be replayed. Remove it from recordHeaders.");
                }
            }
            this.recordHeaders = lowerCase(names);
            return this;
        }

        /** Further statuses by which the application says that nothing happened. They free the key. */
        public Builder releaseOn(int... statuses) {
            IntStream.of(statuses).forEach(status -> releaseStatuses.add(within("releaseOn", status, 300, 599)));
            return this;
        }

        /** The largest body of a request with a key. Default: 16 MiB. */
        public Builder maxBodyBytes(int bytes) {
            this.maxBodyBytes = within("maxBodyBytes", bytes, 0, RequestBody.MAX_TOTAL_BYTES);
            return this;
        }

        /** The largest response to store. A larger one is sent, but not replayed. Default: 1 MiB. */
        public Builder maxResponseBytes(int bytes) {
            this.maxResponseBytes = within("maxResponseBytes", bytes, 0, 3 << 20);
            return this;
        }

        /** The longest {@code Prefer: wait} to honour. Default: 30 seconds. */
        public Builder maxWait(Duration maxWait) {
            if (maxWait.isNegative()) {
                throw new IllegalArgumentException("maxWait must not be negative");
            }
            this.maxWait = maxWait;
            return this;
        }

        /** What a retry does after a failure. Default, or null: what the policy says, which is to hold if unset. */
        public Builder onFailure(OnFailure onFailure) {
            if (onFailure == OnFailure.RECEIPT) {
                throw new ConfigurationException("The filter writes no receipt. Use JdbcReceipts, which sets RECEIPT.");
            }
            this.onFailure = onFailure;
            return this;
        }

        /** How long the provider remembers an idempotency key. Required with {@link OnFailure#RESEND}. */
        public Builder resendFor(Duration window) {
            this.resendFor = window;
            return this;
        }

        /** Overrides the client's service. */
        public Builder service(String service) {
            this.service = service;
            return this;
        }

        /** Stores the method, URL and body for the resolver. A request over 64 KiB as JSON gets 413. */
        public Builder keepRequest(boolean keep) {
            this.keepRequest = keep;
            return this;
        }

        /** Request headers to keep in addition to Content-Type and Content-Encoding. Credentials are rejected. */
        public Builder keepHeaders(String... names) {
            for (String name : names) {
                if (KeptRequest.isCredential(name)) {
                    throw new ConfigurationException(name + " is a credential. Remove it from keepHeaders.");
                }
            }
            this.keepHeaders = lowerCase(Stream.of(names).map(String::strip).toArray(String[]::new));
            return this;
        }

        public IdempotencyFilter build() {
            return new IdempotencyFilter(this);
        }

        private static Set<String> lowerCase(String... names) {
            return Stream.of(names).map(name -> name.toLowerCase(Locale.ROOT)).collect(Collectors.toSet());
        }

        private static int within(String name, int value, int min, int max) {
            if (value < min || value > max) {
                throw new IllegalArgumentException(name + " must be between " + min + " and " + max);
            }
            return value;
        }
    }
}
