package semelhttp

import (
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"time"
)

const maxKeyBytes = 255

var (
	quotedKey      = regexp.MustCompile(`^"([^"\\]|\\["\\])*"$`)
	keyEscapes     = strings.NewReplacer(`\"`, `"`, `\\`, `\`)
	waitPreference = regexp.MustCompile(`(?i)(?:^|,)\s*wait\s*=\s*"?(\d+)"?\s*(?:$|[,;])`)
)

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

// preferredWait reads "Prefer: wait=N" (RFC 7240).
func preferredWait(header http.Header) (time.Duration, bool) {
	match := waitPreference.FindStringSubmatch(joined(header, "Prefer"))
	if match == nil {
		return 0, false
	}
	seconds, _ := strconv.ParseUint(match[1], 10, 32) // saturates
	return time.Duration(seconds) * time.Second, true
}

// accepts reports whether a request accepts a content coding. Without Accept-Encoding it accepts none.
func accepts(header http.Header, coding string) bool {
	wildcard := false
	for item := range strings.SplitSeq(strings.ToLower(joined(header, "Accept-Encoding")), ",") {
		name, quality, weighted := strings.Cut(strings.Join(strings.Fields(item), ""), ";q=")
		wanted := !weighted || strings.Trim(quality, "0.") != ""
		switch name {
		case coding:
			return wanted
		case "*":
			wildcard = wanted
		}
	}
	return wildcard
}

// limitEncodings keeps a handler from choosing a content coding that a replay could not decode, such as Brotli.
func limitEncodings(header http.Header) {
	if accepts(header, "gzip") {
		header.Set("Accept-Encoding", "gzip")
	} else if header.Get("Accept-Encoding") != "" {
		header.Set("Accept-Encoding", "identity")
	}
}

func asksForRetry(header http.Header) bool {
	return containsFold([]string{header.Get("Stripe-Should-Retry"), header.Get("X-Should-Retry")}, "true")
}

func setShouldRetry(header http.Header, retry bool) {
	header.Set("Stripe-Should-Retry", strconv.FormatBool(retry))
	header.Set("X-Should-Retry", strconv.FormatBool(retry))
}

// expose lets a browser's script read headers of a response that CORS middleware has allowed.
func expose(header http.Header, names string) {
	if header.Get("Access-Control-Allow-Origin") != "" {
		header.Add("Access-Control-Expose-Headers", names)
	}
}

func joined(header http.Header, name string) string { return strings.Join(header.Values(name), ", ") }
