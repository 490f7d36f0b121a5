package contract

// The names of a durable function's call. conformance/http/vectors/durable.json pins them.

import (
	"regexp"
	"slices"
	"strings"
)

var looksHashed = regexp.MustCompile(`^[0-9a-f]{64}$`)

// IsTemplate reports whether an operation is a route with path parameters.
func IsTemplate(name string) bool {
	return routeName.MatchString(name) && pathTemplate.MatchString(name)
}

// AlsoFolded returns an operation as it is written and, for a route, as the middleware stores it.
func AlsoFolded(name string) []string {
	if !routeName.MatchString(name) {
		return []string{name}
	}
	return slices.Compact([]string{name, Stored(name)})
}

// IdentifyCall returns the record of a call, and the names under which a route or Run may have recorded its key. The
// function's own name is the first of the operations. If the call is invalid, it returns the name of that [CallAnswer].
func IdentifyCall(operations []string, key, user string) (own Name, formerly []Former, invalid string) {
	sent, hashed := fitKey(key), HashPrincipal(user)
	own = Name{operations[0], hashed, sent}
	switch {
	case key == "":
		return own, nil, "key_missing"
	case user == "", user != "anonymous" && in(CallerPlaceholders, CallZeroUuids)(lower(user)):
		return own, nil, "principal_missing"
	case strings.HasPrefix(key, `"`):
		var problem *Problem
		if own.Key, problem = parseKeyHeader(key); problem != nil {
			return own, nil, "key_invalid"
		}
	}
	owners, seen := []string{hashed, user, ""}, map[Name]bool{own: true}
	if !isPrintable(user, NamePrincipalBytesMax) {
		owners = []string{hashed, ""}
	}
	add := func(operation, key string) {
		for _, owner := range owners {
			if name, isShared := (Name{operation, owner, key}), owner != hashed; !seen[name] {
				seen[name] = true
				formerly = append(formerly, Former{
					Name: name, Shared: isShared, Optional: isShared || key != own.Key || !slices.Contains(operations[1:], operation),
					// A readable id that looks hashed may name another user's record.
					Reserve: len(operations) > 1 && !(isShared && looksHashed.MatchString(owner)),
				})
			}
		}
	}
	for _, name := range operations {
		for _, operation := range AlsoFolded(name) {
			if add(operation, own.Key); !routeName.MatchString(name) {
				add(operation, sent)
			}
		}
	}
	return own, formerly, ""
}
