package contract

import (
	"encoding/base64"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

const allowOrigin = "access-control-allow-origin"

// ExposeHeaders is a list, so its value must be added to what the application has set.
const ExposeHeaders = "access-control-expose-headers"

// expose lets a script of another origin read Semel's headers.
func (r *Request) expose(headers map[string]string) {
	if r.Headers.has("origin") {
		headers[ExposeHeaders] = strings.TrimPrefix(headers[ExposeHeaders]+", "+ReplayExposed, ", ")
	}
}

// An Outcome is a stored response, in the proxy's format.
type Outcome struct {
	Status      int
	Headers     map[string]string
	ContentType string
	Body        []byte
	// These come with a replay.
	Stale, NotStored bool
	CompletedAt      time.Time
}

// IsStream reports whether the client reads a response as it arrives, so that only its end may be held back.
func IsStream(status int, headers Headers) bool {
	hasBody := status/100 == 2 && !slices.Contains(StatusWithoutBody, status) && headers.first("content-length") != "0"
	return hasBody && (slices.Contains(ReplayStreamTypes, headers.mediaType()) || headers.first("x-accel-buffering") == "no")
}

// NotStored returns the outcome of a response that cannot be replayed.
func NotStored(status int) Outcome {
	return Outcome{Status: status, Headers: map[string]string{OutcomeNotStored: "true"}}
}

// Record returns the outcome to store for a response.
func (s *Settings) Record(r *Request, status int, headers Headers, body []byte) Outcome {
	contentType, isText := storedText(headers.joined("content-type"))
	if isText && len(contentType) <= LimitContentTypeBytes && len(body) <= s.OutcomeBytesMax {
		for _, optional := range [][]string{ReplayIfRoom, nil} {
			if kept, ok := recordedHeaders(r, headers, slices.Concat(s.RecordHeaders, optional)); ok {
				return Outcome{Status: status, Headers: kept, ContentType: contentType, Body: body}
			}
		}
	}
	return NotStored(status)
}

func recordedHeaders(r *Request, headers Headers, more []string) (kept map[string]string, ok bool) {
	kept = map[string]string{}
	wanted := in(ReplayAlways, ReplaySameOrigin, more)
	for name := range headers {
		// A recorded "true" would make SDKs fetch the same replay again and again.
		if wanted(name) || slices.Contains(HeaderShouldRetry, name) && headers.first(name) == "false" {
			value, isText := storedText(withoutSessionIDs(strings.ReplaceAll(headers.joined(name), "\t", " ")))
			if !isText {
				name, value = RawHeaderPrefix+name, base64.StdEncoding.EncodeToString([]byte(value))
			}
			kept[name] = value
		}
	}
	if !r.Accepts(headers.Codings()...) {
		kept[OutcomeFixedEncoding] = "true"
	}
	if r.Headers.has("origin") {
		if kept[OutcomeOrigin], ok = storedText(r.Headers.first("origin")); !ok {
			return nil, false
		}
	}
	size := 0
	for name, value := range kept {
		size += len(name) + len(value)
	}
	return kept, len(kept) <= LimitOutcomeHeaders && size <= LimitOutcomeHeaderBytes
}

func storedText(value string) (string, bool) {
	value = strings.ReplaceAll(value, "\t", " ")
	return value, utf8.ValidString(value) && !strings.ContainsFunc(value, unicode.IsControl)
}

// withoutSessionIDs removes the ids that servers write into URLs for a visitor without a cookie, as in /done;jsessionid=1A.
// Whoever got one in a replay could use that session.
func withoutSessionIDs(value string) string {
	kept := make([]byte, 0, len(value))
	for value != "" {
		separator, rest := value[0], value[1:]
		switch after, isID := cutSessionID(separator, rest); {
		case !isID:
			kept, value = append(kept, separator), rest
		case separator == '?' && strings.HasPrefix(after, "&"):
			value = "?" + after[1:]
		default:
			value = after
		}
	}
	return string(kept)
}

// cutSessionID returns what follows the session id with which the text after a separator starts.
func cutSessionID(separator byte, text string) (after string, found bool) {
	if separator != ';' && separator != '?' && separator != '&' {
		return "", false
	}
	for _, name := range ReplaySessionNames {
		if len(text) > len(name) && lower(text[:len(name)+1]) == name+"=" {
			if end := strings.IndexAny(text, ReplaySessionEnds); end >= 0 {
				after = text[end:]
			}
			return after, true
		}
	}
	return "", false
}

func (o *Outcome) replay(r *Request) (Response, *Problem) {
	headers, areValid := o.replayedHeaders(r)
	switch _, notStored := o.Headers[OutcomeNotStored]; {
	case o.Stale:
		return Response{}, ProblemStale.New()
	case notStored || o.NotStored || o.Status < 200 || o.Status > 999 || !areValid:
		return Response{}, ProblemNotStored.New()
	}
	response, recorded := Response{Status: o.Status, Headers: headers}, Headers{}
	if !slices.Contains(StatusWithoutBody, o.Status) {
		response.Body = o.Body
	}
	for name, value := range response.Headers {
		recorded.Add(name, value)
	}
	if _, fixed := o.Headers[OutcomeFixedEncoding]; !fixed && len(response.Body) > 0 && !r.Accepts(recorded.Codings()...) {
		// If it cannot be decompressed here, the recorded bytes are better than nothing.
		if decoded, err := decode(recorded.Codings(), o.Body, LimitDecodedReplayBytes); err == nil {
			response.Body = decoded
			for _, name := range ReplayOfEncoding {
				delete(response.Headers, name)
			}
		}
	}
	return response, nil
}

func (o *Outcome) replayedHeaders(r *Request) (_ map[string]string, areValid bool) {
	origin, hadOrigin := o.Headers[OutcomeOrigin]
	mayRead := hadOrigin == r.Headers.has("origin") && origin == r.Headers.first("origin") || o.Headers[allowOrigin] == "*"
	headers := map[string]string{HeaderReplayed: "true"}
	// A resolver or an operator may have supplied the outcome, so its headers are filtered again.
	for _, stored := range slices.Sorted(maps.Keys(o.Headers)) {
		value := o.Headers[stored]
		name, isRaw := strings.CutPrefix(stored, RawHeaderPrefix)
		if isRaw {
			decoded, err := base64.StdEncoding.DecodeString(value)
			if err != nil {
				return nil, false
			}
			value = string(decoded)
		}
		switch {
		case !isRecordable(name), !mayRead && slices.Contains(ReplaySameOrigin, name):
		case o.Status/100 == 4 && slices.Contains(ReplayNotWith4xx, name): // A retry would only get the same refusal.
		case strings.ContainsFunc(value, func(c rune) bool { return c < ' ' && c != '\t' || c == 0x7f }):
			return nil, false
		default:
			headers[name] = withoutSessionIDs(value) // Release 0.7.0 recorded them.
		}
	}
	r.expose(headers)
	if o.ContentType != "" {
		headers["content-type"] = o.ContentType
	}
	if !o.CompletedAt.IsZero() {
		headers[HeaderCompletedAt] = o.CompletedAt.UTC().Format("2006-01-02T15:04:05.000Z")
	}
	return headers, true
}
