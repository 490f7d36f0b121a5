package contract

import (
	"regexp"
	"slices"
	"strings"
)

// A request may conflict with its own key only because its client has followed a redirect.

var locationParts = regexp.MustCompile(`^((?i:https?:)?//[^/?#]+)?([^?#]*)\??([^#]*)`)

// A Relation says how a request's path differs from the one that its key was first sent to.
type Relation string

// The relations that a redirect can explain.
const (
	Slashes   Relation = "slashes"
	Elsewhere Relation = "elsewhere"
)

// parseLocation splits the Location in a response to a request for the path base. It needs an origin or a path.
func parseLocation(value, base string) (origin, path, query string, ok bool) {
	match := locationParts.FindStringSubmatch(value)
	origin, path, query = match[1], match[2], match[3]
	if origin == "" && path != "" && path[0] != '/' {
		path = normalizePath(base[:max(0, strings.LastIndexByte(base, '/'))] + "/" + path)
	}
	return origin, path, query, origin != "" || path != ""
}

// RelationTo returns "" if no redirect can explain the difference between the two paths.
func (r *Request) RelationTo(first string) Relation {
	segments := func(path string) []string { return strings.FieldsFunc(path, func(r rune) bool { return r == '/' }) }
	switch sent, normal := normalizePath(r.path()), normalizePath(first); {
	case first == "" || sent == normal:
	case slices.Equal(segments(sent), segments(normal)):
		return Slashes
	case foldPath(sent) != foldPath(normal):
		return Elsewhere
	}
	return ""
}

// At returns the request as if it had been sent to another path.
func (r *Request) At(path string) *Request {
	moved := *r
	moved.Target = path + r.Target[len(r.path()):]
	return &moved
}

// FoldedPath is the request's path in the form that [RedirectTarget] returns.
func (r *Request) FoldedPath() string { return foldPath(r.path()) }

// RedirectTarget returns the folded path to which the outcome of a request for first sends its method and body, or "".
func RedirectTarget(o *Outcome, first string) string {
	if o != nil && slices.Contains(StatusRedirects, o.Status) {
		if _, path, _, ok := parseLocation(o.Headers["location"], first); ok {
			return foldPath(path)
		}
	}
	return ""
}

// RedirectedKey returns the key of the request that follows a redirect.
func RedirectedKey(key string) string { return fitKey(key + CallerRedirectKeySuffix) }
