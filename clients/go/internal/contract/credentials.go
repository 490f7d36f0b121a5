package contract

import (
	"slices"
	"strings"
)

// bindsCredentials reports whether only their credentials keep callers apart.
func (s *Settings) bindsCredentials(scope Scope) bool { return !s.Shared && scope.Principal == "" }

// A CredentialRule says which headers and cookies identify a caller, besides the headers that an option names.
type CredentialRule struct{ Header, Cookie func(name string) bool }

// credentials returns the entries that scheme 2 hashes.
func (s *Settings) credentials(r *Request, scope Scope) []field {
	return s.credentialsBy(CredentialRule{s.identifiesCaller, s.cookieCounts}, r, scope)
}

func (s *Settings) credentialsBy(rule CredentialRule, r *Request, scope Scope) (found []field) {
	if !s.bindsCredentials(scope) {
		return nil
	}
	add := func(name, value string) { found = append(found, field{name: name, value: value}) }
	for _, entry := range r.Peer {
		add(entry[0], entry[1])
	}
	for name, lines := range r.Headers {
		if s.headerCounts(name, rule.Header) {
			for _, line := range lines {
				add("header:"+name, line)
			}
		}
	}
	for pair := range strings.SplitSeq(strings.Join(r.Headers["cookie"], ";"), ";") {
		pair = strings.Trim(pair, whiteSpace)
		if name, value, _ := strings.Cut(pair, "="); pair != "" && rule.Cookie(name) {
			add("cookie:"+name, value)
		}
	}
	if s.Fingerprint == "none" { // Otherwise the whole query is in the fingerprint already.
		for f := range formFields(r.query()) {
			if IsCredential(f.name) {
				add("query:"+f.name, f.value)
			}
		}
	}
	return sortByName(found)
}

// accountHeaders returns the headers that name an account and don't rotate. Equal requests for two accounts are no
// duplicates.
func (s *Settings) accountHeaders(r *Request) (names []string) {
	for name := range r.Headers {
		namesAccount := IsCredential(name) && !isRotating(name) && s.headerCounts(name, s.identifiesCaller)
		if r.Headers.has(name) && (namesAccount || s.countsForAll(name)) {
			names = append(names, name)
		}
	}
	return names
}

// countsForAll reports whether a header is listed and may name an account. A login header is renewed, so it names none.
func (s *Settings) countsForAll(name string) bool {
	return slices.Contains(s.CredentialHeaders, name) && (s.countsLogins || !slices.Contains(LoginHeaderNames, name))
}

func (s *Settings) headerCounts(name string, rule func(string) bool) bool {
	switch {
	case name == "cookie":
		return false
	case slices.Contains(s.CredentialHeaders, name) && (!s.isWebhook() || s.countsForAll(name)):
		return true
	case in(s.KeyHeaders, s.uncounted("header"))(name):
		return false
	}
	return rule(name)
}

func (s *Settings) identifiesCaller(name string) bool {
	// What a proxy in front adds, such as Semel-Downstream-Key, identifies nobody.
	if strings.HasPrefix(strings.ReplaceAll(name, "_", "-"), HeaderOwnPrefix) || s.isWebhook() && isRotating(name) {
		return false
	}
	return IsCredential(name) || isAddedCredential(name)
}

func (s *Settings) cookieCounts(name string) bool {
	return !s.isWebhook() && !slices.ContainsFunc(s.IgnoreCookies, func(pattern string) bool {
		start, wildcard := strings.CutSuffix(pattern, "*")
		return name == start || wildcard && strings.HasPrefix(name, start)
	})
}
