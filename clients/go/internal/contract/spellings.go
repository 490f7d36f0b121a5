package contract

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"
)

// The names of a key that the server cannot derive when it is asked about one.

var routeLike = regexp.MustCompile(`^[A-Za-z]+ /`)

// HashPrincipal returns the principal of a route's record.
func HashPrincipal(id string) string { return hexDigest(id) }

// Stored returns the operation of the records of a route such as "POST /Orders/", or of an explicit operation.
func Stored(operation string) string {
	if !routeLike.MatchString(operation) {
		return fitOperation("", operation)
	}
	method, target, _ := strings.Cut(operation, " ")
	return defaultOperation(method, before(target, "?"))
}

// Spellings returns the operations to ask about, given the current one and the former ones. The server folds paths, but
// does not shorten an explicit operation as the middleware does.
func Spellings(operations []string) (all []string, err error) {
	add := func(name string) {
		if !slices.Contains(all, name) {
			all = append(all, name)
		}
	}
	for _, name := range operations {
		if routeLike.MatchString(name) {
			if !utf8.ValidString(name) {
				return nil, fmt.Errorf("the path in %q is not UTF-8; percent-encode it", name)
			}
			add(name)
		}
		add(fitOperation("", name))
	}
	isPattern := func(name string) bool { return routeName.MatchString(name) && pathTemplate.MatchString(name) }
	isPath := func(name string) bool { return routeLike.MatchString(name) && !isPattern(name) }
	if i := slices.IndexFunc(operations[1:], isPattern); i >= 0 && !slices.ContainsFunc(operations, isPath) {
		const format = "the former name %q stands for many paths; add the request's own method and path to Formerly"
		return nil, fmt.Errorf(format, operations[1+i])
	}
	return all, nil
}
