package stored

import (
	"slices"

	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/contract"
)

const (
	httpScheme = 2
	// FilledScheme is the fingerprint scheme of a request without the zero fields of its structs.
	FilledScheme = 4
	// InputScheme is that of a durable function's input.
	InputScheme = 6
)

// ReceiptDigest picks the fingerprint that every retry shares, if there are several.
func ReceiptDigest(fingerprints []fingerprint.Fingerprint) []byte {
	i := slices.IndexFunc(fingerprints, func(f fingerprint.Fingerprint) bool { return f.Scheme == httpScheme || f.Scheme == FilledScheme })
	return fingerprints[max(0, i)].Digest[:]
}

// HasZeroFields reports whether a request's record may have other fingerprints than these, from before a field was added.
func HasZeroFields(own []fingerprint.Fingerprint) bool {
	return slices.ContainsFunc(own, func(f fingerprint.Fingerprint) bool { return f.Scheme == FilledScheme && f.Digest != own[0].Digest })
}

// WithoutZeroFields returns a claim's own name and its former ones, each with the fingerprint that release 0.3.0 stored if
// the request's type did not have the zero fields yet. It returns nil if there is no such fingerprint.
func WithoutZeroFields(name contract.Name, own []fingerprint.Fingerprint, formerly []contract.Former) []contract.Former {
	if len(own) != 2 || !HasZeroFields(own) {
		return nil
	}
	formerly = append([]contract.Former{{Name: name, Reserve: true}}, formerly...)
	for i := range formerly {
		formerly[i].Fingerprints = []fingerprint.Fingerprint{{Scheme: own[0].Scheme, Digest: own[1].Digest}}
	}
	return formerly
}
