package dev.semel.servlet;

import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.Claim;
import dev.semel.SemelClient;
import dev.semel.spring.IdempotencyFilterCustomizer;
import dev.semel.spring.Idempotent;
import jakarta.servlet.Filter;
import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.io.PrintStream;
import java.net.InetAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.tomcat.servlet.TomcatServletWebServerFactory;
import org.springframework.context.annotation.Bean;
import org.springframework.web.bind.annotation.RequestMapping;
import org.springframework.web.bind.annotation.RequestMethod;
import org.springframework.web.bind.annotation.RestController;

/** The test application of conformance/http/README.md: the filter in Tomcat, and the starter in Spring Boot. */
public final class ConformanceApplication {
    private static final PrintStream EFFECTS = System.out;
    private static JsonNode profiles;

    private ConformanceApplication() {
    }

    public static void main(String[] args) throws IOException {
        System.setOut(System.err);
        profiles = Profiles.JSON.readTree(Path.of(System.getenv("CONFORMANCE_PROFILES")).toFile());
        // The harness may kill this process, so Tomcat's files go where the next run reuses them.
        Path directory = Files.createDirectories(Path.of("semel-tests/target/tomcat").toAbsolutePath());
        for (String entry : System.getenv("CONFORMANCE_PORTS").split(",")) {
            TomcatServletWebServerFactory tomcat = new TomcatServletWebServerFactory();
            tomcat.setPort(Integer.parseInt(Bytes.after(entry, "=")));
            tomcat.setAddress(InetAddress.getByName("127.0.0.1"));
            tomcat.setBaseDirectory(directory.toFile());
            tomcat.setDocumentRoot(directory.toFile());
            if (entry.startsWith("spring=")) {
                startSpring(tomcat);
            } else {
                startServlet(tomcat);
            }
        }
    }

    private static void startSpring(TomcatServletWebServerFactory tomcat) {
        SpringApplication spring = new SpringApplication(Routes.class);
        spring.addInitializers(context -> context.getBeanFactory().registerSingleton("tomcat", tomcat));
        spring.run("--spring.servlet.multipart.enabled=false", "--spring.mvc.formcontent.filter.enabled=false");
    }

    private static void startServlet(TomcatServletWebServerFactory tomcat) {
        SemelClient client = SemelClient.create();
        Map<String, Filter> filters = new HashMap<>();
        profiles.forEachEntry((name, options) -> filters.put(name, Profiles.builder(client, options).build()));
        Filter chosen = (request, response, chain) ->
                filters.get(((HttpServletRequest) request).getHeader("X-Profile")).doFilter(request, response, chain);
        tomcat.getWebServer(context -> {
            context.addFilter("semel", chosen).addMappingForUrlPatterns(null, true, "/*");
            context.addServlet("script", new ScriptServlet()).addMapping("/*");
        }).start();
    }

    private static void runScript(HttpServletRequest request, HttpServletResponse response) throws IOException {
        JsonNode script = Profiles.JSON.readTree(request.getHeader("X-Script"));
        String digest = Bytes.hex(Bytes.sha256(Bytes.of(request.getInputStream().readAllBytes())));
        String attempt = request.getAttribute(IdempotencyFilter.CLAIM_ATTRIBUTE) instanceof Claim claim
                ? claim.downstreamKey() + " " + claim.attempt() : "- -";
        EFFECTS.print("effect " + script.get("id").asText() + " " + digest + " " + attempt + "\n");
        EFFECTS.flush();
        while (script.hasNonNull("hold") && Files.exists(Path.of(script.get("hold").asText()))) {
            LockSupport.parkNanos(Duration.ofMillis(20).toNanos());
        }
        if (script.path("throw").asBoolean()) {
            throw new IllegalStateException("the script says so");
        }
        response.setStatus(script.get("status").asInt());
        script.get("headers").forEach(pair -> response.addHeader(pair.get(0).asText(), pair.get(1).asText()));
        byte[] body = script.get("body").binaryValue();
        int half = body.length / 2;
        response.getOutputStream().write(body, 0, half);
        if (script.path("stream").asBoolean()) {
            response.flushBuffer();
        }
        response.getOutputStream().write(body, half, body.length - half);
    }

    private static final class ScriptServlet extends HttpServlet {
        private static final long serialVersionUID = 1L;

        @Override
        protected void service(HttpServletRequest request, HttpServletResponse response) throws IOException {
            runScript(request, response);
        }
    }

    @RestController
    @EnableAutoConfiguration(excludeName = "org.springframework.boot.jdbc.autoconfigure.DataSourceAutoConfiguration")
    static class Routes {
        @Bean
        IdempotencyFilterCustomizer principal() {
            return filter -> filter.principal(request -> {
                JsonNode header = profiles.get(request.getHeader("X-Profile")).at("/principal/header");
                return header.isTextual() ? request.getHeader(header.asText()) : null;
            });
        }

        @Idempotent(required = false)
        @RequestMapping(path = "/**", method = {
            RequestMethod.POST, RequestMethod.PUT, RequestMethod.PATCH, RequestMethod.DELETE})
        void guarded(HttpServletRequest request, HttpServletResponse response) throws IOException {
            runScript(request, response);
        }

        @RequestMapping("/**")
        void other(HttpServletRequest request, HttpServletResponse response) throws IOException {
            runScript(request, response);
        }
    }
}
