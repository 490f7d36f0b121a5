package semelhttp

// The request that Recovery.KeepRequest stores for a resolver.

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/semel-db/semel/clients/go/internal/call"
)

// The words of crates/proxy/src/FORMAT.md. The fingerprint has its own list, on which stored records depend.
var (
	credentialWord = regexp.MustCompile(`account|appid|assertion|auth|bearer|clientcert|clientdn|clientid|consumer|` +
		`cookie|credential|customer|email|identity|jwt|key|login|merchant|onbehalf|organization|orgid|passphrase|` +
		`password|principal|project|secret|session|sslcert|sslclient|stripecontext|subject|tenant|token|user`)
	perRequestWord = regexp.MustCompile(
		`captcha|csrf|idempoten|nonce|requestid|secfetch|signature|timestamp|trace|turnstile|useragent|xsrf`)
	wordSeparators = strings.NewReplacer("-", "", "_", "")
)

func neverKept(name string) bool {
	name = wordSeparators.Replace(strings.ToLower(name))
	return credentialWord.MatchString(name) && !perRequestWord.MatchString(name)
}

func checkKeepHeaders(names []string) error {
	if i := slices.IndexFunc(names, neverKept); i >= 0 {
		return fmt.Errorf("%s is a credential, which is never kept; remove it from KeepHeaders", names[i])
	}
	return nil
}

// keptRequest returns what a resolver needs to send the request again. It reports false if that is too large.
func keptRequest(r *http.Request, body []byte, extraHeaders []string) (json.RawMessage, bool) {
	if len(body) > call.MaxKeptBytes {
		return nil, false
	}
	headers := map[string]string{}
	for _, name := range append([]string{"content-type", "content-encoding"}, extraHeaders...) {
		if name = strings.ToLower(strings.TrimSpace(name)); name == "host" {
			headers[name] = r.Host
		} else if len(r.Header.Values(name)) > 0 {
			headers[name] = joined(r.Header, name)
		}
	}
	text, err := json.Marshal(map[string]any{
		"method":  r.Method,
		"url":     keptURL(originalURL(r)),
		"headers": headers,
		"body":    base64.StdEncoding.EncodeToString(body),
	})
	return text, err == nil && len(text) <= call.MaxKeptBytes
}

// JSON would replace bytes that are not UTF-8.
var nonASCII = regexp.MustCompile(`[^[:ascii:]]+`)

// keptURL returns the path and the query without credentials.
func keptURL(target *url.URL) string {
	fields := slices.DeleteFunc(strings.Split(target.RawQuery, "&"), func(field string) bool {
		name, _, _ := strings.Cut(field, "=")
		if decoded, err := url.QueryUnescape(name); err == nil {
			name = decoded
		}
		return neverKept(name)
	})
	if query := strings.Join(fields, "&"); query != "" {
		return target.EscapedPath() + "?" + nonASCII.ReplaceAllStringFunc(query, url.QueryEscape)
	}
	return target.EscapedPath()
}
