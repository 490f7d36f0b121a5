package stored

import (
	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/contract"
)

// Identify is [contract.Settings.Identify] with the names of release 0.2.0, until the upgrade is done: that of its proxy, and
// those of its middleware. They are looked up, and never reserved or stored.
func Identify(
	s *contract.Settings, r *contract.Request, body contract.Body, key string, scope contract.Scope, middleware func() []contract.Former,
) (contract.Identity, *contract.Problem) {
	id, problem := s.Identify(r, body, key, scope)
	if problem != nil || s.Upgrade == "done" {
		return id, problem
	}
	var names []contract.Former
	if old := proxyName(s, r, body, key, scope, id); old.Key != "" && (old.Key != id.Key || old.Fingerprints[0] != id.Fingerprint) {
		names = append(names, old)
	}
	for _, old := range append(names, middleware()...) {
		old.Shared, old.Optional = true, true
		id.Formerly = append(id.Formerly, old)
	}
	return id, nil
}

// proxyName has no key if that proxy refused the request, which then has no record.
func proxyName(
	s *contract.Settings, r *contract.Request, body contract.Body, key string, scope contract.Scope, id contract.Identity,
) contract.Former {
	rule := contract.CredentialRule{Header: contract.IsCredential, Cookie: func(string) bool { return true }}
	old := contract.Former{Name: id.Name, Fingerprints: []fingerprint.Fingerprint{s.FingerprintBy(rule, r, scope, id)}}
	old.Key = key
	if recipes := s.KeyPreset(r).FormerKeyFrom; len(recipes) > 0 {
		old.Key = contract.KeyFrom(r, body, recipes)
	}
	return old
}
