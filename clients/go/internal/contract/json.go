package contract

import (
	"bytes"
	"encoding/json"
	"iter"
	"math"
	"strconv"
	"strings"

	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/canonical"
)

// JSON bodies. They are read without a tree, which would take many times their memory.

var pointerEscapes = strings.NewReplacer("~1", "/", "~0", "~")

// jsonDigest is form j of scheme 1, or form r for text without a canonical form. With a problem it is form r too.
func jsonDigest(raw, text []byte, without []string) (fingerprint.Digest, *Problem) {
	maxBytes := int(min(2*int64(len(text))+LimitJSONExpansionBytes, math.MaxInt))
	switch form, err := canonical.JSON(text, without, maxBytes); {
	case err == canonical.ErrTooLarge || err == nil && len(form) > maxBytes:
		return rawDigest(raw), ProblemJSONTooLarge.New()
	case err != nil:
		return rawDigest(raw), nil
	default:
		return hashForm(1, 'j', form), nil
	}
}

func isContainer(value []byte) bool { return len(value) > 0 && (value[0] == '{' || value[0] == '[') }

// children iterates over the quoted names and the values in a valid object, or over an array's values without names.
func children(container []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(name, value []byte) bool) {
		var name []byte
		start, depth, quoted := 1, 0, false
		for i := 1; i < len(container); i++ {
			switch b := container[i]; {
			case b == '\\':
				i++
			case b == '"':
				quoted = !quoted
			case quoted:
			case depth == 0 && b == ':':
				name, start = bytes.TrimSpace(container[start:i]), i+1
			case depth == 0 && b == ',', i == len(container)-1:
				if value := bytes.TrimSpace(container[start:i]); len(value) > 0 && !yield(name, value) {
					return
				}
				start = i + 1
			case b == '{' || b == '[':
				depth++
			case b == '}' || b == ']':
				depth--
			}
		}
	}
}

// unquote decodes a valid string. It refuses an unpaired surrogate, which encoding/json would replace.
func unquote(quoted []byte) (text string, ok bool) {
	if bytes.IndexByte(quoted, '\\') < 0 {
		return string(quoted[1 : len(quoted)-1]), true
	}
	_, err := canonical.JSON(quoted, nil, len(quoted))
	ok = err == nil && json.Unmarshal(quoted, &text) == nil
	return text, ok
}

// valueAt returns nil if the value is absent or null, and false if a member on the way appears twice.
func valueAt(value []byte, pointer string) (_ []byte, ok bool) {
	for token := range strings.SplitSeq(pointer[1:], "/") {
		if !isContainer(value) {
			return nil, true
		}
		if value[0] == '[' {
			value = element(value, token)
		} else if value, ok = member(value, pointerEscapes.Replace(token)); !ok {
			return nil, false
		}
	}
	if string(value) == "null" {
		return nil, true
	}
	return value, true
}

// passesBatch reports whether the pointer selects one of several items of an array.
func passesBatch(value []byte, pointer string) bool {
	for token := range strings.SplitSeq(pointer[1:], "/") {
		if isContainer(value) && value[0] == '[' && element(value, "1") != nil {
			return true
		}
		value, _ = valueAt(value, "/"+token)
	}
	return false
}

func member(object []byte, wanted string) (found []byte, unique bool) {
	for quoted, value := range children(object) {
		if name, ok := unquote(quoted); ok && name == wanted {
			if found != nil {
				return nil, false
			}
			found = value
		}
	}
	return found, true
}

func element(array []byte, token string) []byte {
	if index, err := strconv.ParseUint(token, 10, 32); err == nil {
		for _, value := range children(array) {
			if index == 0 {
				return value
			}
			index--
		}
	}
	return nil
}

// marshal encodes maps and lists of plain values, which cannot fail.
func marshal(document map[string]any) []byte {
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(document)
	return bytes.TrimSpace(out.Bytes())
}
