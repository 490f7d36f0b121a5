package contract

import (
	"crypto/sha256"
	"regexp"
	"slices"
	"strings"

	"github.com/semel-db/semel/clients/go/fingerprint"
)

var (
	routeName    = regexp.MustCompile(`^[A-Z]+ /`)
	pathTemplate = regexp.MustCompile(`[{<\[*]|/:`)
)

// A Scope has the options that can differ for each request. An empty one is absent.
type Scope struct{ Operation, Tenant, Principal string }

// A Name identifies a record within a tenant.
type Name struct {
	Operation string `json:"operation"`
	Principal string `json:"principal,omitempty"`
	Key       string `json:"key"`
}

// A Former is another name under which a request may have run, as the store's API takes it.
type Former struct {
	Name
	Fingerprints     []fingerprint.Fingerprint `json:"fingerprints,omitempty"`
	Reserve          bool                      `json:"reserve"`
	KeepFingerprints bool                      `json:"keep_fingerprints,omitempty"`
	Shared           bool                      `json:"shared,omitempty"`
	Optional         bool                      `json:"optional,omitempty"`
	WindowS          int64                     `json:"window_s,omitempty"`

	// Deferred stands for a fingerprint that takes a pass over the body. A first claim has no other in its place.
	Deferred func() fingerprint.Fingerprint `json:"-"`
}

// IsDeferred reports whether it has yet to get its fingerprint.
func (f Former) IsDeferred() bool { return f.Deferred != nil && f.Fingerprints == nil }

// HasOwnFingerprints is false if the request had the same ones under this name.
func (f Former) HasOwnFingerprints() bool { return f.Deferred != nil || len(f.Fingerprints) > 0 }

// InFull returns the names with their deferred fingerprints.
func InFull(formerly []Former) []Former {
	formerly = slices.Clone(formerly)
	for i, former := range formerly {
		if former.IsDeferred() {
			formerly[i].Fingerprints = []fingerprint.Fingerprint{former.Deferred()}
		}
	}
	return formerly
}

// An Identity is what a request claims.
type Identity struct {
	Name
	Fingerprint fingerprint.Fingerprint
	Formerly    []Former
	// Bound is what the claim compares in place of Fingerprint, if anything. Receipts keep that one.
	Bound []fingerprint.Fingerprint

	digestWith func(credentials []field) fingerprint.Digest
}

func hexDigest(text string) string { return fingerprint.Digest(sha256.Sum256([]byte(text))).String() }

// IsOperation reports whether the store accepts the name.
func IsOperation(name string) bool { return isPrintable(name, NameOperationBytesMax) }

// Operation returns the canonical operation: the explicit one, or else the method and the folded path.
func (r *Request) Operation(explicit string) string {
	if explicit == "" {
		return defaultOperation(r.Method, r.path())
	}
	return fitOperation("", explicit)
}

func defaultOperation(method, path string) string {
	return fitOperation(strings.ToUpper(method)+" ", foldPath(path))
}

func fitOperation(prefix, text string) string {
	if IsOperation(prefix + text) {
		return prefix + text
	}
	shown := []byte(text[:min(len(text), NameOperationShownBytes)])
	for i, b := range shown {
		if unprintable(rune(b)) {
			shown[i] = '?'
		}
	}
	return prefix + string(shown) + "~" + hexDigest(text)[:NameOperationDigestDigits]
}

// Identify names and fingerprints a request. Package stored adds the names of earlier releases.
func (s *Settings) Identify(r *Request, body Body, key string, scope Scope) (Identity, *Problem) {
	if scope.Tenant != "" && !tenantName.MatchString(scope.Tenant) {
		return Identity{}, ProblemTenantInvalid.New()
	}
	digestWith, problem := s.fingerprinter(r, body)
	if problem != nil {
		return Identity{}, problem
	}
	id := s.currentIdentity(r, key, scope, digestWith(s.credentials(r, scope)))
	id.digestWith = digestWith
	return id, nil
}

// FingerprintBy returns an identity's fingerprint under another rule for credentials.
func (s *Settings) FingerprintBy(rule CredentialRule, r *Request, scope Scope, id Identity) fingerprint.Fingerprint {
	return fingerprint.Fingerprint{Scheme: scheme, Digest: id.digestWith(s.credentialsBy(rule, r, scope))}
}

func (s *Settings) currentIdentity(r *Request, key string, scope Scope, digest fingerprint.Digest) Identity {
	name := Name{Operation: r.Operation(scope.Operation), Key: key}
	if scope.Principal != "" {
		name.Principal = HashPrincipal(scope.Principal)
	}
	if s.isWebhook() {
		name.Key = s.subscriberKey(r, key)
	}
	id := Identity{Name: name, Fingerprint: fingerprint.Fingerprint{Scheme: scheme, Digest: digest}}
	if !s.HashPrincipal && isPrintable(scope.Principal, NamePrincipalBytesMax) {
		id.Principal = scope.Principal
		id.Formerly = append(id.Formerly, Former{Name: name, Reserve: true, Optional: true})
	}
	// Every entry point records or reserves the hashed principal, so it finds the records of all of them.
	for _, operation := range s.Formerly {
		id.Formerly = append(id.Formerly, Former{Name: Name{operation, name.Principal, name.Key}, Reserve: true})
	}
	for _, operation := range s.derivedOperations(r, name.Operation) {
		derived := Name{operation, name.Principal, name.Key}
		id.Formerly = append(id.Formerly, Former{Name: derived, Reserve: true, Optional: true})
	}
	if s.DuplicateWindow != nil && s.lists(r.Method) {
		contentKey := s.contentKey(r, scope, digest)
		for _, operation := range append([]string{name.Operation}, s.Formerly...) {
			content := Name{operation, name.Principal, contentKey}
			id.Formerly = append(id.Formerly, Former{Name: content, Reserve: true, WindowS: *s.DuplicateWindow})
		}
	}
	return id
}

// derivedOperations returns the default operations that former names such as "POST /orders/{id}" stand for, unless
// already listed.
func (s *Settings) derivedOperations(r *Request, current string) (derived []string) {
	for _, former := range s.Formerly {
		if !routeName.MatchString(former) {
			continue
		}
		method, path, _ := strings.Cut(former, " ")
		if pathTemplate.MatchString(path) {
			method, path = r.Method, r.path()
		}
		if operation := defaultOperation(method, path); operation != current && !in(s.Formerly, derived)(operation) {
			derived = append(derived, operation)
		}
	}
	return derived
}

// contentKey returns the key that duplicates share.
func (s *Settings) contentKey(r *Request, scope Scope, digest fingerprint.Digest) string {
	key, names := NameContentKeyPrefix+digest.String(), s.accountHeaders(r)
	if s.bindsCredentials(scope) || len(names) == 0 {
		return key
	}
	return key + "@" + preimage{}.headers(r.Headers, names).sum('s').String()[:NameSubscriberDigestDigits]
}
