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
	if scope.Principal != "" {
		// The route may have had no principal, and a retry whose login has expired has none. A record under that name may be
		// another caller's, so no older fingerprint is listed for it: the key conflicts, and neither runs nor replays.
		unknown := Name{Operation: id.Operation, Key: id.Key}
		id.Formerly = append(id.Formerly, Former{Name: unknown, Reserve: true, Shared: true, Optional: true})
	}
	return id
}

func (s *Settings) bindCaller(r *Request, scope Scope, id Identity) Identity {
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
	if scope.Principal == "" {
		// Releases up to 0.6.0 let a guest and a user meet under these two names, where each reserves its own.
		suffix := preimage{}.value(id.Key).digest(id.digestWith(nil)).sum('g').String()
		id.Formerly = append(id.Formerly,
			Former{Name: Name{Operation: id.Operation, Key: CallerGuestKeyPrefix + suffix}, Reserve: true, Shared: true, Optional: true},
			Former{Name: Name{Operation: id.Operation, Key: CallerUserKeyPrefix + suffix}, Optional: true})
	}
	return id
}
