package semelhttp

import (
	"context"
	"errors"
	"net/http"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/contract"
)

type problem = contract.Problem

// ServeError writes the response of [semel.HTTPAnswer] for an error of a durable function or of [semel.Run], or for
// [semel.Declined]. If a browser has submitted a form, the body is an HTML page and not JSON.
//
// It needs no middleware. It logs an error that it answers with 500, since the response does not show it.
func ServeError(w http.ResponseWriter, r *http.Request, err error) {
	writeResponse(w, answerTo(err).ForRequest(lowerCase(r.Header)))
}

// Error is like [ServeError], but always writes JSON.
func Error(w http.ResponseWriter, err error) { writeResponse(w, answerTo(err)) }

func answerTo(err error) contract.Response {
	status, headers, body := semel.HTTPAnswer(err)
	return contract.Response{Status: status, Headers: headers, Body: body}
}

// misconfigured reports a mistake in the order of middleware, which start-up cannot see.
func misconfigured(detail string) *problem {
	return contract.ProblemText{Code: "internal", Status: http.StatusInternalServerError, Effect: "none", Detail: detail}.New()
}

// storeAnswer says in the contract's terms why a request did not reach the handler.
func (x *exchange) storeAnswer(result semel.Result[semel.Outcome], err error) *contract.Answer {
	if stored := result.Value; err == nil {
		return &contract.Answer{Outcome: &contract.Outcome{
			Status: stored.Status, Headers: stored.Headers, ContentType: stored.ContentType, Body: stored.Body,
			Stale: result.Stale, CompletedAt: result.CompletedAt,
		}}
	}
	failure := &semel.Error{}
	errors.As(err, &failure)
	retryAfter := failure.RetryAfter.Milliseconds()
	answer := contract.Answer{Kind: string(failure.Code), Reason: failure.Message, RetryAfterMs: &retryAfter}
	switch failure.Code {
	case semel.CodeInProgress:
		answer.AgeMs = time.Since(failure.Since).Milliseconds()
	case semel.CodeIndeterminate:
		answer.Reason, answer.Step = failure.Held(), failure.Step().Operation
	case semel.CodeExpired:
		answer.Reason = failure.Reason
	case semel.CodeNotStored:
		answer.Outcome = &contract.Outcome{NotStored: true}
	case semel.CodeMisconfigured:
		answer.Kind = "setting_refused"
	}
	if x.r.Context().Err() != context.Canceled && x.settings.Respond(x.head, x.scope, answer).Status >= http.StatusInternalServerError {
		x.logger.Error("semel: rejected a request because its key could not be claimed", "error", err)
	}
	return &answer
}
