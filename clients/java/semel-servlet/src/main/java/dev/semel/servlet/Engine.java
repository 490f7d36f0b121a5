package dev.semel.servlet;

import dev.semel.SemelClient;
import jakarta.servlet.FilterChain;
import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;

/** Finds the key of a request, and starts its {@link Exchange}. */
record Engine(SemelClient client, Settings settings, Callbacks callbacks, StoredNames stored) {
    static final String EXCHANGE_ATTRIBUTE = Exchange.class.getName();

    void handle(HttpServletRequest request, HttpServletResponse response, FilterChain chain)
            throws IOException, ServletException {
        RequestHead head = ServletMessages.head(request);
        RequestBody body = new RequestBody(request, head.headers(), settings);
        Exchange exchange = null;
        try {
            Keys keys = new Keys(settings, head, Keys.needsBody(settings, head) ? body.read() : null);
            String key = body.parse(keys::find);
            if (key == null) {
                chain.doFilter(keys.body() == null ? request : new BufferedRequest(request, body, response), response);
                return;
            }
            // Before the callbacks, which could make the container consume it.
            body.read();
            Exchange pending = new Exchange(settings, head, body, response);
            ClaimGate gate = new ClaimGate(this, new ClaimDraft(this, request, head, body), key, head, pending);
            if (callbacks.defersClaim() || gate.enter(request)) {
                request.setAttribute(ClaimGate.ATTRIBUTE, gate);
                exchange = pending;
            } else {
                pending.finish();
            }
        } catch (Problem problem) {
            if (callbacks.defersClaim() && head.headers().has("origin")) {
                // The framework adds its CORS headers on the way to the gate.
                Exchange refused = new Exchange(settings, head, body, response);
                refused.answer(problem.toReply(settings, head));
                request.setAttribute(ClaimGate.ATTRIBUTE, new ClaimGate(this, null, null, head, refused));
                refused.dispatch(request, refused.response(), chain);
            } else {
                ServletMessages.send(problem.toReply(settings, head), response);
            }
        } finally {
            if (exchange == null) {
                body.release();
            }
        }
        if (exchange != null) {
            request.setAttribute(EXCHANGE_ATTRIBUTE, exchange);
            exchange.dispatch(new ClaimedRequest(request, body, exchange), exchange.response(), chain);
        }
    }
}
