package dev.semel.servlet;

import dev.semel.Claim;
import dev.semel.OnFailure;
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
import java.util.concurrent.atomic.AtomicBoolean;

/** The first request with a key, from its begun claim to its recorded response, across asynchronous dispatches. */
final class Exchange implements AsyncListener {
    private final Claim claim;
    private final RequestBody body;
    private final RecordingResponse response;
    private final StatusRules rules;
    private final AtomicBoolean finished = new AtomicBoolean();
    private volatile boolean async;
    private volatile String interruption;

    Exchange(Claim claim, RequestBody body, RecordingResponse response, StatusRules rules) {
        this.claim = claim;
        this.body = body;
        this.response = response;
        this.rules = rules;
    }

    RecordingResponse response() {
        return response;
    }

    void dispatch(ServletRequest request, ServletResponse wrapped, FilterChain chain)
            throws IOException, ServletException {
        async = false;
        try {
            chain.doFilter(request, wrapped);
        } catch (Throwable e) {
            if (!finished.getAndSet(true)) {
                body.release();
                if (claim.isOpen() && (async || interruption != null)) {
                    // The asynchronous part of the handler may still be running.
                    claim.suspend(e.toString());
                } else if (claim.isOpen()) {
                    claim.fail(e instanceof ServletException && e.getCause() != null ? e.getCause() : e);
                }
            }
            throw e;
        }
        if (!async) {
            finish();
        }
    }

    void continueAsync(AsyncContext context) {
        async = true;
        context.addListener(this);
    }

    void finishAsync() {
        try {
            finish();
        } catch (IOException e) {
            IdempotencyFilter.warn("Could not send an asynchronous response: " + e);
        }
    }

    private void finish() throws IOException {
        if (finished.getAndSet(true)) {
            return;
        }
        try (claim) {
            if (claim.isOpen()) {
                report(response.getStatus());
            }
        } catch (UnrecordedException e) {
            IdempotencyFilter.warn(e.getMessage());
            HttpServletResponse original = (HttpServletResponse) response.getResponse();
            if (original.isCommitted()) {
                throw new IOException("Aborting a response that could not be recorded", e);
            }
            original.reset();
            String detail = "The request was processed, but its response was not recorded. Retry with the same key.";
            new Problem(Problem.Code.OUTCOME_INDETERMINATE, detail).send(original, HttpServletResponse.SC_BAD_GATEWAY);
            return;
        } catch (SemelException e) {
            IdempotencyFilter.warn("Could not free a key; it will become indeterminate. " + e.getMessage());
        } finally {
            body.release();
        }
        response.deliver();
    }

    private void report(int status) {
        String reason = interruption == null ? "the application answered " + status : interruption;
        switch (interruption == null ? rules.classify(response) : StatusRules.Meaning.ABANDONED) {
            case COMPLETED -> claim.complete(response.outcome());
            case NO_EFFECT -> claim.fail(new NoEffectException(reason));
            case FAILED -> {
                warnIndeterminate(reason);
                claim.suspendEnded(reason);
            }
            default -> {
                warnIndeterminate(reason);
                claim.suspend(reason);
            }
        }
    }

    private void warnIndeterminate(String reason) {
        boolean held = claim.onFailure().orElse(OnFailure.HOLD) == OnFailure.HOLD;
        IdempotencyFilter.warn("A key of " + claim.id().operation() + " is indeterminate: " + reason
                + (held ? ". Find it with `semel list --state indeterminate`." : ". A retry may run it again."));
    }

    @Override
    public void onTimeout(AsyncEvent event) {
        interruption = "the asynchronous request timed out";
    }

    @Override
    public void onError(AsyncEvent event) {
        interruption = "the asynchronous request failed";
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
