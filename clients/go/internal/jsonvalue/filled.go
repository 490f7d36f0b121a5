package jsonvalue

import (
	"encoding/json"
	"maps"
	"reflect"
	"slices"
)

// WithoutZeroFields returns a request's JSON text without the struct fields that have their zero value, or nil if the
// request has no struct. Its digest is stored data; see FORMAT.md.
func WithoutZeroFields(request any, text []byte) []byte {
	var tree any
	if decodeNumbers(text, &tree) != nil || !prune(reflect.ValueOf(request), tree) {
		return nil
	}
	text, _ = json.Marshal(tree) // It was just decoded.
	return text
}

// prune removes zero fields from a value's decoded JSON, and reports whether the value has a struct.
func prune(v reflect.Value, tree any) (isTyped bool) {
	if !v.IsValid() || !v.CanInterface() || marshals(reflect.PointerTo(v.Type())) {
		return false
	}
	members, _ := tree.(map[string]any)
	items, _ := tree.([]any)
	switch v.Kind() {
	case reflect.Pointer:
		return prune(v.Elem(), tree)
	case reflect.Interface:
		// The names of its fields may be all that tells one variant from another, as in a protobuf oneof.
		if inner := reflect.Indirect(v.Elem()); v.NumMethod() > 0 || !inner.IsValid() || inner.IsZero() {
			return inner.Kind() == reflect.Struct
		}
		return prune(v.Elem(), tree)
	case reflect.Slice, reflect.Array:
		for i, item := range items {
			isTyped = prune(v.Index(i), item) || isTyped
		}
	case reflect.Map:
		for key, value := range v.Seq2() {
			isTyped = prune(value, members[memberName(key)]) || isTyped
		}
	case reflect.Struct:
		for _, f := range fieldsOf(v.Type()) {
			switch value, err := v.FieldByIndexErr(f.Index); {
			case err != nil || f.hidden || !f.IsExported() || showsEmbeddedPointer(v, f.Index):
			case value.IsZero() && !isConstant(f.Type):
				delete(members, f.name)
			default:
				prune(value, members[f.name])
			}
		}
		return true
	}
	return isTyped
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
