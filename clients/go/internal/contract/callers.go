package contract

import (
	"slices"

	"github.com/semel-db/semel/clients/go/fingerprint"
)

// Fingerprint scheme 3, as crates/proxy/src/FORMAT.md defines it. It never changes.

const callerScheme = 3

// Bind adds scheme 3 where the principal depends on the request, which keeps a user's accounts apart. With any principal
// it lists the key's name without one, and puts that last.
func (s *Settings) Bind(r *Request, scope Scope, id Identity) Identity {
	if s.IdentifiesCallers {
		id = s.bindCaller(r, scope, id)
	}
	id.Formerly = append(id.Formerly, s.withLogins(r, scope, id)...)
	if scope.Principal != "" {
		// The route may have had no principal, and a retry whose login has expired has none. A record under that name may be
		// another caller's, so no older fingerprint is listed for it: the key conflicts, and neither runs nor replays.
		unknown := Name{Operation: id.Operation, Key: id.Key}
		id.Formerly = append(id.Formerly, Former{Name: unknown, Reserve: true, Shared: true, Optional: true})
	}
	return id
}

// withLogins looks for the records of releases up to 0.6.0, where a listed login header counted for users and webhooks too.
func (s *Settings) withLogins(r *Request, scope Scope, id Identity) []Former {
	isSentLogin := func(name string) bool { return slices.Contains(LoginHeaderNames, name) && r.Headers.has(name) }
	if scope.Principal == "" && !s.isWebhook() || !slices.ContainsFunc(s.CredentialHeaders, isSentLogin) {
		return nil
	}
	old := *s
	old.countsLogins = true
	digest := id.digestWith(old.credentials(r, scope))
	fingerprints := []fingerprint.Fingerprint{{Scheme: scheme, Digest: digest}}
	if s.IdentifiesCallers {
		fingerprints = append(fingerprints, old.scheme3(r, scope, digest))
	}
	found := []Former{{Name: id.Name, Fingerprints: fingerprints, Optional: true}}
	for _, one := range id.Formerly {
		if one.WindowS != 0 {
			one.Key = old.contentKey(r, scope, digest)
			return append(found, Former{Name: one.Name, Fingerprints: fingerprints, Optional: true, WindowS: one.WindowS})
		}
	}
	return found
}

func (s *Settings) scheme3(r *Request, scope Scope, digest fingerprint.Digest) fingerprint.Fingerprint {
	isPlaceholder := slices.Contains(CallerPlaceholders, lower(scope.Principal))
	bound := preimage{}.digest(digest)
	switch {
	case scope.Principal == "":
		bound = bound.value("guest")
	case isPlaceholder:
		bound = bound.value("placeholder").fields(s.credentials(r, Scope{}))
	default:
		bound = bound.value("user").headers(r.Headers, s.accountHeaders(r))
	}
	return fingerprint.Fingerprint{Scheme: callerScheme, Digest: bound.sum('c')}
}

func (s *Settings) bindCaller(r *Request, scope Scope, id Identity) Identity {
	id.Bound = []fingerprint.Fingerprint{s.scheme3(r, scope, id.Fingerprint.Digest)}
	// Records and instances of earlier releases know only scheme 2.
	id.Formerly = append([]Former{{Name: id.Name, Reserve: true, KeepFingerprints: true, Optional: true}}, id.Formerly...)
	for i, former := range id.Formerly {
		if !former.HasOwnFingerprints() {
			id.Formerly[i].Fingerprints = []fingerprint.Fingerprint{id.Fingerprint}
		}
	}
	if scope.Principal == "" {
		// Releases up to 0.6.0 let a guest and a user meet under these two names, where each reserves its own.
		suffix := preimage{}.value(id.Key).digest(id.digestWith(nil)).sum('g').String()
		id.Formerly = append(id.Formerly,
			Former{Name: Name{Operation: id.Operation, Key: CallerGuestKeyPrefix + suffix}, Reserve: true, Shared: true, Optional: true},
			Former{Name: Name{Operation: id.Operation, Key: CallerUserKeyPrefix + suffix}, Optional: true})
	}
	return id
}
