package dev.semel.servlet;

import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.Claim;
import dev.semel.JdbcReceipts;
import dev.semel.MiddlewareSupport;
import dev.semel.Outcome;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.ConflictException;
import dev.semel.exception.SemelException;
import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.sql.SQLException;
import java.time.Duration;
import java.time.Instant;

/** The point at which a request claims its key. Public only for the Spring starter: it may change in any release. */
public final class ClaimGate {
    /** The request attribute that holds the gate of a request with a key. */
    public static final String ATTRIBUTE = ClaimGate.class.getName();

    private final Engine engine;
    private final ClaimDraft draft;
    private final String key;
    private final RequestHead head;
    private final Exchange exchange;
    private RecordingResponse uncommitted;
    private MiddlewareSupport.Receipt receipt;

    ClaimGate(Engine engine, ClaimDraft draft, String key, RequestHead head, Exchange exchange) {
        this.engine = engine;
        this.draft = draft;
        this.key = key;
        this.head = head;
        this.exchange = exchange;
    }

    /** Claims the key unless that is done. On false, the handler must not run, and the filter sends the response. */
    public boolean enter(HttpServletRequest request) throws IOException, ServletException {
        if (exchange.claim() != null || exchange.isAnswered()) {
            return !exchange.isAnswered();
        }
        try {
            if (engine.callbacks().defersClaim()) {
                draft.authenticate(request);
            }
            MiddlewareSupport.Answer answer = draft.send(key);
            answer.claim().ifPresentOrElse(claim -> exchange.own(claim, draft.scope()), () -> answer(read(answer)));
            request.setAttribute(IdempotencyFilter.CLAIM_ATTRIBUTE, exchange.claim());
        } catch (SemelException e) {
            answer(read(e));
        } catch (Problem problem) {
            exchange.answer(problem.toReply(engine.settings(), head));
        }
        return !exchange.isAnswered();
    }

    /** Whether the filter has its response already, so that no handler may run. */
    public boolean isAnswered() {
        return exchange.isAnswered();
    }

    /** Notes that the handler has done its work, so that no later denial can free the key. */
    public void failedAfterHandler() {
        exchange.interrupt("the request failed after its handler had returned");
    }

    /** Notes that the handler has written all of its response. A filter's wrapper may still hold a part of it. */
    public void responded(HttpServletResponse response) {
        if (response == exchange.response()) {
            exchange.response().markWhole();
        }
    }

    /** Whether the exception came after the whole response, and is only logged. */
    public boolean keepsResponse(Exception error) {
        return exchange.keepsResponse(error);
    }

    /** The response for a handler with a receipt. It is held back until {@link #commitReceipt}. */
    public HttpServletResponse holdBack(HttpServletResponse response) {
        uncommitted = new RecordingResponse(response, engine.settings().maxResponseBytes, () -> { });
        return uncommitted;
    }

    /** Starts the handler's transaction. On false, the handler must not run, and the filter sends the response. */
    public boolean openReceipt(JdbcReceipts receipts) throws SQLException {
        Claim claim = exchange.claim();
        String proxyDigest = head.headers().joined("semel-fingerprint");
        try {
            boolean isProxys = claim.isNested() && proxyDigest.matches("[0-9a-f]{64}");
            receipt = MiddlewareSupport.openReceipt(receipts, claim, isProxys ? proxyDigest : draft.receiptDigest());
        } catch (ConflictException e) {
            claim.release("the receipt is of another request");
            answer(read(e));
            return false;
        } catch (SQLException | RuntimeException e) {
            exchange.interrupt("could not read the receipt");
            throw e;
        }
        exchange.foundReceipt(receipt.earlier().orElse(null));
        receipt.earlier().ifPresent(outcome ->
                answer(new StoreAnswer("completed", "", 0, 0, new StoreAnswer.Completed(outcome, null, false))));
        return receipt.earlier().isEmpty();
    }

    /** Commits if the response is one that completes the key, and then passes it on. */
    public void commitReceipt() throws SQLException, IOException {
        if (receipt != null && !exchange.isAnswered() && exchange.completes(uncommitted)) {
            Outcome outcome = exchange.outcome(uncommitted);
            try {
                receipt.commit(outcome);
            } catch (SQLException | RuntimeException e) {
                exchange.interrupt("the commit failed");
                if (!uncommitted.getResponse().isCommitted()) {
                    uncommitted.setContentLengthLong(-1);
                }
                throw e;
            }
            exchange.foundReceipt(outcome);
        }
        uncommitted.deliver();
    }

    /** Rolls back unless the receipt is committed. The failure is the handler's exception, or null. */
    public void closeReceipt(Throwable failure) {
        if (receipt != null && receipt.close(failure)) {
            exchange.fencedOff();
        }
    }

    private void answer(StoreAnswer refusal) {
        Reply reply = refusal.toReply(engine.settings(), head, draft.scope());
        boolean wasSendError = refusal.completed() != null && reply.status() == refusal.completed().outcome().status()
                && !reply.headers().containsKey(Rules.HEADER_ERROR)
                && refusal.completed().outcome().headers().containsKey(ServletMessages.SEND_ERROR);
        if (Rules.PROBLEM_STORE_DOWN.code().equals(reply.headers().get(Rules.HEADER_ERROR))) {
            IdempotencyFilter.warn("Rejecting a request with 503 (" + refusal.kind() + "). " + refusal.reason());
        }
        exchange.answer(wasSendError ? reply.withHeader(ServletMessages.SEND_ERROR, "true") : reply);
    }

    private static StoreAnswer read(MiddlewareSupport.Answer answer) {
        JsonNode json = answer.json();
        String kind = json.path("answer").asText();
        if (kind.equals("completed")) {
            return new StoreAnswer(kind, "", 0, 0, new StoreAnswer.Completed(
                    answer.outcome(), json.path("completed_at").textValue(), json.path("stale").asBoolean()));
        }
        long age = json.hasNonNull("since")
                ? Duration.between(Instant.parse(json.get("since").asText()), Instant.now()).toMillis() : 0;
        String reason = json.path(kind.equals("indeterminate") ? "held" : "reason").asText("");
        String step = json.at("/step/operation").asText("");
        return new StoreAnswer(kind, reason, step, json.path("retry_after_ms").asLong(), age, null);
    }

    private static StoreAnswer read(SemelException error) {
        String kind = error.code();
        String message = error.getMessage();
        String detail = message.startsWith(kind + ": ") ? Bytes.after(message, ": ") : message;
        if (error instanceof ConfigurationException) {
            kind = StoreAnswer.SETTING_REFUSED;
        }
        return new StoreAnswer(kind, detail, error.retryAfter().orElse(Duration.ZERO).toMillis(), 0, null);
    }

    /** Sends the {@link ErrorAnswer} for a refusal or a durable function's error. Returns false for any other. */
    public static boolean answer(Throwable error, HttpServletRequest request, HttpServletResponse response)
            throws IOException {
        Reply reply = ErrorAnswer.forAdapter(error, request::getHeader).orElse(null);
        if (reply == null || response.isCommitted()) {
            return false;
        }
        ServletMessages.resetKeepingHeaders(response);
        ServletMessages.send(request.getHeader("Origin") == null
                ? reply : reply.withHeader(StoredResponse.EXPOSE_HEADERS, Rules.REPLAY_EXPOSED), response);
        return true;
    }
}
