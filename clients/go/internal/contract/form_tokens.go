package contract

import (
	"slices"

	"github.com/semel-db/semel/clients/go/fingerprint"
)

// WithoutTokens leaves CSRF tokens out of a form's identity, as crates/proxy/src/FORMAT.md defines it. It returns what to
// claim, in order, until one is no conflict. Releases up to 0.4.0 hashed the tokens too.
func WithoutTokens(headers Headers, body Body, identify func(Body) (Identity, *Problem)) ([]Identity, *Problem) {
	sent, problem := identify(body)
	// Under a duplicate window tokens count, or an instance of release 0.4.0 would run a double click again.
	hasWindow := slices.ContainsFunc(sent.Formerly, func(f Former) bool { return f.WindowS != 0 })
	if problem != nil || hasWindow || body.opaque || !hasToken(headers, body.content) {
		return []Identity{sent}, problem
	}
	body.uncounted = FormTokens
	stable, problem := identify(body)
	return []Identity{stable.withDerived(sent), sent.withDerived(stable)}, problem
}

// withDerived adds the names that are derived from the other's fingerprint.
func (id Identity) withDerived(other Identity) Identity {
	for _, former := range other.Formerly {
		if !slices.ContainsFunc(id.Formerly, func(known Former) bool { return known.Name == former.Name }) {
			former.Fingerprints = append([]fingerprint.Fingerprint{other.Fingerprint}, other.Bound...)
			id.Formerly = append(id.Formerly, former)
		}
	}
	return id
}

func hasToken(headers Headers, content []byte) bool {
	switch isToken := in(FormTokens); headers.mediaType() {
	case "application/x-www-form-urlencoded":
		fields, ok := canonicalForm(string(content))
		return ok && slices.ContainsFunc(fields, func(f field) bool { return isToken(f.name) })
	case "multipart/form-data":
		return slices.ContainsFunc(parseMultipart(headers.first("content-type"), content), func(p part) bool { return isToken(p.fieldName()) })
	}
	return false
}
