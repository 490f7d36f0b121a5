package semelhttp

import (
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"time"

	semel "github.com/semel-db/semel/clients/go"
)

// problemBase starts the type URI of a problem. It is the proxy's, so that callers can treat both alike.
const problemBase = "https://docs.rs/semel/latest/semel/problems/#"

// A problem is an error response of the middleware itself (RFC 9457).
type problem struct {
	Status int    `json:"status"`
	Code   string `json:"code"`
	Title  string `json:"title"`
	// Effect is "none" if the request did nothing, and "unknown" if it or an earlier one with its key may have.
	Effect     string `json:"effect"`
	retryAfter time.Duration
}

var (
	keyMissing       = problem{400, "key_missing", "Idempotency-Key is missing", "none", 0}
	keyInvalid       = problem{400, "key_invalid", "Idempotency-Key is not valid", "none", 0}
	invalidRequest   = problem{400, "invalid_argument", "The request is not valid", "none", 0}
	inProgress       = problem{409, "in_progress", "A request is outstanding for this Idempotency-Key", "unknown", 0}
	indeterminate    = problem{409, "outcome_indeterminate", "The outcome is not known", "unknown", 0}
	outcomeNotStored = problem{409, "outcome_not_stored", "The outcome was not stored", "unknown", 0}
	keyExpired       = problem{410, "key_expired", "Idempotency-Key has expired", "unknown", 0}
	bodyTooLarge     = problem{413, "body_too_large", "The request body is too large", "none", 0}
	keyReused        = problem{422, "key_reused", "Idempotency-Key is already used", "none", 0}
	misconfigured    = problem{500, "internal", "The server is misconfigured", "none", 0}
	outcomeLost      = problem{502, "outcome_indeterminate", "The outcome is not known", "unknown", time.Second}
	overloaded       = problem{503, "unavailable", "The server is overloaded", "none", time.Second}
	storeUnavailable = problem{503, "store_unavailable", "The idempotency store is unavailable", "none", time.Second}
)

func (p problem) after(delay time.Duration) problem {
	p.retryAfter = max(delay, time.Second)
	return p
}

func (p problem) write(w http.ResponseWriter, detail string) {
	p.setHeaders(w.Header())
	p.send(w, detail)
}

// writeOutcomeLost answers a request that reached the handler, but has no response to deliver.
func writeOutcomeLost(w http.ResponseWriter, onFailure semel.OnFailure, detail string) {
	outcomeLost.setHeaders(w.Header())
	setShouldRetry(w.Header(), onFailure.MayRunAgain())
	if onFailure == semel.OnFailureResend {
		w.Header().Set("Retry-After", "0")
	}
	outcomeLost.send(w, detail)
}

func (p problem) setHeaders(header http.Header) {
	retryable := p.retryAfter > 0
	header.Set("Content-Type", "application/problem+json")
	header.Set("Cache-Control", "no-store")
	if retryable {
		header.Set("Retry-After", strconv.Itoa(int((p.retryAfter+time.Second-1)/time.Second)))
	}
	// An SDK's automatic retries would be used up long before an indeterminate key is resolved.
	setShouldRetry(header, retryable && p.Code != indeterminate.Code)
	expose(header, "Retry-After, Stripe-Should-Retry, X-Should-Retry")
}

func (p problem) send(w http.ResponseWriter, detail string) {
	w.WriteHeader(p.Status)
	_ = json.NewEncoder(w).Encode(struct {
		Type string `json:"type"`
		problem
		Detail    string `json:"detail"`
		Retryable bool   `json:"retryable"`
	}{problemBase + strings.ReplaceAll(p.Code, "_", "-"), p, detail, p.retryAfter > 0})
}

// claimProblem explains why a request did not reach the handler.
func claimProblem(err error, credentialsCount bool) (problem, string) {
	failure := &semel.Error{}
	errors.As(err, &failure)
	switch failure.Code {
	case semel.CodeConflict:
		if credentialsCount {
			return keyReused, "This key was used with a different request or different credentials. " +
				"A response is replayed only to a caller who sends the same credentials and cookies as the first request."
		}
		return keyReused, "This key was used with a different request. Use a new key for a new request."
	case semel.CodeInProgress:
		// Most requests end long before their lease, so the delay grows with the request's age.
		delay := min(time.Since(failure.Since)/2, failure.RetryAfter)
		return inProgress.after(delay),
			"A request with this key is in progress, or waiting to run again. Retry with the same key."
	case semel.CodeIndeterminate:
		return indeterminate.after(failure.RetryAfter),
			"An earlier request with this key may have taken effect. Retry later with the same key."
	case semel.CodeExpired:
		return keyExpired, "The request was processed, and its response is no longer kept."
	case semel.CodeNotStored:
		return outcomeNotStored, "The request was processed, but its response could not be stored."
	case semel.CodeInvalidArgument:
		return invalidRequest, failure.Message
	case "quota_exceeded", "rate_limited":
		return problem{429, string(failure.Code), "Too many requests", "none", 0}.after(failure.RetryAfter), failure.Message
	default:
		return storeUnavailable, "The request was not processed. Retry with the same key."
	}
}
