package contract

import (
	"slices"

	"github.com/semel-db/semel/clients/go/fingerprint"
)

// Fingerprint scheme 3, as crates/proxy/src/FORMAT.md defines it. It never changes.

const callerScheme = 3

// Bind adds scheme 3 where the principal depends on the request. That keeps a user's accounts apart, and keeps a request
// from running again after its login has expired.
func (s *Settings) Bind(r *Request, scope Scope, id Identity) Identity {
	if !s.IdentifiesCallers {
		return id
	}
	isPlaceholder := slices.Contains(CallerPlaceholders, lower(scope.Principal))
	bound := preimage{}.digest(id.Fingerprint.Digest)
	switch {
	case scope.Principal == "":
		bound = bound.value("guest")
	case isPlaceholder:
		bound = bound.value("placeholder").fields(s.credentials(r, Scope{}))
	default:
		bound = bound.value("user").headers(r.Headers, s.accountHeaders(r))
	}
	id.Bound = []fingerprint.Fingerprint{{Scheme: callerScheme, Digest: bound.sum('c')}}
	// Records and instances of earlier releases know only scheme 2.
	id.Formerly = append([]Former{{Name: id.Name, Reserve: true, KeepFingerprints: true, Optional: true}}, id.Formerly...)
	for i, former := range id.Formerly {
		if len(former.Fingerprints) == 0 {
			id.Formerly[i].Fingerprints = []fingerprint.Fingerprint{id.Fingerprint}
		}
	}
	// The caller reserves its own side and looks only at the other, so a user meets a guest but never a user.
	suffix := preimage{}.value(id.Key).digest(id.digestWith(nil)).sum('g').String()
	for _, prefix := range []string{CallerGuestKeyPrefix, CallerUserKeyPrefix} {
		isOwn := (prefix == CallerGuestKeyPrefix) == (scope.Principal == "")
		side := Name{Operation: id.Operation, Key: prefix + suffix}
		id.Formerly = append(id.Formerly, Former{Name: side, Reserve: isOwn, Shared: isOwn, Optional: true})
	}
	return id
}
