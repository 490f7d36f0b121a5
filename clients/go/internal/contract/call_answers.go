package contract

// The responses to the errors of a durable function. conformance/http/vectors/durable.json pins them.

import (
	"cmp"
	"encoding/json"
	"slices"
	"strconv"
)

// CallAnswerNamed returns a row of [CallAnswers], which must exist.
func CallAnswerNamed(name string) CallAnswer {
	return CallAnswers[slices.IndexFunc(CallAnswers, func(answer CallAnswer) bool { return answer.Name == name })]
}

// Accepted returns the 202 for a call that goes on by itself, and any other answer as it is.
func (a CallAnswer) Accepted() CallAnswer {
	if slices.Contains(CallAcceptedStates, a.State) {
		a.Status, a.Code = CallAcceptedStatus, CallAcceptedCode
	}
	return a
}

// Response renders an answer. The data is that of a refusal or a wait, or nil.
func (a CallAnswer) Response(retryAfterMs int64, data json.RawMessage) Response {
	headers := map[string]string{"cache-control": "no-store", "content-type": "application/problem+json"}
	for _, name := range HeaderShouldRetry {
		headers[name] = strconv.FormatBool(a.Retryable)
	}
	document := map[string]any{"type": a.TypeURI, "title": a.Title, "status": a.Status, "code": a.Code, "retryable": a.Retryable}
	if data != nil {
		document["data"] = data
	}
	if a.Name == "declined" { // It has no Semel-Error header: it is an outcome, which middleware or a proxy in front should record.
		return Response{a.Status, headers, marshal(document)}
	}
	headers[HeaderError], document["detail"], document["effect"] = a.Code, a.Detail, a.Effect
	if a.Retryable {
		headers["retry-after"] = strconv.FormatInt((cmp.Or(retryAfterMs, DefaultRetryAfterMs)+999)/1000, 10)
	}
	if a.Effect != "none" {
		headers[HeaderEffect] = a.Effect
	}
	if a.State != "" {
		document["state"] = a.State
	}
	if a.Status == CallAcceptedStatus { // A page on another origin that cannot read Semel-Effect would take it for a success.
		headers["access-control-expose-headers"] = CallAcceptedExposed
	}
	return Response{a.Status, headers, marshal(document)}
}
