package contract

import (
	"bytes"
	"cmp"
	"encoding/json"
	"strings"
	"unicode/utf8"
)

// A Source says where a key, or a part of one, comes from. Its Kind is "header", "query", "form" or "json".
type Source struct{ Kind, Name string }

var sourceTexts = map[string]string{"header": SourceHeader, "query": SourceQuery, "form": SourceForm, "json": SourceJSON}

func (s Source) String() string { return strings.ReplaceAll(sourceTexts[s.Kind], "{name}", s.Name) }

func (s Source) inBody() bool { return s.Kind == "form" || s.Kind == "json" }

func (s Source) invalid(text ProblemText) *Problem {
	text.Detail = s.String() + ": " + text.Detail
	return text.New()
}

// recipes parses a preset's alternatives. Each is a source and an optional qualifier.
func recipes(listed [][]string) [][]Source {
	parsed := make([][]Source, len(listed))
	for i, recipe := range listed {
		for _, text := range recipe {
			kind, name, _ := strings.Cut(text, ":")
			parsed[i] = append(parsed[i], Source{kind, name})
		}
	}
	return parsed
}

// A keyReader makes a key from the values of sources.
type keyReader struct {
	request  *Request
	body     []byte
	required bool
	keyOnly  bool // nothing but the key is compared
	webhook  bool // its sender can't add a part, so a refusal would lose the notice
}

func (k keyReader) first(alternatives [][]Source) (string, *Problem) {
	for _, recipe := range alternatives {
		var pieces []string
		for _, source := range recipe {
			value, problem := k.read(source)
			if problem != nil {
				return "", problem
			}
			if value != nil {
				pieces = append(pieces, *value)
			}
			if value == nil || *value == "" {
				break
			}
		}
		if key := strings.Join(pieces, ":"); pieces != nil {
			if problem := checkKey(key); problem != nil {
				return "", recipe[0].invalid(problem.ProblemText)
			}
			return key, nil
		}
	}
	return "", nil
}

func (k keyReader) parts(sources []Source) (string, *Problem) {
	var escaped []string
	var incomplete *Problem
	for _, source := range sources {
		switch value, problem := k.read(source); {
		case problem != nil:
			return "", problem
		case value == nil:
			incomplete = cmp.Or(incomplete, ProblemKeyPartMissing.With(source))
		default:
			if escaped = append(escaped, partEscapes.Replace(*value)); *value == "" {
				incomplete = cmp.Or(incomplete, source.invalid(ProblemKeyEmpty))
			}
		}
	}
	if escaped == nil || incomplete != nil && k.webhook && !k.required {
		return "", nil
	}
	return fitKey(strings.Join(escaped, ":")), incomplete
}

// read returns nil if the request lacks the value.
func (k keyReader) read(source Source) (*string, *Problem) {
	var values []string
	switch headers := k.request.Headers; {
	case source.Kind == "json":
		return k.readJSON(source)
	case source.Kind == "header":
		values = headers[source.Name]
	case source.Kind == "query":
		values = firstTwo(k.request.query(), source.Name)
	case headers.mediaType() != "multipart/form-data":
		values = firstTwo(string(k.body), source.Name)
	default:
		parts := parseMultipart(headers.first("content-type"), k.body)
		if parts == nil {
			return nil, source.invalid(ProblemKeyBadMultipart)
		}
		for _, p := range parts {
			if p.fieldName() == source.Name {
				values = append(values, p.content)
			}
		}
	}
	switch len(values) {
	case 0:
		return nil, nil
	case 1:
		value := strings.Clone(values[0]) // A substring would keep a copy of the body in memory.
		return &value, nil
	}
	return nil, source.invalid(ProblemKeyRepeated)
}

func firstTwo(form, name string) (values []string) {
	for f := range formFields(form) {
		if f.name == name && len(values) < 2 {
			values = append(values, f.value)
		}
	}
	return values
}

func (k keyReader) readJSON(source Source) (*string, *Problem) {
	document := bytes.TrimPrefix(k.body, []byte(bom))
	trimmed := bytes.Trim(document, whiteSpace)
	switch {
	case !isContainer(trimmed):
		return nil, nil
	case !utf8.Valid(document) || !json.Valid(document):
		return nil, source.invalid(ProblemKeyBadJSON)
	case trimmed[0] == '[':
		return nil, k.checkBatch(trimmed, source)
	}
	value, ok := valueAt(trimmed, source.Name)
	if value != nil && k.keyOnly && passesBatch(trimmed, source.Name) {
		return nil, source.invalid(ProblemKeyInBatch)
	}
	text := string(value)
	if strings.HasPrefix(text, `"`) {
		text, ok = unquote(value)
	} else if isContainer(value) || text == "true" || text == "false" {
		return nil, source.invalid(ProblemKeyNotScalar)
	}
	switch {
	case !ok:
		return nil, source.invalid(ProblemKeyBadJSON)
	case value == nil:
		return nil, nil
	}
	return &text, nil
}

// checkBatch lets an array pass only if nothing in it asks for protection.
func (k keyReader) checkBatch(array []byte, source Source) *Problem {
	if k.required {
		return source.invalid(ProblemKeyInBatch)
	}
	for _, item := range children(array) {
		if value, ok := valueAt(item, source.Name); !ok {
			return source.invalid(ProblemKeyBadJSON)
		} else if value != nil {
			return source.invalid(ProblemKeyInBatch)
		}
	}
	return nil
}
