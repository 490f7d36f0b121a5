package contract

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// A Problem is an error that Semel itself answers with.
type Problem struct {
	ProblemText
	RetryAfterMs int64
	// NeedsOperator reports that a retry helps only once the key is resolved, so an SDK should not block on one.
	NeedsOperator bool
}

// New returns the problem with this text.
func (t ProblemText) New() *Problem { return &Problem{ProblemText: t} }

// With is like New, and fills the text's placeholder.
func (t ProblemText) With(value any) *Problem {
	t.Detail = strings.ReplaceAll(t.Detail, "{value}", fmt.Sprint(value))
	return t.New()
}

// errorCode gives a code outside the contract an unknown effect.
func errorCode(name string) ErrorCode {
	if i := slices.IndexFunc(Codes, func(code ErrorCode) bool { return code.Name == name }); i >= 0 {
		return Codes[i]
	}
	return ErrorCode{Name: name, Title: "Internal error", Effect: "unknown", StripeType: "api_error", StripeCode: name}
}

// Render writes a problem in the configured style.
func (s *Settings) Render(r *Request, p *Problem) Response {
	code, status, link := errorCode(p.Code), p.Status, s.ProblemBase+strings.ReplaceAll(p.Code, "_", "-")
	if p.Code == ProblemExpired.Code {
		status = s.ExpiredStatus
	}
	headers := map[string]string{"cache-control": "no-store", HeaderError: p.Code}
	r.expose(headers)
	retryable := code.Retryable && !p.NeedsOperator
	for _, name := range HeaderShouldRetry {
		headers[name] = strconv.FormatBool(retryable)
	}
	if code.Retryable {
		headers["retry-after"] = fmt.Sprint((cmp.Or(p.RetryAfterMs, DefaultRetryAfterMs) + 999) / 1000)
	}
	if p.Effect == "unknown" {
		headers[HeaderEffect] = p.Effect
	} else if proof := r.ProofOfRefusal(); proof != "" {
		headers[HeaderRefused] = proof
	}
	if s.Errors == "stripe" {
		if p.Code == ProblemReused.Code {
			status = StripeKeyReusedStatus
		}
		headers["content-type"] = "application/json"
		return Response{status, headers, marshal(map[string]any{"error": map[string]string{
			"type": code.StripeType, "code": code.StripeCode, "message": p.Detail, "doc_url": link, "effect": p.Effect,
		}})}
	}
	if r.Headers.wantsPage() {
		headers["content-type"] = PageType
		return Response{status, headers, page(p.Code, p.Detail, retryable, p.Effect)}
	}
	headers["content-type"] = "application/problem+json"
	return Response{status, headers, marshal(map[string]any{
		"type": link, "title": code.Title, "status": status, "detail": p.Detail,
		"code": p.Code, "retryable": retryable, "effect": p.Effect,
	})}
}
