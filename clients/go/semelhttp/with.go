package semelhttp

import (
	"cmp"
	"net/http"
	"strings"
	"time"

	"github.com/semel-db/semel/clients/go/internal/contract"
)

// An Option is a setting of [New] beyond [Options]. Repeating one that takes a list adds to the list.
type Option func(*engine)

// WithOperation names each request's records. If it returns "", [Options.Operation] or the default applies.
func WithOperation(operation func(*http.Request) string) Option {
	return func(e *engine) { e.operation = operation }
}

// WithTenant chooses each request's tenant. If it returns "", the client's applies.
func WithTenant(tenant func(*http.Request) string) Option {
	return func(e *engine) { e.tenant = tenant }
}

// WithHashPrincipal says whether records have the principal's SHA-256 (the default), or the readable id.
func WithHashPrincipal(hash bool) Option { return func(e *engine) { e.settings.HashPrincipal = hash } }

// WithFormerly lists up to 4 earlier names of the operation, whose keys do not run again.
func WithFormerly(operations ...string) Option {
	return func(e *engine) { extend(&e.settings.Formerly, operations) }
}

// WithUpgrade says whether the names of release 0.2.0 are looked up: "read" (the default) while its records last, and then
// "done". With that, an adapter answers 422 for a key that ran behind middleware without a principal, and no longer replays it.
func WithUpgrade(stage string) Option { return func(e *engine) { e.settings.Upgrade = choice(stage) } }

// WithKeyHeaders lists the headers that can carry the key, besides [Options.KeyHeader] if that is set.
func WithKeyHeaders(names ...string) Option {
	return func(e *engine) { extend(&e.settings.KeyHeaders, names) }
}

// WithOptionalKey lets requests without a key pass where a preset would reject them. [Options.RequireKey] overrides it.
func WithOptionalKey() Option {
	return func(e *engine) { e.settings.Key = cmp.Or(e.settings.Key, "optional") }
}

// A KeySource is a place in a request that holds the key, or a part of it.
type KeySource struct{ kind, name string }

// FromJSON is the string or number at a JSON pointer such as "/data/id".
func FromJSON(pointer string) KeySource { return KeySource{"json", pointer} }

// FromForm is a field of a URL-encoded or multipart form.
func FromForm(name string) KeySource { return KeySource{"form", name} }

// FromQuery is a query parameter.
func FromQuery(name string) KeySource { return KeySource{"query", name} }

// FromHeader is a header's value as it is.
func FromHeader(name string) KeySource { return KeySource{"header", name} }

// WithKeyFrom makes the key from 1 to 8 parts. A key header then counts only if it is named explicitly.
func WithKeyFrom(parts ...KeySource) Option {
	sources := make([]contract.Source, len(parts))
	for i, part := range parts {
		sources[i] = contract.Source{Kind: part.kind, Name: part.name}
	}
	return func(e *engine) { extend(&e.settings.KeyFrom, sources) }
}

// WithDuplicateWindow takes the same request from the same caller for a retry, whatever its key, while the first is open
// and for this long after it completes.
func WithDuplicateWindow(window time.Duration) Option {
	seconds := wholeSeconds(window)
	return func(e *engine) { e.settings.DuplicateWindow = &seconds }
}

// WithPreset sets the options for a webhook sender, such as "stripe-webhook". The preset "webhook" needs [WithKeyFrom].
// Only a 2xx completes a delivery. List the statuses of the signature check, the body parser and the router in
// [Options.ReleaseStatuses], so that a forged delivery cannot use up an event's id.
func WithPreset(name string) Option {
	name = choice(name)
	return func(e *engine) { e.settings.Preset = &name }
}

// WithSubscriberHeaders replaces the headers by which a preset tells the subscribers of one event apart.
func WithSubscriberHeaders(names ...string) Option {
	return func(e *engine) { extend(&e.settings.SubscriberHeaders, names) }
}

// WithFingerprint says what a retry must repeat: "request" (the default), or with "none" only the credentials.
func WithFingerprint(mode string) Option {
	return func(e *engine) { e.settings.Fingerprint = choice(mode) }
}

// WithCredentialHeaders names every header that identifies a caller who has no principal, such as "Authorization" or "Cookie".
func WithCredentialHeaders(names ...string) Option {
	return func(e *engine) {
		extend(&e.settings.CredentialHeaders, names)
		e.ownOptions--
	}
}

// WithIgnoreCookies lists cookies that may differ in a retry. A trailing * matches any suffix.
func WithIgnoreCookies(names ...string) Option {
	return func(e *engine) { extend(&e.settings.IgnoreCookies, names) }
}

// WithRecordStatuses lists statuses to replay that would otherwise free the key or leave it indeterminate.
func WithRecordStatuses(statuses ...int) Option {
	return func(e *engine) { extend(&e.settings.RecordStatuses, statuses) }
}

// WithInFlightStatuses adds statuses after which the handler's work may still be running.
func WithInFlightStatuses(statuses ...int) Option {
	return func(e *engine) {
		extend(&e.settings.InFlightStatuses, statuses)
		e.ownOptions--
	}
}

// WithExpiredStatus sets the status of a retry after the replay window (default 410).
func WithExpiredStatus(status int) Option {
	return func(e *engine) { e.settings.ExpiredStatus = status }
}

// WithKeepAnonymous says whether [semel.Recovery.KeepRequest] also keeps requests without a principal.
func WithKeepAnonymous(keep bool) Option { return func(e *engine) { e.settings.KeepAnonymous = keep } }

// WithErrors sets the style of the middleware's errors: "problem" (the default, RFC 9457) or "stripe".
func WithErrors(style string) Option { return func(e *engine) { e.settings.Errors = choice(style) } }

// WithProblemBase sets the start of the URL that documents an error.
func WithProblemBase(url string) Option { return func(e *engine) { e.settings.ProblemBase = url } }

func choice(text string) string { return strings.ToLower(strings.TrimSpace(text)) }

// extend leaves the list non-nil, because nil stands for the default.
func extend[T any](list *[]T, items []T) { *list = append(append([]T{}, *list...), items...) }
