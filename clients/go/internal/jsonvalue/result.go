package jsonvalue

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
)

// typesHeader is the outcome's header for the types of the values that a result holds in an "any".
const typesHeader = "semel-go-types"

// CheckStored verifies that a result's JSON decodes to an equal value, and adds the header that this needs, if any. For a
// step it also checks [Erased], because a later step may save the result.
func CheckStored[T any](value *T, text []byte, headers map[string]string, isDurable bool) error {
	types, err := typesOf(reflect.ValueOf(value))
	if err = cmp.Or(err, CheckWhole(value)); err != nil {
		return err
	}
	if types != "" {
		headers[typesHeader] = types
	}
	replay := new(T)
	if err := Decode(text, headers, replay); err != nil {
		return err
	}
	if isDurable {
		err = Erased(value, replay)
	}
	return cmp.Or(err, difference(reflect.ValueOf(value), reflect.ValueOf(replay)))
}

// Erased finds an exported field that is set in a value and empty in its decoded copy. The type alone does not show that
// if it has its own MarshalJSON.
func Erased(value, decoded any) error {
	return erased(reflect.ValueOf(value), reflect.ValueOf(decoded), map[reflect.Value]bool{})
}

func erased(a, b reflect.Value, seen map[reflect.Value]bool) (err error) {
	if !a.IsValid() || !b.IsValid() || a.Type() != b.Type() || seen[a] {
		return nil
	}
	switch a.Kind() {
	case reflect.Pointer, reflect.Interface:
		seen[a] = true
		return erased(a.Elem(), b.Elem(), seen)
	case reflect.Slice, reflect.Array:
		for i := 0; i < min(a.Len(), b.Len()) && err == nil && a.Type().Elem().Kind() != reflect.Uint8; i++ {
			err = erased(a.Index(i), b.Index(i), seen)
		}
	case reflect.Map:
		for key, value := range a.Seq2() {
			err = cmp.Or(err, erased(value, b.MapIndex(key), seen))
		}
	case reflect.Struct:
		for i := 0; i < a.NumField() && err == nil; i++ {
			if f := a.Type().Field(i); f.IsExported() || f.Anonymous {
				if err = erased(a.Field(i), b.Field(i), seen); err == nil && b.Field(i).IsZero() && difference(a.Field(i), b.Field(i)) != nil {
					err = fmt.Errorf("JSON leaves out the field %s of %v", f.Name, a.Type())
				}
			}
		}
	}
	return err
}

// Decode reads a result into a pointer. A panic in an UnmarshalJSON method becomes an error.
func Decode(text []byte, headers map[string]string, into any) (err error) {
	types := headers[typesHeader]
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("decoding %T panicked: %v", into, cause)
		}
	}()
	if types == "" {
		err = json.Unmarshal(text, into)
	} else {
		err = cmp.Or(decodeNumbers(text, into), restoreTypes(reflect.ValueOf(into), types))
	}
	return cmp.Or(err, RestoreZones(into, headers[zonesHeader]))
}

// CheckStepResult is like [CheckResult]. It also refuses an exported field that JSON ignores, because a handler goes on
// with what was stored, and would find that field empty.
func CheckStepResult(t reflect.Type) error {
	return cmp.Or(CheckResult(t), ignoredField(t, map[reflect.Type]bool{}))
}

func ignoredField(t reflect.Type, seen map[reflect.Type]bool) (err error) {
	if seen[t] || marshals(reflect.PointerTo(t)) {
		return nil
	}
	seen[t] = true
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		return ignoredField(t.Elem(), seen)
	case reflect.Struct:
		for i := 0; i < t.NumField() && err == nil; i++ {
			switch f := t.Field(i); {
			case f.IsExported() && f.Tag.Get("json") == "-":
				err = fmt.Errorf("JSON leaves out the field %s of %v", f.Name, t)
			case f.IsExported() || f.Anonymous:
				err = ignoredField(f.Type, seen)
			}
		}
	}
	return err
}

// Lenient turns the body that a person gave a step into JSON: none is null, and plain text is a string.
func Lenient(body []byte) []byte {
	switch {
	case len(bytes.TrimSpace(body)) == 0:
		return []byte("null")
	case json.Valid(body):
		return body
	}
	text, _ := json.Marshal(string(body))
	return text
}

func decodeNumbers(text []byte, into any) error {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	return decoder.Decode(into)
}

// isOpaque reports whether only a type's own encoding says what its value is, as for time.Time and big.Int.
func isOpaque(t reflect.Type) bool {
	switch {
	case !marshals(reflect.PointerTo(t)):
		return false
	case t.Kind() == reflect.Struct:
		return slices.ContainsFunc(fieldsOf(t), func(f field) bool { return !f.IsExported() })
	default:
		return t.Kind() == reflect.Slice && t.Elem().Kind() == reflect.Uint8
	}
}

// difference is like reflect.DeepEqual, but skips ignored fields, and takes an empty slice or map for a nil one.
func difference(a, b reflect.Value) (err error) {
	if !a.IsValid() || !b.IsValid() || a.Type() != b.Type() {
		return unless(!a.IsValid() && !b.IsValid(), a)
	}
	switch kind := a.Kind(); {
	case isOpaque(a.Type()):
		return unless(sameJSON(a, b), a)
	case kind == reflect.Interface && !a.IsNil() && !b.IsNil() && b.Elem().Type() == rawMessage && !isNameable(a.Elem().Type()):
	case kind == reflect.Pointer, kind == reflect.Interface:
		return difference(a.Elem(), b.Elem())
	case kind == reflect.Struct:
		for _, f := range fieldsOf(a.Type()) {
			x, _ := a.FieldByIndexErr(f.Index)
			y, _ := b.FieldByIndexErr(f.Index)
			if err := difference(x, y); err != nil {
				return fmt.Errorf("field %s: %w", f.Name, err)
			}
		}
	case kind == reflect.Slice && a.Type().Elem().Kind() == reflect.Uint8:
		return unless(bytes.Equal(a.Bytes(), b.Bytes()), a)
	case kind == reflect.Slice, kind == reflect.Array:
		err = unless(a.Len() == b.Len(), a)
		for i := 0; i < a.Len() && err == nil; i++ {
			err = difference(a.Index(i), b.Index(i))
		}
	case kind == reflect.Map:
		err = unless(a.Len() == b.Len(), a)
		for entry := a.MapRange(); err == nil && entry.Next(); {
			err = difference(entry.Value(), b.MapIndex(entry.Key()))
		}
	default:
		return unless(a.IsZero() && b.IsZero() || a.Comparable() && a.Equal(b), a)
	}
	return err
}

func unless(equal bool, v reflect.Value) error {
	if equal {
		return nil
	}
	return fmt.Errorf("a value of kind %v changes on its way through JSON", v.Kind())
}
