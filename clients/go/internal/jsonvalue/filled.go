package jsonvalue

import (
	"bytes"
	"encoding/json"
	"maps"
	"reflect"
	"slices"
)

// WithoutZeroFields takes a request and its text from [Marshal]. It returns that text without the struct fields that have
// their zero value, or nil if the request has no struct. Its digest is stored data; see FORMAT.md.
func WithoutZeroFields(request any, text []byte) []byte {
	p := pruner{in: text, out: make([]byte, 0, len(text))}
	if !p.value(reflect.ValueOf(request)) {
		return nil
	}
	return p.out
}

// A pruner copies compact, valid JSON in one pass. A tree would cost more than all the rest of a fingerprint.
type pruner struct{ in, out []byte }

// value copies the JSON of a value without its zero fields, and reports whether the value has a struct.
func (p *pruner) value(v reflect.Value) (isTyped bool) {
	switch kind := v.Kind(); {
	case !v.IsValid() || kind < reflect.Array || kind == reflect.String || !v.CanInterface() || marshals(reflect.PointerTo(v.Type())):
	case kind == reflect.Pointer:
		return p.value(v.Elem())
	case kind == reflect.Interface:
		// The names of its fields may be all that tells one variant from another, as in a protobuf oneof.
		inner := reflect.Indirect(v.Elem())
		if v.NumMethod() == 0 && inner.IsValid() && !inner.IsZero() {
			return p.value(v.Elem())
		}
		isTyped = inner.Kind() == reflect.Struct
	case (kind == reflect.Slice || kind == reflect.Array) && p.in[0] == '[':
		for i := range p.elements {
			isTyped = p.value(v.Index(i)) || isTyped
		}
		return isTyped
	case kind == reflect.Map && p.in[0] == '{':
		return p.entries(v)
	case kind == reflect.Struct && p.in[0] == '{':
		p.fields(v)
		return true
	default:
		return p.withoutJSON(v)
	}
	p.copy()
	return isTyped
}

// withoutJSON is for a container whose JSON does not show what is in it.
func (p *pruner) withoutJSON(v reflect.Value) bool {
	if p.copy(); v.Kind() == reflect.Map {
		return (&pruner{in: []byte("{}")}).entries(v)
	}
	return v.Kind() == reflect.Struct
}

func (p *pruner) entries(v reflect.Value) (isTyped bool) {
	values := make(map[string]reflect.Value, v.Len())
	for key, value := range v.Seq2() {
		values[memberName(key)] = value
	}
	for range p.elements {
		name := p.name()
		isTyped = p.value(values[string(name)]) || isTyped
		delete(values, string(name))
	}
	for _, value := range values { // A key's own encoding has given it another name.
		isTyped = (&pruner{in: []byte("null")}).value(value) || isTyped
	}
	return isTyped
}

func (p *pruner) fields(v reflect.Value) {
	fields, next := fieldsOf(v.Type()), 0
	for range p.elements {
		start, name := len(p.out), p.name()
		var value reflect.Value
		for tried := range fields { // Members come in the order of their fields.
			if i := (next + tried) % len(fields); fields[i].name == string(name) && !fields[i].hidden && fields[i].IsExported() {
				if found, err := v.FieldByIndexErr(fields[i].Index); err == nil && !showsEmbeddedPointer(v, fields[i].Index) {
					value = found
				}
				next = i + 1
				break
			}
		}
		if p.value(value); value.IsValid() && value.IsZero() && !isConstant(value.Type()) {
			p.out = p.out[:start]
		}
	}
}

// elements copies the brackets and commas of an array or an object. The loop reads each element, and may leave it out.
func (p *pruner) elements(yield func(int) bool) {
	p.move(1)
	for i := 0; p.in[0] != ']' && p.in[0] != '}'; i++ {
		p.in = bytes.TrimPrefix(p.in, []byte(","))
		start := len(p.out)
		if yield(i); len(p.out) > start {
			p.out = append(p.out, ',')
		}
	}
	p.out = bytes.TrimSuffix(p.out, []byte(","))
	p.move(1)
}

// name copies a member's name and its colon, and returns the name.
func (p *pruner) name() []byte {
	quoted := p.move(stringLength(p.in))
	if p.move(1); bytes.IndexByte(quoted, '\\') < 0 {
		return quoted[1 : len(quoted)-1]
	}
	var name string
	_ = json.Unmarshal(quoted, &name) // It is valid.
	return []byte(name)
}

// copy takes the next value as it is.
func (p *pruner) copy() {
	end := 0
	for depth := 0; end < len(p.in); end++ {
		switch next := p.in[end]; {
		case depth == 0 && (next == ',' || next == ']' || next == '}'):
			p.move(end)
			return
		case next == '"':
			end += stringLength(p.in[end:]) - 1
		case next == '[' || next == '{':
			depth++
		case next == ']' || next == '}':
			depth--
		}
	}
	p.move(end)
}

func (p *pruner) move(count int) (moved []byte) {
	moved, p.in = p.in[:count], p.in[count:]
	p.out = append(p.out, moved...)
	return moved
}

// stringLength measures the string with which a text starts, with its quotes.
func stringLength(text []byte) int {
	end := 1
	for ; text[end] != '"'; end++ {
		if text[end] == '\\' {
			end++
		}
	}
	return end + 1
}

// isConstant reports whether a type has only one value, which it encodes itself, such as a tag that says "refund".
func isConstant(t reflect.Type) bool { return t.Size() == 0 && marshals(reflect.PointerTo(t)) }

// showsEmbeddedPointer reports whether a field is needed to tell an embedded pointer to a zero struct from nil.
func showsEmbeddedPointer(v reflect.Value, index []int) bool {
	for depth := 1; depth < len(index); depth++ {
		if owner := v.FieldByIndex(index[:depth]); owner.Kind() == reflect.Pointer && owner.Elem().IsZero() {
			return true
		}
	}
	return false
}

// memberName returns what encoding/json makes of a map's key.
func memberName(key reflect.Value) string {
	if key.Kind() == reflect.String {
		return key.String()
	}
	single, names := reflect.MakeMap(reflect.MapOf(key.Type(), reflect.TypeFor[int]())), map[string]int{}
	single.SetMapIndex(key, reflect.ValueOf(0))
	if text, err := Marshal(single.Interface()); err != nil || json.Unmarshal(text, &names) != nil {
		return ""
	}
	return slices.Collect(maps.Keys(names))[0]
}
