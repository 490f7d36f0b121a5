package semel

import (
	"cmp"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"slices"

	"github.com/semel-db/semel/clients/go/internal/contract"
)

// HTTPAnswer returns the response for an error of [Durable.Call] or [Run]: 422 for [Declined], 503 for [CodePending], 409
// for a key that Run has left held, and 500 for an error that is not Semel's. It shows the data of a refusal or of [Later],
// and no error's text, so it logs an error that gets a 500. With net/http, use semelhttp.ServeError.
//
// A refusal by the store, as of an expired token, says nothing about earlier attempts with the key. It is logged too, and
// gets a retryable 503, so that the caller keeps its key.
func HTTPAnswer(err error) (status int, headers map[string]string, body []byte) {
	e, answer := details(err), loggedAnswerOf(err)
	if errors.As(err, new(allows202)) && e.isAccepted {
		answer = answer.Accepted()
	}
	data, _ := PendingData[json.RawMessage](err)
	if IsDeclined(err) {
		data = json.RawMessage(e.data)
	} else if hint, ok := errors.AsType[noEffect](err); ok && answer.Name == string(CodeNoEffect) {
		e.RetryAfter = cmp.Or(e.RetryAfter, hint.retryAfter)
	}
	response := answer.Response(delayMillis(e.RetryAfter), data)
	return response.Status, response.Headers, response.Body
}

// Allow202 marks an error so that [HTTPAnswer] and the adapters answer 202 if its call is pending and the store has promised
// that it goes on. Use it only if the route's callers know that a 202 is no success, and the route has no other effect
// and no idempotency middleware.
// Allow202(nil) is nil.
func Allow202(err error) error {
	if err == nil {
		return nil
	}
	return allows202{err}
}

type allows202 struct{ error }

func (e allows202) Unwrap() error { return e.error }

// GRPCStatus is like [HTTPAnswer], for status.Error(codes.Code(code), message). Only [Declined] is FailedPrecondition, and
// [CodePending] is Unavailable. A nil error is OK. A refusal's data is null if it takes over 7.5 KiB, because a client may
// turn larger trailers into ResourceExhausted, which invites a retry.
func GRPCStatus(err error) (code uint32, message string) {
	if err == nil {
		return 0, ""
	}
	answer := loggedAnswerOf(err)
	if IsDeclined(err) {
		if answer.Detail = details(err).data; grpcSize(answer.Detail) > contract.CallGrpcDataBytesMax {
			answer.Detail = "null"
		}
	}
	return uint32(answer.Grpc), answer.Code + ": " + answer.Detail
}

// grpcSize returns the length of a message after gRPC's percent-encoding.
func grpcSize(message string) (size int) {
	for _, b := range []byte(message) {
		if size++; b < ' ' || b > '~' || b == '%' {
			size += 2
		}
	}
	return size
}

func loggedAnswerOf(err error) contract.CallAnswer {
	answer := answerOf(err)
	if err != nil && (answer.Status == http.StatusInternalServerError || answer.Name == "store_down") {
		slog.Error("semel: a request failed", "error", err)
	}
	return answer
}

func answerOf(err error) contract.CallAnswer { return contract.CallAnswerNamed(answerName(err)) }

func answerName(err error) string {
	switch e := details(err); {
	case e.answer != "":
		return e.answer
	case IsDeclined(err):
		return "declined"
	case e.Code == "": // It may also come from code after the call, so the answer does not rule out an effect.
		return "interrupted"
	case e.Code == CodePending:
		return cmp.Or(string(e.activity), "unfinished")
	case e.Code == CodeNotStored, e.Code == CodeIndeterminate && !e.MayRunAgain:
		return string(e.Code)
	case e.MayHaveApplied, e.StillOpen, e.Code == CodeIndeterminate, e.Code == CodeUnrecorded:
		return "unfinished"
	case e.Code == CodeNoEffect, e.Code == CodeCanceled:
		return "no_effect"
	case e.Code == CodeExpired && slices.Contains([]string{"too_old", "forgotten", reasonCancelled}, e.Reason):
		return e.Reason
	case slices.Contains([]Code{CodeConflict, CodeExpired, CodeInProgress, "quota_exceeded", "rate_limited"}, e.Code):
		return string(e.Code)
	case e.retryable:
		return "store_down"
	case e.Code == codeOtherKey && !isMistake(err):
		return "failed"
	case e.Code == CodeLeaseLapsed, e.Code == CodeClusterChanged: // A handler may have got this after its effect.
		return "interrupted"
	case isMistake(err), e.Code == CodeLater, e.Code == CodeNeedsPerson:
		return "misconfigured"
	}
	return "store_down"
}
