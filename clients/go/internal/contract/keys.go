package contract

import (
	"crypto/rand"
	"regexp"
	"slices"
	"strings"
)

var (
	quotedStart = regexp.MustCompile(`^"(?:[ !#-\[\]-~]|\\["\\])*`)
	bareList    = regexp.MustCompile(`^[ -~]*[,;]`)
	partEscapes = strings.NewReplacer("%", "%25", ":", "%3A")
)

// Protects reports whether a key header counts in requests with this method.
func (s *Settings) Protects(method string) bool {
	return s.lists(method) || s.Key != "ignore" && s.spreads && !slices.Contains(DefaultSafeMethods, strings.ToUpper(method))
}

// lists reports whether the other sources of a key, a required key and a duplicate window apply to this method too.
func (s *Settings) lists(method string) bool {
	return s.Key != "ignore" && slices.Contains(s.Methods, strings.ToUpper(method))
}

// KeyNeedsBody reports whether FindKey looks at the body. If not, a request without a key can pass unbuffered.
func (s *Settings) KeyNeedsBody(r *Request) bool {
	return s.lists(r.Method) && slices.ContainsFunc(s.sources, Source.inBody) && s.keyLines(r) == nil
}

func (s *Settings) keyLines(r *Request) (lines []string) {
	for _, name := range s.KeyHeaders {
		lines = append(lines, r.Headers[name]...)
	}
	// The proxy renames the header of a request without a body, which some gateways would otherwise send twice.
	if lines == nil && slices.ContainsFunc(s.KeyHeaders, in(HeaderRenamedKeys)) {
		return r.Headers[HeaderOriginalKey]
	}
	return lines
}

// FindKey returns the key, or "" if the request passes unprotected.
func (s *Settings) FindKey(r *Request, body Body) (key string, problem *Problem) {
	reader := keyReader{r, body.content, s.Key == "required", s.Fingerprint == "none", s.isWebhook()}
	switch lines := s.keyLines(r); {
	case !s.Protects(r.Method):
		return "", nil
	case len(lines) > 1:
		return "", ProblemKeyRepeated.New()
	case len(lines) == 1:
		return parseKeyHeader(lines[0])
	case !s.lists(r.Method):
		return "", nil
	case body.opaque && s.KeyNeedsBody(r):
		return "", ProblemKeyBadCoding.New()
	case len(s.KeyFrom) > 1:
		key, problem = reader.parts(s.KeyFrom)
	case len(s.KeyFrom) == 1:
		key, problem = reader.first([][]Source{s.KeyFrom})
	default:
		key, problem = reader.first(recipes(s.preset.KeyFrom))
	}
	switch {
	case key != "" || problem != nil:
	case reader.required:
		problem = s.keyMissing()
	case s.DuplicateWindow != nil:
		key = rand.Text()
	}
	return key, problem
}

func (s *Settings) keyMissing() *Problem {
	var places []string
	if len(s.KeyHeaders) > 0 {
		places = append(places, Source{"header", s.KeyHeaders[0]}.String())
	}
	if len(s.sources) > 0 {
		places = append(places, s.sources[0].String())
	}
	return ProblemKeyMissing.With(strings.Join(places, " or "))
}

// fitKey returns a composed key as it is if the store accepts it, and otherwise its digest.
func fitKey(key string) string {
	if isPrintable(key, NameKeyBytesMax) {
		return key
	}
	return NameHashedKeyPrefix + hexDigest(key)
}

// parseKeyHeader reads a structured-field string (RFC 9651) or a bare key. The first bad character decides the error.
func parseKeyHeader(key string) (string, *Problem) {
	quoted := quotedStart.FindString(key)
	switch rest := key[len(quoted):]; {
	case quoted == "":
		if len(key) <= NameKeyBytesMax && bareList.MatchString(key) {
			return "", ProblemKeySeparator.New()
		}
	case rest == `"`:
		key = quotedPairs.Replace(quoted[1:])
	case strings.IndexFunc(rest, unprintable) == 0:
		return "", ProblemKeyNotPrintable.New()
	default:
		return "", ProblemKeyBadQuotes.New()
	}
	return key, checkKey(key)
}

func checkKey(key string) *Problem {
	switch {
	case key == "":
		return ProblemKeyEmpty.New()
	case len(key) > NameKeyBytesMax:
		return ProblemKeyTooLong.New()
	case !isPrintable(key, NameKeyBytesMax):
		return ProblemKeyNotPrintable.New()
	}
	return nil
}

// KeyPreset returns the preset that finds a request's key. It is zero if a header or another option does.
func (s *Settings) KeyPreset(r *Request) Preset {
	if s.keyLines(r) == nil && s.KeyFrom == nil {
		return s.preset
	}
	return Preset{}
}

// KeyFrom returns the key of the first of a preset's recipes that the request has, or "".
func KeyFrom(r *Request, body Body, preset [][]string) string {
	key, _ := keyReader{request: r, body: body.content}.first(recipes(preset))
	return key
}
