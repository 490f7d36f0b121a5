package contract

import (
	"slices"
	"strings"
)

// A Verdict is what a response says about the effect. A key is freed only by a status that the user has listed, or by
// evidence that the handler did not run. A status alone is no evidence: a handler may act, and then pass on a provider's.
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
	// IsGuest is the result of [Settings.IsGuest].
	IsGuest bool
	// IsNested reports that the claim is that of a proxy in front, which judges the response again.
	IsNested bool
}

// IsGuest reports whether the principal depends on the request, and this one has none or a placeholder.
func (s *Settings) IsGuest(scope Scope) bool {
	return s.IdentifiesCallers && (scope.Principal == "" || slices.Contains(CallerPlaceholders, lower(scope.Principal)))
}

// OpenQuestion returns what start-up must ask because the status lists leave it open, or "".
func (s *Settings) OpenQuestion() string {
	switch {
	case s.isWebhook() && len(s.Release) == 0:
		return QuestionWebhook
	case !s.isWebhook() && !s.IdentifiesCallers && !in(s.Release, s.RecordStatuses, s.InFlightStatuses)(StatusUnauthenticated):
		return QuestionLogin
	}
	return ""
}

// Decide returns a response's verdict, and whether to add both Should-Retry headers, set to true.
func (s *Settings) Decide(r *Request, status int, headers Headers, a Attempt) (verdict Verdict, invitesRetry bool) {
	switch verdict = s.classify(r, status, headers, a); {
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

// NeedsMark reports whether a failure needs a further Semel-Error line. Without it, a proxy in front that knows no user, or
// is of release 0.7.0, would take the status for a refusal and free the key.
func (s *Settings) NeedsMark(status int, verdict Verdict, a Attempt) bool {
	mayMislead := slices.Contains(StatusMarkedBehindProxy, status) || s.isWebhook() && status >= 300 && status < 500
	return a.IsNested && mayMislead && (verdict == Failed || verdict == InFlight)
}

// Advice returns what to add to the reason of a failure that a setting may prevent, or "".
func Advice(status int, headers Headers, verdict Verdict) string {
	switch {
	case verdict == InFlight && headers.has(HeaderError):
		return "; " + StatusRelayedAdvice
	case verdict == Failed && status >= 300 && status < 500:
		return "; " + StatusReleaseAdvice
	}
	return ""
}

func (s *Settings) classify(r *Request, status int, headers Headers, a Attempt) Verdict {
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
	// A webhook's sender never signs in, so its missing principal shows nothing.
	case a.IsGuest && !s.isWebhook() && (status == StatusUnauthenticated || asksForLogin(r, status, headers["location"])):
		return Released
	case slices.Contains(StatusRedirects, status) && isSameResourceElsewhere(r, headers["location"]):
		if a.Raised {
			return Failed
		}
		return Released
	// Those below 500 ask the caller to try again, which a replay would make pointless.
	case status >= 500, slices.Contains(StatusFailed, status), status >= 400 && slices.ContainsFunc(HeaderShouldRetry, isTrue),
		status >= 300 && s.isWebhook():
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
func asksForLogin(r *Request, status int, location []string) bool {
	if !slices.Contains(LoginStatuses, status) || len(location) != 1 {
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
