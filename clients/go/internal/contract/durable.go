package contract

// The names of a durable function's call, and the responses to its errors. conformance/http/vectors/durable.json pins both.

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"
)

var looksHashed = regexp.MustCompile(`^[0-9a-f]{64}$`)

// The problems of a call that a route does not have, or words differently.
var (
	ProblemCallKeyMissing = ProblemKeyMissing.saying("this request needs an idempotency key")
	ProblemCallKeyInvalid = ProblemKeyEmpty.saying("send a key of 1 to 255 printable ASCII characters")
	ProblemCallTooLarge   = ProblemKeptTooLarge.saying("the request is too large to be stored")
	ProblemNoCall         = ProblemText{codeNoCall.Name, 404, "none", "no request of this user has this key"}
	ProblemCallFailed     = ProblemText{"internal", 500, "unknown", "the application has failed"}
	ProblemCallNoEffect   = ProblemText{"unavailable", 503, "none", "the request has had no effect; retry it"}
)

// Only a call's result has this code, so the contract of the routes lacks it.
var codeNoCall = ErrorCode{"not_found", 404, "Idempotency-Key is not known", false, "none", "idempotency_error", "not_found"}

func (t ProblemText) saying(detail string) ProblemText {
	t.Detail = detail
	return t
}

// IsTemplate reports whether an operation is a route with path parameters.
func IsTemplate(name string) bool {
	return routeName.MatchString(name) && pathTemplate.MatchString(name)
}

// AlsoFolded returns an operation as it is written and, for a route, as the middleware stores it.
func AlsoFolded(name string) []string {
	if !routeName.MatchString(name) {
		return []string{name}
	}
	return slices.Compact([]string{name, Stored(name)})
}

// IdentifyCall returns the record of a call, and the names under which a route or Run may have recorded its key. The
// function's own name is the first of the operations.
func IdentifyCall(operations []string, key, user string) (own Name, formerly []Former, problem *Problem) {
	sent, hashed := fitKey(key), HashPrincipal(user)
	own = Name{operations[0], hashed, sent}
	switch {
	case key == "":
		return own, nil, ProblemCallKeyMissing.New()
	case user == "", user != "anonymous" && slices.Contains(CallerPlaceholders, lower(user)):
		return own, nil, ProblemPrincipalMissing.New()
	case strings.HasPrefix(key, `"`):
		if own.Key, problem = parseKeyHeader(key); problem != nil {
			return own, nil, ProblemCallKeyInvalid.New()
		}
	}
	owners, seen := []string{hashed, user, ""}, map[Name]bool{own: true}
	if !isPrintable(user, NamePrincipalBytesMax) {
		owners = []string{hashed, ""}
	}
	add := func(operation, key string) {
		for _, owner := range owners {
			if name, isShared := (Name{operation, owner, key}), owner != hashed; !seen[name] {
				seen[name] = true
				formerly = append(formerly, Former{
					Name: name, Shared: isShared, Optional: isShared || key != own.Key || !slices.Contains(operations[1:], operation),
					// A readable id that looks hashed may name another user's record.
					Reserve: len(operations) > 1 && !(isShared && looksHashed.MatchString(owner)),
				})
			}
		}
	}
	for _, name := range operations {
		for _, operation := range AlsoFolded(name) {
			if add(operation, own.Key); !routeName.MatchString(name) {
				add(operation, sent)
			}
		}
	}
	return own, formerly, nil
}

// CallProblem returns the problem for an answer or an error of the store, without that error's text.
func CallProblem(kind, reason string, retryAfterMs int64) *Problem {
	if kind != "expired" {
		reason = errorCode(kind).Title
	}
	return Answer{Kind: kind, Reason: reason, RetryAfterMs: &retryAfterMs}.problem(false)
}

// HeldProblem returns the problem that a route has for a held key.
func HeldProblem(held string, retryAfterMs int64) *Problem {
	return Answer{Kind: "indeterminate", Reason: held, RetryAfterMs: &retryAfterMs}.problem(false)
}

// DeclinedResponse has no Semel-Error header: it is an outcome, which middleware or a proxy in front should record.
func DeclinedResponse(data json.RawMessage) Response {
	headers := map[string]string{"cache-control": "no-store", "content-type": "application/problem+json"}
	for _, name := range HeaderShouldRetry {
		headers[name] = "false"
	}
	return Response{422, headers, marshal(map[string]any{
		"type": DefaultProblemBase + "declined", "title": "The request was declined", "status": 422,
		"code": "declined", "retryable": false, "data": data,
	})}
}

// IsRetryable reports whether a retry can get past the problem, if only after an operator has acted.
func (p *Problem) IsRetryable() bool { return errorCode(p.Code).Retryable }
