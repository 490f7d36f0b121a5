package semel

import (
	"bytes"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"slices"

	"github.com/semel-db/semel/clients/go/internal/contract"
)

const (
	grpcInvalidArgument    = 3
	grpcNotFound           = 5
	grpcAlreadyExists      = 6
	grpcResourceExhausted  = 8
	grpcFailedPrecondition = 9
	grpcInternal           = 13
	grpcUnavailable        = 14
	grpcUnauthenticated    = 16
)

// maxGRPCDataBytes keeps the trailers below 8 KiB. A client may turn more into ResourceExhausted, which invites a retry.
const maxGRPCDataBytes = 7680

var grpcCodes = map[int]uint32{
	400: grpcInvalidArgument, 401: grpcUnauthenticated, 404: grpcNotFound, 413: grpcInvalidArgument,
	429: grpcResourceExhausted, 500: grpcInternal,
}

// HTTPAnswer returns the response for an error of [Durable.Call] or [Run]: 422 for [Declined], 503 for [CodePending], 409
// for a key that Run has left held, and 500 for an error that is not Semel's. It shows the data of a refusal or of [Later],
// and no error's text, so it logs an error that gets a 500. With net/http, use semelhttp.Error.
func HTTPAnswer(err error) (status int, headers map[string]string, body []byte) {
	settings := contract.Defaults()
	response := settings.Render(&contract.Request{}, loggedProblemOf(err))
	if IsDeclined(err) {
		response = contract.DeclinedResponse([]byte(details(err).data))
	} else if data, ok := PendingData[json.RawMessage](err); ok {
		response.Body = fmt.Appendf(bytes.TrimSuffix(response.Body, []byte("}")), `,"data":%s}`, data)
	}
	return response.Status, response.Headers, response.Body
}

// GRPCStatus is like [HTTPAnswer], for status.Error(codes.Code(code), message). Only [Declined] is FailedPrecondition, and
// [CodePending] is Unavailable. A nil error is OK. A refusal's data is null if it takes over 7.5 KiB.
func GRPCStatus(err error) (code uint32, message string) {
	problem := loggedProblemOf(err)
	switch code = grpcCodes[problem.Status]; {
	case err == nil:
		return 0, ""
	case IsDeclined(err) && grpcSize(details(err).data) > maxGRPCDataBytes:
		return grpcFailedPrecondition, "declined: null"
	case IsDeclined(err):
		return grpcFailedPrecondition, "declined: " + details(err).data
	case code == 0 && problem.IsRetryable():
		code = grpcUnavailable
	case code == 0:
		code = grpcAlreadyExists
	}
	return code, problem.Code + ": " + problem.Detail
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

func loggedProblemOf(err error) *contract.Problem {
	problem := problemOf(err)
	if err != nil && !IsDeclined(err) && problem.Status == http.StatusInternalServerError {
		slog.Error("semel: a request failed", "error", err)
	}
	return problem
}

func problemOf(err error) *contract.Problem {
	e := details(err)
	switch after := e.RetryAfter.Milliseconds(); {
	case e.problem != nil:
		return e.problem
	case e.Code == "": // It may also come from code after the call, so the answer does not rule out an effect.
		return &contract.Problem{ProblemText: contract.ProblemCallFailed, NeedsOperator: true}
	case e.Code == CodeNotStored:
		return contract.ProblemNotStored.New()
	case e.Code == CodeIndeterminate && !e.MayRunAgain:
		return contract.HeldProblem(e.held, after)
	case e.MayHaveApplied, e.StillOpen, slices.Contains([]Code{CodePending, CodeIndeterminate, CodeUnrecorded}, e.Code):
		return &contract.Problem{ProblemText: contract.ProblemUnfinished, RetryAfterMs: after, NeedsOperator: e.held != ""}
	case e.Code == CodeNoEffect, e.Code == CodeCanceled:
		return contract.ProblemCallNoEffect.New()
	case e.retryable, slices.Contains([]Code{CodeConflict, CodeExpired, CodeInProgress, CodeUnavailable, "quota_exceeded"}, e.Code):
		return contract.CallProblem(string(e.Code), e.Reason, after)
	}
	internal := &contract.Problem{ProblemText: contract.ProblemInterrupted, NeedsOperator: true}
	internal.Status = http.StatusInternalServerError
	return internal
}
