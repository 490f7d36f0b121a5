package dev.semel.internal.transport;

import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.exception.Effect;
import dev.semel.exception.SemelException;
import dev.semel.exception.UnavailableException;
import dev.semel.internal.Wire;
import java.io.IOException;
import java.net.ConnectException;
import java.net.URI;
import java.net.http.HttpConnectTimeoutException;
import java.net.http.HttpHeaders;
import java.time.Duration;
import java.util.Map;
import java.util.function.Supplier;
import javax.net.ssl.SSLHandshakeException;

/** Sends one attempt of a call to one node, and classifies what comes back. */
public final class Transport {
    private final Sharing sharing;
    private final Endpoints endpoints;
    private final Token token;
    private final ClusterPin pin;
    private final Outage outage;
    private final Runnable onSuccess;

    public Transport(
            Sharing sharing, Endpoints endpoints, Token token, ClusterPin pin, Outage outage, Runnable onSuccess) {
        this.sharing = sharing;
        this.endpoints = endpoints;
        this.token = token;
        this.pin = pin;
        this.outage = outage;
        this.onSuccess = onSuccess;
    }

    public JsonNode post(String verb, Supplier<JsonNode> body, Map<String, String> trace, long timeoutNanos)
            throws InterruptedException {
        long startedAt = System.nanoTime();
        try {
            return exchange(verb, body, trace, timeoutNanos);
        } catch (SemelException e) {
            if (Outage.isFailure(e)) {
                outage.failed(startedAt);
            }
            throw e;
        }
    }

    Endpoints endpoints() {
        return endpoints;
    }

    /** Unlike {@link #post}, it does not count a failure towards an outage. */
    JsonNode exchange(String verb, Supplier<JsonNode> body, Map<String, String> trace, long timeoutNanos)
            throws InterruptedException {
        URI node = endpoints.current();
        String bearer = token == null ? null : token.get();
        Outgoing.Target target = new Outgoing.Target(node, bearer, endpoints.shouldProbeLeader(), pin.expectation());
        Reply response;
        try {
            response = sharing.send(new Outgoing(target, verb, body, trace, System.nanoTime() + timeoutNanos));
        } catch (ConnectException | HttpConnectTimeoutException | SSLHandshakeException e) {
            throw failOver(node, "could not connect to " + node + " (" + e + ")", Effect.NONE, e);
        } catch (IOException e) {
            throw failOver(node, "no response from " + node + " (" + e + ")", Effect.UNKNOWN, e);
        }
        if (response.status() == 401 && bearer != null && !bearer.equals(token.refresh())) {
            throw new SemelException("unauthenticated", "The token was renewed.", Effect.NONE, Duration.ZERO, null);
        }
        return read(target, response);
    }

    private JsonNode read(Outgoing.Target target, Reply response) {
        URI node = target.node();
        JsonNode json = response.json();
        int status = response.status();
        boolean successful = status == 200 && json.isObject();
        checkCluster(node, response.headers(), successful);
        if (successful) {
            outage.answered();
            onSuccess.run();
            return json;
        }
        if (response.isRefusal()) {
            SemelException error = Wire.error(json);
            if (json.hasNonNull("leader") && target.noForward()) {
                String leader = json.path("leader").path("endpoint").asText();
                endpoints.prefer(leader);
                throw new UnavailableException(
                        node + " is not the leader", error.effect(), Duration.ZERO, new Outage.Redirect(leader));
            }
            if (error instanceof UnavailableException) {
                endpoints.failed(node);
            } else {
                outage.answered();
            }
            throw error;
        }
        if (status == 413) {
            String advice = "A proxy at " + node + " answered HTTP 413. Raise its limit on request bodies.";
            throw new SemelException("request_too_large", advice, Effect.NONE, null, null);
        }
        // An intermediary answered. Its status says nothing about whether Semel applied the call.
        String detail = node + " answered HTTP " + status + ", which is not a Semel response. Check the endpoint.";
        if (status >= 500 || status == 408 || status == 429) {
            throw failOver(node, detail, Effect.UNKNOWN, null);
        }
        endpoints.failed(node);
        throw new SemelException("protocol", detail, Effect.UNKNOWN, null, null);
    }

    private SemelException failOver(URI node, String detail, Effect effect, Exception cause) {
        endpoints.failed(node);
        return new UnavailableException(detail, effect, Duration.ZERO, cause);
    }

    private void checkCluster(URI node, HttpHeaders headers, boolean successful) {
        try {
            String lineage = headers.firstValue("Semel-Lineage").orElse("");
            headers.firstValue("Semel-Cluster-Id").ifPresent(id -> pin.check(id, lineage, successful));
        } catch (SemelException e) {
            endpoints.failed(node);
            throw e;
        }
    }
}
