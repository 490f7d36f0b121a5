package stored

// The keys, names and fingerprints of release 0.2.0's middleware.

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"mime"
	"mime/multipart"
	"net/http"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
	"unicode"

	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/contract"
)

const (
	// maxNameBytes is the server's limit for an operation or a principal.
	maxNameBytes = 128
	// Bodies with more parts or fields are compared byte for byte.
	maxParts      = 1000
	maxFormFields = 10_000
	maxKeyBytes   = 255
)

var (
	quotedKey  = regexp.MustCompile(`^"([^"\\]|\\["\\])*"$`)
	keyEscapes = strings.NewReplacer(`\"`, `"`, `\\`, `\`)

	credentialName = regexp.MustCompile(`auth|cookie|key|token|session|secret|password|credential|jwt`)
	// These look like credentials, but a client may change them in a retry.
	perRequestName = regexp.MustCompile(`idempoten|csrf|xsrf|captcha|^sec-websocket-`)
	pathParameters = regexp.MustCompile(`;[^/]*`)
)

// Middleware has the options that the middleware of release 0.2.0 had for naming a request.
type Middleware struct {
	KeyHeader                  string
	FingerprintHeaders, Ignore []string
	Shared                     bool
}

// Names returns what it claimed for a request, under its operation and each former one. Their fingerprint is deferred.
func (o Middleware) Names(
	r *http.Request, body []byte, key string, scope contract.Scope, formerly []string,
) (claims []contract.Former) {
	keyHeader := cmp.Or(o.KeyHeader, "Idempotency-Key")
	if lines := r.Header.Values(keyHeader); len(lines) > 0 {
		if sent, err := parseKey(lines); err == nil {
			key = sent
		}
	}
	target := originalURL(r)
	deferred := sync.OnceValue(func() fingerprint.Fingerprint {
		headers := namedHeaders(r.Header, o.FingerprintHeaders)
		if scope.Principal == "" && !o.Shared {
			headers = append(headers, credentials(r, keyHeader)...)
		}
		return requestFingerprint(r, target, headers, body, o.Ignore)
	})
	for _, each := range append([]string{cmp.Or(fit(scope.Operation), operation(r.Method, target.Path))}, formerly...) {
		name := contract.Name{Operation: each, Principal: fit(scope.Principal), Key: key}
		claims = append(claims, contract.Former{Name: name, Deferred: deferred})
	}
	return claims
}

// parseKey reads an idempotency key, either bare or as a structured field string (RFC 9651).
func parseKey(lines []string) (string, error) {
	if len(lines) > 1 {
		return "", errors.New("the key header appears more than once; send it once")
	}
	key := strings.Trim(lines[0], " \t")
	if strings.HasPrefix(key, `"`) {
		if !quotedKey.MatchString(key) {
			return "", errors.New(`a quoted key must end with its closing quote, and can escape only \" and \\`)
		}
		key = keyEscapes.Replace(key[1 : len(key)-1])
	} else if strings.ContainsAny(key, ",;") {
		return "", errors.New("a key that contains a comma or a semicolon must be in double quotes")
	}
	if key == "" || len(key) > maxKeyBytes || strings.ContainsFunc(key, unprintable) {
		return "", fmt.Errorf("the key must be 1 to %d printable ASCII characters", maxKeyBytes)
	}
	return key, nil
}

func unprintable(r rune) bool { return r < ' ' || r > '~' }

func joined(header http.Header, name string) string { return strings.Join(header.Values(name), ", ") }

// originalURL undoes http.StripPrefix, so that handlers under different prefixes do not share keys.
func originalURL(r *http.Request) *url.URL {
	if original, err := url.ParseRequestURI(r.RequestURI); err == nil {
		return original
	}
	return r.URL
}

// operation gives one name to all spellings of a path that a router may treat alike. The fingerprint has the exact path,
// so a retry under another spelling is a conflict and not a second effect.
func operation(method, decodedPath string) string {
	folded := path.Clean("/" + strings.Map(lower, pathParameters.ReplaceAllString(decodedPath, "")))
	return fit(strings.ToUpper(method) + " " + folded)
}

// lower is unicode.ToLower as of Unicode 15, which that release was built with.
func lower(r rune) rune {
	if strings.ContainsRune("\u1c89\ua7cb\ua7cc\ua7ce\ua7d2\ua7d4\ua7da\ua7dc", r) || 0x10d50 <= r && r <= 0x10d65 || 0x16ea0 <= r && r <= 0x16eb8 {
		return r
	}
	return unicode.ToLower(r)
}

// fit returns a name as it is if the server accepts it, and otherwise its start and its digest.
func fit(name string) string {
	if len(name) <= maxNameBytes && !strings.ContainsFunc(name, unprintable) {
		return name
	}
	start := name[:min(len(name), maxNameBytes/2)]
	if end := strings.IndexFunc(start, unprintable); end >= 0 {
		start = start[:end]
	}
	return fmt.Sprintf("%s~%.16x", start, sha256.Sum256([]byte(name)))
}

func namedHeaders(header http.Header, names []string) (headers []fingerprint.Header) {
	for _, name := range names {
		value := optional(joined(header, name), len(header.Values(name)) > 0)
		headers = append(headers, fingerprint.Header{Name: name, Value: value})
	}
	return headers
}

// credentials returns everything in a request's headers and connection that identifies its caller.
func credentials(r *http.Request, keyHeader string) []fingerprint.Header {
	var names []string
	for name := range r.Header {
		name = strings.ToLower(name)
		if credentialName.MatchString(name) && !perRequestName.MatchString(name) && !strings.EqualFold(name, keyHeader) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	headers := namedHeaders(r.Header, names)
	if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 {
		certificate := string(r.TLS.PeerCertificates[0].Raw)
		headers = append(headers, fingerprint.Header{Name: ":client-certificate", Value: &certificate})
	}
	return headers
}

func requestFingerprint(
	r *http.Request, target *url.URL, headers []fingerprint.Header, body []byte, ignore []string,
) fingerprint.Fingerprint {
	query := optional(normalizeForm(target.RawQuery), target.RawQuery != "")
	return fingerprint.HTTP(r.Method, target.EscapedPath(), query, headers, bodyFingerprint(r.Header, body, ignore))
}

// bodyFingerprint compares a body by value if it is well-formed, and otherwise byte for byte.
func bodyFingerprint(header http.Header, body []byte, ignore []string) fingerprint.Body {
	switch mediaType, parameters, _ := mime.ParseMediaType(joined(header, "Content-Type")); {
	case header.Get("Content-Encoding") != "":
	case mediaType == "application/json" || strings.HasSuffix(mediaType, "+json"):
		if byValue, err := fingerprint.JSON(body, ignore...); err == nil {
			return byValue
		}
	case mediaType == "application/x-www-form-urlencoded":
		return fingerprint.Raw([]byte(normalizeForm(string(body))))
	case strings.HasPrefix(mediaType, "multipart/"):
		if parts, ok := readParts(body, parameters["boundary"]); ok {
			return fingerprint.Multipart(parts)
		}
	}
	return fingerprint.Raw(body)
}

// normalizeForm re-encodes a form or query and sorts its fields. Order still counts among repeated names, and among the
// fields of an array such as rows[][x].
func normalizeForm(form string) string {
	// JSON that is sent as a form, as curl -d does, must keep the difference between "+" and " ".
	if strings.Count(form, "&") >= maxFormFields || strings.ContainsAny(form, `;"`) {
		return form
	}
	type field struct{ group, text string }
	var fields []field
	for pair := range strings.FieldsFuncSeq(form, func(r rune) bool { return r == '&' }) {
		rawName, rawValue, _ := strings.Cut(pair, "=")
		name, nameErr := url.QueryUnescape(rawName)
		value, valueErr := url.QueryUnescape(rawValue)
		if nameErr != nil || valueErr != nil {
			return form
		}
		group, _, _ := strings.Cut(name, "[]")
		fields = append(fields, field{group, url.QueryEscape(name) + "=" + url.QueryEscape(value)})
	}
	slices.SortStableFunc(fields, func(a, b field) int { return strings.Compare(a.group, b.group) })
	texts := make([]string, len(fields))
	for i, field := range fields {
		texts[i] = field.text
	}
	return strings.Join(texts, "&")
}

func readParts(body []byte, boundary string) (parts []fingerprint.Part, ok bool) {
	reader := multipart.NewReader(bytes.NewReader(body), boundary)
	for len(parts) <= maxParts {
		part, err := reader.NextPart()
		if err != nil {
			return parts, err == io.EOF
		}
		_, disposition, err := mime.ParseMediaType(part.Header.Get("Content-Disposition"))
		if err != nil {
			return nil, false
		}
		hash := sha256.New()
		if _, err := io.Copy(hash, part); err != nil {
			return nil, false
		}
		name, hasName := disposition["name"]
		filename, hasFilename := disposition["filename"]
		parts = append(parts, fingerprint.Part{
			Name:        optional(name, hasName),
			Filename:    optional(filename, hasFilename),
			ContentType: optional(part.Header.Get("Content-Type"), part.Header["Content-Type"] != nil),
			Content:     fingerprint.Digest(hash.Sum(nil)),
		})
	}
	return nil, false
}

func optional(text string, present bool) *string {
	if !present {
		return nil
	}
	return &text
}
