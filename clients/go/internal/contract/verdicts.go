package contract

import (
	"slices"
	"strings"
)

// A Verdict is what a response says about the effect. Every status that frees a key is decided in this file.
type Verdict string

// The last two leave the key indeterminate: the handler has ended, or may still be running.
const (
	Completed Verdict = "completed"
	Released  Verdict = "released"
	Failed    Verdict = "failed"
	InFlight  Verdict = "in_flight"
)

// An Attempt is one run of the handler.
type Attempt struct {
	// OnFailure and Recovering come from the store's answer, not from the options.
	OnFailure  string
	Recovering bool
	// Raised reports that the response was made from a panic.
	Raised bool
	// IsGuest reports that the principal depends on the request, and this one has none.
	IsGuest bool
}

// Decide returns a response's verdict, and whether to add both Should-Retry headers, set to true.
func (s *Settings) Decide(r *Request, status int, headers Headers, a Attempt) (verdict Verdict, invitesRetry bool) {
	if status == CallAcceptedStatus && slices.Equal(headers[HeaderError], []string{CallAcceptedCode}) {
		return Released, false // The call has its own record, and only the handler can ask for its result.
	}
	switch verdict = s.classify(r, status, headers); {
	case verdict == Completed && a.IsGuest && s.asksForLogin(r, status, headers["location"]):
		return Released, false
	case verdict == Released && a.Raised && !in(StatusReleasedAfterException, s.Release)(status):
		return Failed, false
	case verdict == Completed && a.Recovering && (a.OnFailure == "resend" || a.OnFailure == "receipt"):
		// Such a response may have come before the provider was asked about the earlier attempt.
		if status >= 300 && !in(StatusRecoveryCompletes, s.RecordStatuses)(status) {
			return Failed, false
		}
	case verdict == Failed || verdict == InFlight:
		invitesRetry = a.OnFailure != "" && a.OnFailure != "hold" && !slices.ContainsFunc(HeaderShouldRetry, headers.has)
	}
	return verdict, invitesRetry
}

// Instructions returns the header lines that tell the caller of a failed handler what to do.
func (r *Request) Instructions(headers Headers, verdict Verdict, invitesRetry bool) map[string]string {
	lines := map[string]string{}
	if verdict == Completed || verdict == Released {
		return lines
	}
	if !headers.has(HeaderEffect) {
		lines[HeaderEffect] = "unknown"
	}
	if invitesRetry {
		for _, name := range HeaderShouldRetry {
			lines[name] = "true"
		}
	}
	r.expose(lines)
	return lines
}

func (s *Settings) classify(r *Request, status int, headers Headers) Verdict {
	isTrue := func(name string) bool { return lower(headers.first(name)) == "true" }
	switch {
	case headers.has(HeaderError):
		return InFlight // The handler may have acted, and then relayed another service's error.
	case slices.Contains(s.Release, status):
		return Released
	case slices.Contains(s.RecordStatuses, status):
		return Completed
	case in(s.InFlightStatuses, StatusInFlight)(status), status < 200, status >= StatusInFlightFrom:
		return InFlight
	case status >= 500:
		return Failed
	// A forged or misrouted delivery must not use up the id of the real one.
	case s.isWebhook() && status >= 300 && (status < 400 || slices.Contains(StatusReleasedByWebhook, status)),
		slices.Contains(StatusRedirects, status) && isSameResourceElsewhere(r, headers["location"]),
		slices.Contains(StatusReleased, status):
		return Released
	// The handler may have acted, and then relayed a provider's rate limit.
	case slices.Contains(StatusFailed, status), status >= 400 && (s.isWebhook() || slices.ContainsFunc(HeaderShouldRetry, isTrue)):
		return Failed
	}
	return Completed
}

func isSameResourceElsewhere(r *Request, location []string) bool {
	if len(location) != 1 {
		return false
	}
	origin, path, query, ok := parseLocation(location[0], r.path())
	return ok && r.isSameResource(path, query) && (origin != "" || path != r.path())
}

// asksForLogin reports a redirect to a login page that leads back here. Any other redirect may follow an effect.
func (s *Settings) asksForLogin(r *Request, status int, location []string) bool {
	if !slices.Contains(LoginStatuses, status) || slices.Contains(s.RecordStatuses, status) || len(location) != 1 {
		return false
	}
	_, login, parameter, _ := parseLocation(location[0], r.path())
	back := parseField(parameter).value
	_, path, query, ok := parseLocation(back, login)
	return ok && strings.Contains(back, "/") && !strings.Contains(parameter, "&") && r.isSameResource(path, query) &&
		slices.ContainsFunc(LoginPages, func(page string) bool { return strings.HasSuffix(foldPath(login), page) })
}

func (r *Request) isSameResource(path, query string) bool {
	return foldPath(path) == r.FoldedPath() && formDigest(query) == formDigest(r.query())
}
