package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import dev.semel.exception.NoEffectException;
import dev.semel.internal.transport.Api;
import dev.semel.junit.SemelExtension;
import dev.semel.spring.CurrentClaim;
import dev.semel.spring.Idempotent;
import jakarta.servlet.AsyncContext;
import jakarta.servlet.Filter;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.io.PrintWriter;
import java.lang.reflect.UndeclaredThrowableException;
import java.net.Socket;
import java.net.http.HttpResponse;
import java.nio.file.Path;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.http.ResponseEntity;
import org.springframework.transaction.TransactionSystemException;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.context.request.async.WebAsyncTask;
import org.springframework.web.servlet.HandlerInterceptor;
import org.springframework.web.servlet.ModelAndView;
import org.springframework.web.servlet.handler.MappedInterceptor;
import org.springframework.web.servlet.mvc.method.annotation.SseEmitter;
import org.springframework.web.servlet.mvc.method.annotation.StreamingResponseBody;

/** Handlers that go on in another thread, lose their caller, or fail after their response. */
@ExtendWith(SemelExtension.class)
class SpringResponsesTest {
    private static final Semaphore CALLER_LEFT = new Semaphore(0);
    private static final int EVENTS = 5;
    private static ConfigurableApplicationContext context;

    private final Caller caller = new Caller(context.getEnvironment().getProperty("local.server.port", int.class));

    @BeforeAll
    static void start(@TempDir Path directory) {
        context = SpringApplication.run(Routes.class, "--server.address=127.0.0.1", "--server.port=0",
                "--server.tomcat.basedir=" + directory, "--server.shutdown=immediate",
                "--semel.endpoint=" + Fixtures.KIT.endpoint(), "--semel.api-call-timeout=1m",
                "--spring.task.execution.pool.core-size=1", "--semel.http.credential-headers=Authorization",
                "--semel.http.release-on=401");
    }

    @AfterAll
    static void stop() {
        if (context != null) {
            context.close();
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"/callable", "/task", "/body"})
    void theCurrentClaimFollowsTheHandlerAndStaysOnNoThread(String path) throws Exception {
        assertThat(caller.post(path, "").body())
                .isEqualTo(Fixtures.get("POST " + path, caller.key()).path("downstream_key").asText());
        assertThat(caller.post("/unprotected", "").statusCode()).isEqualTo(500);
    }

    @ParameterizedTest
    @ValueSource(strings = {"join", "get", "proxy", "own"})
    void noEffectKeepsItsMeaningOnlyInTheWrappersOfFuturesAndProxies(String wrapper) throws Exception {
        assertThat(caller.post("/wrapped/" + wrapper, "").statusCode()).isEqualTo(500);
        assertThat(caller.post("/wrapped/" + wrapper, "").statusCode()).isEqualTo(wrapper.equals("own") ? 409 : 500);
    }

    @ParameterizedTest
    @ValueSource(strings = {"emitter", "body", "servlet", "failing", "early"})
    void aHandlerFinishesItsEventsAfterTheCallerHasLeft(String kind) throws Exception {
        try (Socket socket = new Socket("127.0.0.1", caller.port())) {
            socket.setSoLinger(true, 0);
            socket.setSoTimeout((int) Fixtures.PATIENCE.toMillis());
            socket.getOutputStream().write(("POST /events/" + kind + " HTTP/1.1\r\nHost: shop\r\nIdempotency-Key: "
                    + caller.key() + "\r\nContent-Length: 0\r\n\r\n").getBytes(UTF_8));
            assertThat(socket.getInputStream().readNBytes(12)).asString().isEqualTo("HTTP/1.1 200");
            // Tomcat may tell no listener of a write that fails before the handler's method has returned.
            Fixtures.await(() -> kind.equals("early") || Thread.getAllStackTraces().values().stream()
                    .flatMap(Stream::of).noneMatch(frame -> frame.getClassName().endsWith("AbstractProcessorLight")));
        } finally {
            CALLER_LEFT.release();
        }
        assertThat(caller.post("/events/" + kind, "", "Prefer", "wait=30").body())
                .contains(kind.matches("failing|early") ? "outcome_indeterminate" : "data: " + EVENTS);
    }

    @ParameterizedTest
    @ValueSource(strings = {"interceptor", "filter", "length"})
    void anExceptionAfterTheWholeResponseLeavesItAsItIs(String where) throws Exception {
        HttpResponse<String> first = caller.post("/late/" + where, "");
        assertThat(first.statusCode()).isEqualTo(201);
        assertThat(first.body()).contains("order");
        assertThat(first.headers().firstValue("Content-Type").orElseThrow()).contains("json");
        Caller.assertReplay(first, caller.post("/late/" + where, ""));
    }

    @ParameterizedTest
    @ValueSource(strings = {"commit", "closed", "short"})
    void aResponseThatMayBeFalseOrPartialIsNotRecorded(String how) throws Exception {
        assertThat(caller.post("/late/" + how, "").statusCode()).isEqualTo(500);
        Caller.assertProblem(caller.post("/late/" + how, ""), 409, "outcome_indeterminate");
    }

    private interface Sink {
        void send(int event) throws IOException;
    }

    private static Void emit(Sink sink) {
        try {
            sink.send(0);
            CALLER_LEFT.acquireUninterruptibly();
            for (int event = 1; event <= EVENTS; event++) {
                sink.send(event);
                // The container reports a broken connection on another thread.
                Api.sleep(30_000_000);
            }
            return null;
        } catch (IOException e) {
            throw new UndeclaredThrowableException(e);
        }
    }

    @RestController
    @EnableAutoConfiguration
    static class Routes {
        @Idempotent
        @PostMapping("/callable")
        Callable<String> callable() {
            return () -> CurrentClaim.get().downstreamKey();
        }

        @PostMapping("/unprotected")
        Callable<String> unprotected() {
            return callable();
        }

        @Idempotent
        @PostMapping("/task")
        WebAsyncTask<String> task() {
            return new WebAsyncTask<>(callable());
        }

        @Idempotent
        @PostMapping("/body")
        StreamingResponseBody body() {
            return out -> out.write(CurrentClaim.get().downstreamKey().getBytes(UTF_8));
        }

        @Idempotent
        @PostMapping("/wrapped/{wrapper}")
        Object wrapped(@PathVariable String wrapper) throws Exception {
            NoEffectException refused = new NoEffectException("connection refused");
            return switch (wrapper) {
                case "join" -> CompletableFuture.failedFuture(refused).join();
                case "get" -> CompletableFuture.failedFuture(refused).get();
                case "proxy" -> throw new UndeclaredThrowableException(refused);
                default -> throw new IllegalStateException("charged, but could not ship", refused);
            };
        }

        @ExceptionHandler({UndeclaredThrowableException.class, ArithmeticException.class})
        ResponseEntity<String> advised() {
            return ResponseEntity.status(500).body("sorry");
        }

        @Idempotent
        @PostMapping({"/events/emitter", "/events/failing"})
        SseEmitter emitter(HttpServletRequest request) {
            boolean fails = request.getRequestURI().endsWith("failing");
            SseEmitter emitter = new SseEmitter();
            CompletableFuture.runAsync(() -> {
                emit(emitter::send);
                if (fails) {
                    emitter.completeWithError(new IllegalStateException("the model timed out"));
                } else {
                    emitter.complete();
                }
            });
            return emitter;
        }

        @Idempotent
        @PostMapping("/events/body")
        StreamingResponseBody events(HttpServletResponse response) {
            response.setContentType("text/event-stream");
            return out -> emit(event -> {
                out.write(("data: " + event + "\n\n").getBytes(UTF_8));
                // Spring ignores a flush of the stream that it passes.
                response.flushBuffer();
            });
        }

        @Idempotent
        @PostMapping("/events/servlet")
        void servlet(HttpServletRequest request, HttpServletResponse response) throws IOException {
            response.setContentType("text/event-stream");
            PrintWriter out = response.getWriter();
            AsyncContext async = request.startAsync();
            CompletableFuture.runAsync(() -> {
                emit(event -> out.append("data: " + event + "\n\n").flush());
                async.complete();
            });
        }

        @Idempotent
        @PostMapping("/events/early")
        void early(HttpServletRequest request, HttpServletResponse response) throws IOException {
            response.setContentType("text/event-stream");
            PrintWriter out = response.getWriter();
            request.startAsync().setTimeout(100);
            CompletableFuture.runAsync(() -> emit(event -> out.append("data: " + event + "\n\n").flush())).join();
        }

        @Idempotent
        @PostMapping({"/late/interceptor", "/late/filter", "/late/commit"})
        ResponseEntity<Object> late() {
            return ResponseEntity.status(201).body(Map.of("order", UUID.randomUUID()));
        }

        @Idempotent
        @PostMapping("/late/{how}")
        void written(@PathVariable String how, HttpServletResponse response) throws IOException {
            response.setStatus(201);
            response.setContentType("application/json");
            response.setContentLength(Map.of("length", 5, "short", 6).getOrDefault(how, -1));
            try (PrintWriter out = response.getWriter()) {
                out.print("order");
                throw how.equals("short") ? new IllegalStateException() : new ArithmeticException("the audit failed");
            }
        }

        @Bean
        MappedInterceptor audit() {
            return new MappedInterceptor(new String[] {"/late/interceptor"}, new HandlerInterceptor() {
                @Override
                public void postHandle(HttpServletRequest in, HttpServletResponse out, Object with, ModelAndView view) {
                    throw new ArithmeticException("the audit failed");
                }
            });
        }

        @Bean
        Filter inner() {
            return (request, response, chain) -> {
                chain.doFilter(request, response);
                String path = ((HttpServletRequest) request).getRequestURI();
                if (path.equals("/late/filter")) {
                    throw new IllegalStateException("the audit failed");
                } else if (path.equals("/late/commit")) {
                    throw new TransactionSystemException("connection reset");
                }
            };
        }
    }
}
