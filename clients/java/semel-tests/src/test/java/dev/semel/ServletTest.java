package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.internal.Wire;
import dev.semel.internal.transport.Api;
import dev.semel.junit.BareNode;
import dev.semel.junit.SemelExtension;
import dev.semel.servlet.IdempotencyFilter;
import dev.semel.servlet.KeySource;
import dev.semel.servlet.ResolverServlet;
import jakarta.servlet.AsyncContext;
import jakarta.servlet.MultipartConfigElement;
import jakarta.servlet.ServletRegistration;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletRequestWrapper;
import jakarta.servlet.http.HttpServletResponse;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.PrintWriter;
import java.net.InetAddress;
import java.net.URLEncoder;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.file.Path;
import java.security.Principal;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.boot.tomcat.servlet.TomcatServletWebServerFactory;
import org.springframework.boot.web.server.WebServer;

/** The filter in Tomcat, in front of a plain servlet. */
@ExtendWith(SemelExtension.class)
class ServletTest {
    private static final AtomicInteger RUNS = new AtomicInteger();
    private static final Semaphore PROCEED = new Semaphore(0);
    private static final String[] FORM = {"Content-Type", "application/x-www-form-urlencoded"};
    private static final Deque<AutoCloseable> RESOURCES = new ArrayDeque<>();
    private static final List<SemelEvent> EVENTS = new CopyOnWriteArrayList<>();
    private static int port;

    private final Caller caller = new Caller(port);

    @BeforeAll
    static void start(@TempDir Path directory) throws IOException {
        SemelClient client = Fixtures.client();
        TomcatServletWebServerFactory factory = new TomcatServletWebServerFactory(0);
        factory.setAddress(InetAddress.getByName("127.0.0.1"));
        factory.setBaseDirectory(directory.toFile());
        factory.setDocumentRoot(directory.toFile());
        WebServer tomcat = factory.getWebServer(context -> {
            context.addFilter("csrf", (request, response, chain) -> {
                request.getParameter("_csrf");
                chain.doFilter(request, response);
            }).addMappingForUrlPatterns(null, true, "/parsed", "/kept/parsed");
            filter(client).keyRequired(true).maxBodyBytes(20).build().register(context, "/required");
            context.addFilter("logger", (request, response, chain) -> {
                request.getInputStream().readAllBytes();
                chain.doFilter(request, response);
            }).addMappingForUrlPatterns(null, true, "/consumed");
            context.addFilter("login", (request, response, chain) -> chain.doFilter(new LoggedIn(request), response))
                    .addMappingForUrlPatterns(null, true, "/login");
            filter(client).keyFrom(KeySource.form("id")).build().register(context, "/field");
            filter(client).customizeRequest((request, run) ->
                    run.operation("custom").principal("ann").key(request.getQueryString()).payload(1))
                    .build().register(context, "/custom");
            context.addFilter("cors", (request, response, chain) -> {
                ((HttpServletResponse) response).setHeader("Access-Control-Allow-Origin", "https://app.test");
                ((HttpServletResponse) response).setHeader("Access-Control-Expose-Headers", "X-Order");
                chain.doFilter(request, response);
            }).addMappingForUrlPatterns(null, true, "/hasty");
            // It has no time to send a report again.
            filter(Fixtures.KIT.clientBuilder().reportTimeout(Duration.ofMillis(1)).build()).build()
                    .register(context, "/hasty");
            filter(Fixtures.KIT.clientBuilder().onEvent(EVENTS::add).build()).build()
                    .register(context, "/upgraded.json");
            filter(client).build().register(context, "/answer");
            filter(client).resendFor(Duration.ofDays(1)).build().register(context, "/misconfigured");
            filter(client).operation(r -> "kept").keepRequest(true).keepHeaders("X-Region")
                    .keepAnonymous(true).build().register(context, "/kept/*");
            filter(client).maxResponseBytes(1000).build().register(context, "/*");
            ServletRegistration.Dynamic shop = context.addServlet("shop", new Shop());
            shop.setAsyncSupported(true);
            shop.setMultipartConfig(new MultipartConfigElement(""));
            shop.addMapping("/*");
            Resolver resolver = question -> Verdict.completed(question.labels().get("order"), "found");
            context.addServlet("resolver", new ResolverServlet(ResolverHandler.create("whsec_c2VjcmV0", resolver)))
                    .addMapping("/resolve");
        });
        tomcat.start();
        port = tomcat.getPort();
        RESOURCES.addAll(List.<AutoCloseable>of(tomcat::stop, tomcat::destroy));
    }

    @BeforeEach
    void setPolicies() {
        for (String path : List.of("/answer", "/detach", "/stall")) {
            Fixtures.setPolicy("POST " + path, "on_failure", "retry");
        }
    }

    private static IdempotencyFilter.Builder filter(SemelClient client) {
        return IdempotencyFilter.builder(client).credentialHeaders("Authorization").releaseOn(401);
    }

    @AfterAll
    static void stop() throws Exception {
        for (AutoCloseable resource : RESOURCES) {
            resource.close();
        }
    }

    @Test
    void passesTheConformanceSuite() throws Exception {
        caller.assertConforms();
    }

    @Test
    void formsAreComparedByValueAndStayReadable() throws Exception {
        for (String path : List.of("/form", "/parsed")) {
            HttpResponse<String> first = caller.post(path, "a=x+y&r[][p]=1&r[][q]=2", FORM);
            assertThat(first.body()).endsWith("x y");
            Caller.assertReplay(first, caller.post(path, "r%5B%5D[p]=1&r[][q]=2&a=x%20y", FORM));
            Caller.assertProblem(caller.post(path, "a=x+y&r[][q]=2&r[][p]=1", FORM), 422, "key_reused");
        }
        assertThat(new Caller(port).post("/form", "a=%z&a=2", FORM).body()).endsWith(" 2");
    }

    @Test
    void aBodyWithoutAKeyReachesTheNextFilterUnchanged() throws Exception {
        HttpResponse<String> first = caller.post("/field", "a=1", FORM);
        assertThat(first.body()).endsWith(" [1]");
        Caller.assertReplay(first, caller.post("/field", "a=1", FORM));
    }

    @Test
    void aBodyThatAnotherFilterConsumedRunsNothing() throws Exception {
        HttpRequest chunked = caller.request("/consumed", "")
                .POST(HttpRequest.BodyPublishers.ofInputStream(() -> new ByteArrayInputStream(new byte[1])))
                .build();
        assertThat(Caller.HTTP.send(chunked, HttpResponse.BodyHandlers.ofString()).statusCode()).isEqualTo(500);
        assertThat(caller.post("/consumed", "1").statusCode()).isEqualTo(500);
        assertThat(caller.post("/consumed", "1", "Content-Encoding", "gzip").statusCode()).isEqualTo(500);
    }

    @Test
    void theContainersUserIsACredential() throws Exception {
        Caller.assertReplay(caller.post("/login", "", "Who", "a"), caller.post("/login", "", "Who", "a"));
        Caller.assertProblem(caller.post("/login", "", "Who", "b"), 422, "key_reused");
    }

    @Test
    void theReleasedFingerprintIsSentOnlyIfTheKeyHasARecord() throws Exception {
        // Only the operation of release 0.2.0 has the extension.
        String path = "/upgraded.json";
        assertThat(caller.post(path, "a").statusCode()).isEqualTo(200);
        assertThat(takeEvents()).containsExactly("claim ok", "complete ok", "run ran");
        for (boolean isCancelled : List.of(false, true)) {
            Caller old = new Caller(port);
            Fingerprint body = Fingerprint.ofBytes("a".getBytes(UTF_8));
            Fixtures.client().runOnce(r -> r.operation("POST " + path).key(old.key())
                    .fingerprint(Fingerprint.ofHttp("POST", path, null, Map.of(), body)), int.class, claim -> 7);
            if (isCancelled) {
                KeyStatus status = Fixtures.client().cancel(r -> r.operation("POST /upgraded").key(old.key()));
                assertThat(status.state()).isEqualTo(KeyStatus.State.CANCELLED);
            }
            assertThat(old.post(path, "a", "Content-Type", "text/plain").body()).isEqualTo("7");
            assertThat(takeEvents()).containsExactly("claim ok", "claim ok", "run replayed");
            assertThat(old.post(path, "b", "Content-Type", "text/plain").statusCode()).isBetween(400, 499);
            assertThat(takeEvents()).filteredOn(event -> event.startsWith("run"))
                    .containsExactly(isCancelled ? "run expired" : "run conflict");
        }
    }

    private static List<String> takeEvents() throws Exception {
        Fixtures.await(() -> EVENTS.stream().anyMatch(event -> event.kind().equals("run")));
        List<String> taken = EVENTS.stream().map(event -> event.name() + " " + event.result()).toList();
        EVENTS.clear();
        return taken;
    }

    @Test
    void aCustomizedIdentityFindsItsReleasedNameWithoutReservingIt() throws Exception {
        RunRequest.Builder released = Fixtures.request("custom").principal("ann");
        Fixtures.client().runOnce(released.key("old").build(), Integer.class, claim -> 7);
        assertThat(caller.post("/custom?old", "any").body()).isEqualTo("7");
        Caller.assertReplay(caller.post("/custom?new", "any"), new Caller(port).post("/custom?new", "other"));
        assertThat(Fixtures.client().runOnce(released.key("new").build(), int.class, claim -> 8).replayed()).isFalse();
    }

    @Test
    void randomKeysAndFormsSurviveAnotherEncoding() throws Exception {
        Random random = new Random(3);
        for (int round = 0; round < 15; round++) {
            String text = new String(random.ints(255, ' ', '~' + 1).toArray(), 0, 255);
            Caller one = new Caller(port, '"' + text.replaceAll("[\"\\\\]", "\\\\$0") + '"');
            String escaped = HexFormat.of().withPrefix("%").formatHex(text.getBytes(UTF_8));
            HttpResponse<String> first = one.post("/form", "a=" + URLEncoder.encode(text, UTF_8), FORM);
            assertThat(first.body()).endsWith(text);
            assertThat(first.headers().firstValue("X-Claimed")).contains("<" + text + ">");
            Caller.assertReplay(first, one.post("/form", "a=" + escaped, FORM));
        }
    }

    @Test
    void multipartIgnoresTheBoundary() throws Exception {
        HttpResponse<String> first = upload("one", "hello");
        assertThat(first.body()).endsWith("hello");
        Caller.assertReplay(first, upload("two", "hello"));
        Caller.assertProblem(upload("two", "other"), 422, "key_reused");
    }

    private HttpResponse<String> upload(String boundary, String content) throws Exception {
        String body = "--%1$s\r\nContent-Disposition: form-data; name=\"a\"\r\n\r\n%2$s\r\n--%1$s--\r\n";
        return caller.post("/form", body.formatted(boundary, content),
                "Content-Type", "multipart/form-data; boundary=" + boundary);
    }

    @Test
    void failuresAreIndeterminate() throws Exception {
        for (String path : List.of("/status?is=500", "/throw", "/timeout")) {
            assertThat(caller.post(path, "").statusCode()).isEqualTo(500);
            HttpResponse<String> retry = caller.post(path, "", "Prefer", "wait=5");
            Caller.assertProblem(retry, 409, "outcome_indeterminate");
            assertThat(retry.headers().firstValue("X-Should-Retry")).contains("false");
        }
    }

    @Test
    void aFailureStaysInFlightAndKeepsItsRequestUntilARetryRuns() throws Exception {
        for (String[] failure : new String[][] {{"Status", "500"}, {"Status", "503", "Should-Retry", "true"},
            {"Status", "429"}}) {
            Caller one = new Caller(port);
            one.post("/answer", "100", failure);
            ObjectNode verdict = new RecordId(null, null, "POST /answer", one.key()).command().put("actor", "test");
            verdict.set("version", Fixtures.get("POST /answer", one.key()).get("version"));
            verdict.setAll(Verdict.noEffect("too early").toJson());
            assertThatThrownBy(() -> Fixtures.client().api().call("resolve", verdict))
                    .hasMessageContaining("owner_may_act");
            assertThat(one.post("/answer", "100", "Status", "401").statusCode()).isEqualTo(401);
            Caller.assertProblem(one.post("/answer", "999", "Status", "201"), 422, "key_reused");
            assertThat(one.post("/answer", "100", "Status", "201").statusCode()).isEqualTo(201);
        }
    }

    @Test
    void aRetryWaitsForAHandlerThatMayStillRun() throws Exception {
        for (String status : List.of("408", "502", "504", "520")) {
            Caller one = new Caller(port);
            one.post("/answer", "", "Status", status, "Should-Retry", "true");
            Caller.assertProblem(one.post("/answer", "", "Status", "201"), 409, "in_progress");
        }
        for (String path : List.of("/detach", "/stall")) {
            // Tomcat may drop the connection instead of answering.
            catchThrowable(() -> caller.post(path, ""));
            Fixtures.await(() -> Fixtures.get("POST " + path, caller.key()).has("next"));
            Caller.assertProblem(caller.post(path, ""), 409, "in_progress");
        }
    }

    @Test
    void keepsARequestWithoutCredentialsWhoeverParsedIt() throws Exception {
        assertThat(kept("/kept/raw;jsessionid=s?a=1&api_%6Bey=s", "{}", "X-Region", "eu", "Authorization", "s"))
                .isEqualTo(Wire.JSON.readTree("""
                        {"method": "POST", "url": "/kept/raw?a=1", "body": "e30=",
                         "authenticated": false, "omitted": ["api_key"],
                         "headers": {"content-type": "application/json", "x-region": "eu"}}"""));
        assertThat(kept("/kept/parsed?a=1&token=s", "a=2&b=%C3%A9", FORM).get("body").binaryValue())
                .asString().isEqualTo("a=2&b=%C3%A9");
        JsonNode upload = kept("/kept/raw", "--b\r\nContent-Disposition: form-data; name=\"a\"\r\n\r\nhi\r\n--b--\r\n",
                "Content-Type", "multipart/form-data; boundary=b");
        assertThat(caller.post("/form", new String(upload.get("body").binaryValue(), UTF_8),
                "Content-Type", upload.at("/headers/content-type").asText()).body()).endsWith(" hi");
        for (int size : new int[] {50_000, 70_000}) {
            Caller.assertProblem(caller.post("/kept/raw", "x".repeat(size)), 413, "body_too_large");
        }
    }

    private static JsonNode kept(String path, String body, String... headers) throws Exception {
        Caller one = new Caller(port);
        one.post(path, body, headers);
        return Wire.JSON.readTree(Wire.text(Fixtures.get("kept", one.key()), "kept_request"));
    }

    @Test
    void aSettingThatOnlyTheStoreCanRefuseAnswers503() throws Exception {
        Caller.assertProblem(caller.post("/misconfigured", ""), 503, "store_unavailable");
    }

    @Test
    void replaysErrorsRedirectsAndAsynchronousResponses() throws Exception {
        for (String path : List.of("/missing", "/redirect", "/async")) {
            Caller.assertReplay(caller.post(path, ""), caller.post(path, ""));
        }
        assertThat(caller.post("/missing", "").statusCode()).isEqualTo(404);
        assertThat(caller.post("/redirect", "").headers().firstValue("Location")).contains("/thanks");
        assertThat(caller.post("/async", "").body()).startsWith("order");
    }

    @Test
    void aRedirectWithAStatusOrABodyIsHeldBackAndReplayed() throws Exception {
        for (String path : List.of("/redirect/status", "/redirect/body", "/redirect/both")) {
            HttpResponse<String> first = caller.post(path, "");
            assertThat(first.statusCode()).isEqualTo(path.endsWith("body") ? 302 : 303);
            assertThat(first.headers().firstValue("Location")).contains("/thanks");
            assertThat(first.body()).matches(path.endsWith("status") ? "" : "order.+");
            Caller.assertReplay(first, caller.post(path, ""));
        }
    }

    @Test
    void passesEventsOnWhileRecordingThem() throws Exception {
        HttpRequest request = caller.request("/events", "").build();
        try (InputStream events = Caller.HTTP.send(request, HttpResponse.BodyHandlers.ofInputStream()).body()) {
            assertThat(events.readNBytes(9)).asString().isEqualTo("data: 1\n\n");
            HttpResponse<String> twin = caller.post("/events", "");
            Caller.assertProblem(twin, 409, "in_progress");
            assertThat(twin.headers().firstValueAsLong("Retry-After").orElseThrow()).isBetween(1L, 15L);
        } finally {
            PROCEED.release();
        }
        assertThat(caller.post("/events", "", "Prefer", "wait=30").body()).isEqualTo("data: 1\n\ndata: 2\n\n");
    }

    @Test
    void boundsBodies() throws Exception {
        HttpRequest chunked = caller.request("/required", "")
                .POST(HttpRequest.BodyPublishers.ofInputStream(() -> new ByteArrayInputStream(new byte[21])))
                .build();
        Caller.assertProblem(Caller.HTTP.send(chunked, HttpResponse.BodyHandlers.ofString()), 413, "body_too_large");
        assertThat(caller.post("/orders", "x".repeat(50_000)).body()).endsWith("x".repeat(50_000));
        Caller.assertProblem(caller.post("/orders", "x".repeat(50_000)), 409, "outcome_not_stored");
    }

    @Test
    void failsClosedAndWithholdsAnUnrecordedResponse() throws Exception {
        int before = RUNS.get();
        Fixtures.KIT.storeDown(() -> Caller.assertProblem(caller.post("/hasty", ""), 503, "store_unavailable"));
        assertThat(RUNS).hasValue(before);
        Fixtures.KIT.loseAnswer();
        var unrecorded = caller.post("/hasty", "", "Origin", "https://app.test");
        Caller.assertProblem(unrecorded, 503, "outcome_indeterminate");
        assertThat(unrecorded.headers().firstValue("Access-Control-Allow-Origin")).contains("https://app.test");
        assertThat(unrecorded.headers().firstValue("Access-Control-Expose-Headers").orElseThrow())
                .startsWith("X-Order, ").contains("Semel-Effect");
        assertThat(unrecorded.headers().firstValue("Semel-Effect")).contains("unknown");
    }

    @Test
    void theResolverServletAnswersSemelReconcile() throws Exception {
        RunRequest request = Fixtures.request("resolved").putLabel("order", "7").build();
        try (BareNode node = new BareNode(); SemelClient client = Fixtures.builder(node.address()).build()) {
            client.api().call("suspend", Fixtures.abandon(client, request).command());
            Fixtures.cli("reconcile", "--once", "--endpoint", "http://" + node.address(), "--operation", "resolved",
                    "--secret", "whsec_c2VjcmV0", "--url", "http://127.0.0.1:" + port + "/resolve");
            assertThat(client.runOnce(request, String.class, claim -> "again").value()).isEqualTo("7");
        }
    }

    private static final class LoggedIn extends HttpServletRequestWrapper {
        LoggedIn(ServletRequest request) {
            super((HttpServletRequest) request);
        }

        @Override
        public Principal getUserPrincipal() {
            return () -> getHeader("Who");
        }
    }

    private static final class Shop extends HttpServlet {
        private static final long serialVersionUID = 1L;

        @Override
        protected void doPost(HttpServletRequest request, HttpServletResponse response) throws IOException {
            String order = "order " + RUNS.incrementAndGet() + " ";
            response.setContentType("text/plain");
            if (request.getAttribute(IdempotencyFilter.CLAIM_ATTRIBUTE) instanceof Claim claim) {
                response.setHeader("X-Claimed", "<" + claim.id().key() + ">");
            }
            switch (request.getPathInfo()) {
                case "/form", "/parsed" -> response.getWriter().print(order + request.getParameterMap().get("a")[0]);
                case "/field" -> response.getWriter().print(order + List.of(request.getParameterValues("a")));
                case "/status" -> response.setStatus(Integer.parseInt(request.getParameter("is")));
                case "/throw" -> throw new IOException("the provider timed out");
                case "/kept/raw", "/kept/parsed" -> response.setStatus(500);
                case "/answer" -> {
                    response.setStatus(request.getIntHeader("Status"));
                    response.setHeader("X-Should-Retry", request.getHeader("Should-Retry"));
                }
                case "/detach" -> {
                    request.startAsync();
                    throw new IOException("failed after handing the work to another thread");
                }
                case "/timeout", "/stall" -> request.startAsync().setTimeout(1);
                case "/missing" -> response.sendError(404, order);
                case "/redirect" -> response.sendRedirect("/thanks");
                case "/redirect/status", "/redirect/body", "/redirect/both" -> {
                    response.getWriter().print(order);
                    switch (request.getRequestURI()) {
                        case "/redirect/status" -> response.sendRedirect("/thanks", 303);
                        case "/redirect/body" -> response.sendRedirect("/thanks", false);
                        default -> response.sendRedirect("/thanks", 303, false);
                    }
                    response.getWriter().print("\nignored");
                }
                case "/slow" -> {
                    Api.sleep(1_000_000_000);
                    response.getWriter().print(order);
                }
                case "/async" -> {
                    AsyncContext async = request.startAsync();
                    PrintWriter out = async.getResponse().getWriter();
                    async.start(() -> {
                        out.print(order);
                        async.complete();
                    });
                }
                case "/events" -> {
                    response.setContentType("text/event-stream");
                    response.getOutputStream().print("data: 1\n\n");
                    response.flushBuffer();
                    PROCEED.acquireUninterruptibly();
                    response.getOutputStream().print("data: 2\n\n");
                }
                default -> response.getWriter().print(order + request.getReader().readLine());
            }
        }
    }
}
