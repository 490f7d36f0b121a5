package dev.semel.servlet;

import dev.semel.Claim;
import dev.semel.internal.jdbc.JoinedReceipts;
import dev.semel.MiddlewareSupport;
import dev.semel.OnFailure;
import dev.semel.Outcome;
import dev.semel.internal.Background;
import dev.semel.internal.Throwables;
import dev.semel.exception.NoEffectException;
import dev.semel.exception.SemelException;
import dev.semel.exception.UnrecordedException;
import jakarta.servlet.AsyncContext;
import jakarta.servlet.AsyncEvent;
import jakarta.servlet.AsyncListener;
import jakarta.servlet.FilterChain;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;

/** A request with a key, up to its recorded or replayed response, across asynchronous dispatches. */
final class Exchange implements AsyncListener {
    private static final String UNDONE_RECEIPT = "the application answered a success, but a receipt did not commit";
    private static final String ABANDONED = "the caller left, and the request did not end in time";
    /** The longest wait for an asynchronous handler whose caller has left. */
    private static final long MAX_LINGER_MILLIS = 60_000;

    private final Settings settings;
    private final RequestHead head;
    private final RequestBody body;
    private final RecordingResponse response;
    private final StatusRules rules;
    private final AtomicBoolean finished = new AtomicBoolean();
    private final Headers entryHeaders;
    private volatile Claim claim;
    private volatile boolean isGuest;
    private volatile Reply answer;
    private volatile boolean hasReadReceipt;
    private volatile Outcome receipt;
    private volatile boolean isFenced;
    private volatile boolean hasUndoneReceipt;
    private volatile boolean async;
    private volatile String interruption;
    private volatile Throwable handledError;
    private volatile Throwable lateError;
    private volatile AsyncContext asyncContext;
    private volatile CountDownLatch asyncEnd;
    private volatile boolean hadNoEffect;
    private volatile boolean hasReported;

    Exchange(Settings settings, RequestHead head, RequestBody body, HttpServletResponse response) {
        this.settings = settings;
        this.head = head;
        this.entryHeaders = ServletMessages.headers(response);
        this.body = body;
        this.response = new RecordingResponse(response, settings.maxResponseBytes, this::addAdvice);
        this.rules = new StatusRules(settings, head);
    }

    RecordingResponse response() {
        return response;
    }

    /** Null until the key is claimed, which a request that the application rejects earlier never does. */
    Claim claim() {
        return claim;
    }

    void own(Claim granted, Scope scope) {
        isGuest = settings.takesPrincipalFromRequest() && (scope.principal() == null || scope.isPlaceholder(settings));
        claim = granted;
    }

    /** Sends this in place of anything that the application writes. */
    void answer(Reply reply) {
        answer = reply;
        response.end(reply.status());
    }

    boolean isAnswered() {
        return answer != null;
    }

    /** Leaves the key in doubt, whatever the status. */
    void interrupt(String reason) {
        interruption = reason;
    }

    /** The outcome that is committed in the application's database, or null if there is none. */
    void foundReceipt(Outcome outcome) {
        hasReadReceipt = true;
        receipt = outcome;
    }

    /** The handler's transaction has rolled back for good, so a failure frees the key. */
    void fencedOff() {
        // What the handler has left to another thread is outside that transaction.
        isFenced = asyncContext == null;
    }

    boolean completes(RecordingResponse written) {
        return interruption == null && classify(written) == StatusRules.Meaning.COMPLETED;
    }

    /** What the status and the headers say by themselves. */
    private StatusRules.Meaning classify(RecordingResponse written) {
        return rules.classify(written.getStatus(), written.headers(), StatusRules.Attempt.plain(isGuest));
    }

    void dispatch(ServletRequest request, ServletResponse wrapped, FilterChain chain)
            throws IOException, ServletException {
        async = false;
        try (JoinedReceipts receipts = new JoinedReceipts()) {
            try {
                chain.doFilter(request, wrapped);
            } catch (IOException | ServletException | RuntimeException e) {
                if (!keepsResponse(e)) {
                    throw e;
                }
            }
            hasUndoneReceipt |= receipts.anyUndone();
        } catch (Throwable e) {
            if (!finished.getAndSet(true)) {
                body.release();
                fail(e instanceof ServletException && e.getCause() != null ? e.getCause() : e);
            }
            throw e;
        }
        if (async) {
            response.afterDisconnect(lingerMillis(), this::abandon);
        } else {
            finish();
        }
    }

    private long lingerMillis() {
        long timeout = asyncContext.getTimeout();
        return timeout > 0 ? Math.min(timeout, MAX_LINGER_MILLIS) : MAX_LINGER_MILLIS;
    }

    /** Tomcat sometimes drops an asynchronous request whose caller has left, and tells no listener. */
    private void abandon() {
        if (!finished.getAndSet(true)) {
            body.release();
            if (claim != null && claim.isOpen()) {
                warnIndeterminate(ABANDONED);
                claim.suspend(ABANDONED);
            }
        }
    }

    /** An exception after the whole response changes nothing, unless it puts that response in doubt. */
    boolean keepsResponse(Throwable error) {
        boolean isWhole = claim != null && interruption == null && response.isWhole();
        boolean keeps = !async && !HandledErrors.isDenial(error)
                && (isAnswered() || isWhole && !HandledErrors.isRollback(error));
        response.settleReset(keeps);
        if (keeps) {
            // Throwing it on would make the container break the connection.
            IdempotencyFilter.error("A request failed after its response was complete. The response stands.", error);
            lateError = error;
        }
        return keeps;
    }

    private void fail(Throwable error) {
        if (claim == null || !claim.isOpen()) {
            return;
        }
        if (claim.isNested() && HandledErrors.isDenial(error)) {
            // Spring Security answers 401 or 403 further out.
            markInterrupted();
        }
        // The container's error page keeps these headers, unless it resets the response.
        if (async || interruption != null || !Throwables.isEvidence(error)) {
            // A denial becomes a 401 or 403 further out, and an automatic retry would only be denied again.
            boolean invitesRetry = claim.onFailure().orElse(OnFailure.HOLD) != OnFailure.HOLD && !claim.isNested()
                    && !HandledErrors.isDenial(error)
                    && Rules.HEADER_SHOULD_RETRY.stream().noneMatch(response::containsHeader);
            addInstructions(new StatusRules.Decision(StatusRules.Meaning.FAILED, invitesRetry));
        } else if (claim.isNested()) {
            markRefused();
        }
        if (isFenced && !Throwables.isEvidence(error)) {
            Background.bestEffort(() -> releaseFenced(error.getClass().getName()));
        } else if (async || interruption != null) {
            // The asynchronous part of the handler may still be running.
            claim.suspend(error.getClass().getName());
        } else {
            claim.fail(error);
        }
    }

    private void releaseFenced(String reason) {
        claim.release("no receipt, and fenced off: " + reason);
    }

    /** Notes an exception that the framework turns into a response. */
    void onHandledError(Throwable error) {
        if (error == lateError) {
            return;
        }
        if (HandledErrors.isDenialOfResult(error)) {
            interruption = "access was denied after a method had run";
        } else if (response.getStatus() < HttpServletResponse.SC_MULTIPLE_CHOICES && response.isStreaming()) {
            interruption = "the response was cut short";
        }
        if (!HandledErrors.isDeliberate(error.getClass())) {
            handledError = Throwables.unwrap(error);
            hadNoEffect = Throwables.isEvidence(error);
        }
    }

    void continueAsync(AsyncContext context) {
        async = true;
        asyncContext = context;
        asyncEnd = new CountDownLatch(1);
        context.addListener(this);
    }

    /** Notes that the handler has completed or dispatched the request. */
    void endAsync() {
        asyncEnd.countDown();
    }

    void finishAsync() {
        try {
            finish();
        } catch (IOException e) {
            IdempotencyFilter.warn("Could not send an asynchronous response: " + e);
        }
    }

    void finish() throws IOException {
        if (finished.getAndSet(true)) {
            return;
        }
        try (Claim owned = claim) {
            if (owned != null && owned.isOpen()) {
                if (hasUndoneReceipt && receipt == null && isSuccess() && completes(response)) {
                    warnIndeterminate(UNDONE_RECEIPT);
                    owned.suspendEnded(UNDONE_RECEIPT);
                    withhold(Rules.PROBLEM_INTERRUPTED);
                    return;
                }
                hasReported = true;
                report();
            }
        } catch (UnrecordedException e) {
            IdempotencyFilter.warn(e.getMessage());
            withhold(MiddlewareSupport.isQueued(e) ? Rules.PROBLEM_NOT_RECORDED_YET : Rules.PROBLEM_NOT_RECORDED);
            return;
        } catch (SemelException e) {
            IdempotencyFilter.warn("Semel has not confirmed that a key is free. " + e.getMessage());
        } finally {
            body.release();
        }
        if (answer == null) {
            response.deliver();
        } else {
            HttpServletResponse original = (HttpServletResponse) response.getResponse();
            ServletMessages.restoreContentHeaders(original, entryHeaders);
            ServletMessages.send(answer, original);
        }
    }

    /** Sends a problem in place of the application's response. */
    private void withhold(Rules.ProblemText problem) throws IOException {
        HttpServletResponse original = (HttpServletResponse) response.getResponse();
        if (original.isCommitted()) {
            throw new IOException("Aborting a response that could not be recorded");
        }
        ServletMessages.resetKeepingCors(original);
        ServletMessages.send(new Problem(problem).toReply(settings, head), original);
    }

    private boolean isSuccess() {
        return response.getStatus() < HttpServletResponse.SC_BAD_REQUEST;
    }

    private StatusRules.Decision decide() {
        if (receipt != null) {
            return new StatusRules.Decision(StatusRules.Meaning.COMPLETED, false);
        }
        if (interruption != null) {
            return new StatusRules.Decision(StatusRules.Meaning.IN_FLIGHT, false);
        }
        if (handledError instanceof NoEffectException) {
            // One that has escaped from a nested run says nothing about this handler.
            return new StatusRules.Decision(
                    hadNoEffect ? StatusRules.Meaning.RELEASED : StatusRules.Meaning.FAILED, false);
        }
        if (relaysError() || swallowedError()) {
            return new StatusRules.Decision(StatusRules.Meaning.IN_FLIGHT, false);
        }
        boolean recovering = claim.isRecovering() && !hasReadReceipt;
        return rules.decide(response.getStatus(), response.headers(), new StatusRules.Attempt(
                claim.onFailure().orElse(OnFailure.HOLD), recovering, handledError != null, isGuest));
    }

    /** Spring takes any "broken pipe" for a caller that has left, and answers it with an empty 200. */
    private boolean swallowedError() {
        return handledError != null && response.getStatus() == HttpServletResponse.SC_OK && response.isEmpty();
    }

    /** Another service's error says nothing about what this handler did, and has its own advice on retries. */
    private boolean relaysError() {
        return response.headers().has(Rules.HEADER_ERROR);
    }

    private void addAdvice() {
        if (claim == null) {
            return;
        }
        if (relaysError()) {
            response.setHeader(Rules.HEADER_EFFECT, "unknown");
        }
        StatusRules.Decision decision = decide();
        boolean looksFree = classify(response) == StatusRules.Meaning.RELEASED;
        // The proxy's own `release` may list the status.
        boolean mayBeListed = handledError != null && decision.meaning() == StatusRules.Meaning.FAILED
                && response.getStatus() < HttpServletResponse.SC_INTERNAL_SERVER_ERROR;
        if (!claim.isNested()) {
            // A handler that has reported through its claim knows better than its status.
            if (hasReported || claim.isOpen()) {
                addInstructions(decision);
            }
        } else if (mayBeListed
                || decision.meaning() != StatusRules.Meaning.RELEASED && (interruption != null || looksFree)) {
            markInterrupted();
        } else if (decision.meaning() == StatusRules.Meaning.RELEASED && hadNoEffect && !looksFree) {
            markRefused();
        } else {
            // The proxy invites the retry.
            addInstructions(new StatusRules.Decision(decision.meaning(), false));
        }
    }

    private void addInstructions(StatusRules.Decision decision) {
        Map<String, String> lines =
                rules.instructions(decision, response.getStatus(), response.headers(), claim.isNested());
        if (lines.remove(Rules.HEADER_ERROR) != null) {
            markInterrupted();
        }
        ServletMessages.setHeaders(lines, response);
    }

    /** Shows the proxy that the handler had no effect, whatever its status. */
    private void markRefused() {
        if (!relaysError()) {
            response.setHeader(Rules.HEADER_ERROR, "unavailable");
            new ClaimDetails(settings, head).proofOfRefusal().forEach(response::setHeader);
        }
    }

    /** The proxy cannot see the user, exception or time-out behind a status, and would let the key run again. */
    private void markInterrupted() {
        if (!response.getHeaders(Rules.HEADER_ERROR).contains(Rules.PROBLEM_INTERRUPTED.code())) {
            response.addHeader(Rules.HEADER_ERROR, Rules.PROBLEM_INTERRUPTED.code());
        }
        response.setHeader(Rules.HEADER_EFFECT, Rules.PROBLEM_INTERRUPTED.effect());
    }

    Outcome outcome(RecordingResponse written) {
        byte[] content = written.body();
        Outcome outcome = StoredResponse.capture(settings, head, written.getStatus(), written.headers(), content);
        return written.isSendError() ? outcome.withHeader(ServletMessages.SEND_ERROR, "true") : outcome;
    }

    private void report() {
        String reason = interruption == null ? "the application answered " + response.getStatus() : interruption;
        StatusRules.Decision decision = decide();
        if (isFenced && decision.isIndeterminate()) {
            releaseFenced(reason);
            return;
        }
        String advice = StatusRules.advice(decision.meaning(), response.getStatus(), response.headers());
        switch (decision.meaning()) {
            case COMPLETED -> {
                if (receipt == null && isSuccess()) {
                    // A filter further out may have started a transaction.
                    MiddlewareSupport.completeAfterCommit(claim, outcome(response));
                } else {
                    claim.complete(receipt == null ? outcome(response) : receipt);
                }
            }
            case RELEASED -> claim.fail(
                    handledError instanceof NoEffectException ? handledError : new NoEffectException(reason));
            case FAILED -> {
                warnIndeterminate(reason + advice);
                if (handledError == null) {
                    claim.suspendEnded(reason + advice);
                } else {
                    MiddlewareSupport.suspend(claim, handledError, advice);
                }
            }
            default -> {
                warnIndeterminate(reason + advice);
                claim.suspend(reason + advice);
            }
        }
    }

    private void warnIndeterminate(String reason) {
        boolean held = claim.onFailure().orElse(OnFailure.HOLD) == OnFailure.HOLD;
        IdempotencyFilter.warn("A key of " + claim.id().operation() + " has an unknown outcome: " + reason
                + (held
                        ? ". It is held; find it with `semel list --needs-person`."
                        : ". A retry may run it again."));
    }

    @Override
    public void onTimeout(AsyncEvent event) {
        interruption = "the asynchronous request timed out";
    }

    @Override
    public void onError(AsyncEvent event) {
        if (!(event.getThrowable() instanceof IOException) || !awaitHandler()) {
            interruption = "the asynchronous request failed";
        }
    }

    /** The container ends a request whose caller has left once its listeners return, but a retry wants the outcome. */
    private boolean awaitHandler() {
        try {
            return claim != null && !finished.get() && !response.hasOverflowed()
                    && asyncEnd.await(lingerMillis(), TimeUnit.MILLISECONDS) && !response.hasOverflowed();
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            return false;
        }
    }

    @Override
    public void onComplete(AsyncEvent event) {
        finishAsync();
    }

    @Override
    public void onStartAsync(AsyncEvent event) {
        // continueAsync registers this listener again.
    }
}
