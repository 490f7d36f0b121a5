package contract

import (
	"encoding/base64"
	"maps"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// What a claim carries besides its identity.

var (
	attemptID   = regexp.MustCompile(`^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`)
	preference  = regexp.MustCompile(`(?:[^",]|"(?:[^"\\]|\\.)*"?)+`)
	waitSeconds = regexp.MustCompile(`^([0-9]+|"[0-9]+")$`)
)

// Labels describe a request to resolvers and operators.
func (r *Request) Labels() map[string]string {
	labels := map[string]string{"method": r.Method, "path": r.path()}
	for _, name := range HeaderRequestIDs {
		if id := r.Headers.first(name); r.Headers.has(name) && isASCIIText(id) {
			labels["request_id"] = id
			break
		}
	}
	maps.DeleteFunc(labels, func(_, value string) bool { return !isPrintable(value, LimitLabelBytes) })
	return labels
}

// Within returns the attempt id of a proxy in front, or "". Only the store can tell whether it is genuine.
func (r *Request) Within() string { return attemptID.FindString(r.Headers.joined(HeaderClaim)) }

// ProofOfRefusal shows a proxy in front that its own request was refused, and not one that a handler sent. Without a
// proxy it is "".
func (r *Request) ProofOfRefusal() string {
	if r.Within() == "" {
		return ""
	}
	return r.Within() + " " + r.Operation("")
}

// preferredWait reads and caps "Prefer: wait=N" (RFC 7240). Only the first counts, and not if it is malformed or 0.
func (s *Settings) preferredWait(r *Request) (time.Duration, bool) {
	for _, line := range r.Headers["prefer"] {
		if !isASCIIText(line) {
			continue
		}
		for _, item := range preference.FindAllString(line, -1) {
			if name, value, _ := strings.Cut(before(item, ";"), "="); lower(strings.TrimSpace(name)) == "wait" {
				digits := strings.Trim(waitSeconds.FindString(strings.TrimSpace(value)), `"`)
				seconds, _ := strconv.ParseInt(digits, 10, 32) // saturates
				return time.Duration(min(seconds*1000, s.WaitMsMax)) * time.Millisecond, seconds > 0
			}
		}
	}
	return 0, false
}

// Wait returns how long a request waits for another that holds its key.
func (s *Settings) Wait(r *Request) time.Duration {
	if wait, ok := s.preferredWait(r); ok {
		return wait
	}
	waitMs := int64(math.Round(*s.WaitS * 1000))
	// After a double click, a browser shows only the second response.
	if waitMs == 0 && r.Headers.isBrowserForm() {
		waitMs = s.WaitMsMax
	}
	return time.Duration(waitMs) * time.Millisecond
}

// KeptRequest returns the JSON that a resolver gets, or "" if the request is not to be kept.
func (s *Settings) KeptRequest(r *Request, rawBody []byte, scope Scope) (string, *Problem) {
	authenticated := s.IdentifiesCallers && scope.Principal != ""
	if !s.KeepRequest || !authenticated && !s.KeepAnonymous {
		return "", nil
	}
	tooLarge := ProblemKeptTooLarge.With(LimitKeptRequestBytes)
	if len(rawBody) > LimitKeptRequestBytes {
		return "", tooLarge
	}
	target, omitted, headers := r.path(), []string{}, map[string]string{}
	if query := formWithout(r.query(), isSecret); query != "" {
		target += "?" + query
	}
	for f := range formFields(r.query()) {
		if isSecret(f.name) {
			omitted = append(omitted, f.name)
		}
	}
	for _, name := range slices.Concat(HeaderKept, s.KeepHeaders) {
		if r.Headers.has(name) {
			headers[name] = r.Headers.joined(name)
		}
	}
	kept := map[string]any{
		"method": r.Method, "url": target, "omitted": distinct(omitted), "headers": headers,
		"body": base64.StdEncoding.EncodeToString(rawBody), "authenticated": authenticated,
	}
	text := marshal(kept)
	if len(text) > LimitKeptRequestBytes {
		return "", tooLarge
	}
	return string(text), nil
}
