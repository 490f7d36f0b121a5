package jsonvalue

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"unicode/utf8"
)

// ErrNotUTF8 is the one loss that comes from the data and not from its type.
var ErrNotUTF8 = errors.New("a string is not UTF-8; use []byte")

// CheckWhole reports what encoding/json silently leaves out of a value that it has encoded without an error.
func CheckWhole(value any) error { return loss(reflect.ValueOf(value)) }

func loss(v reflect.Value) error {
	if !v.IsValid() || v.IsZero() {
		return nil
	}
	if v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface {
		return loss(v.Elem())
	}
	if marshals(v.Type()) || v.CanAddr() && marshals(v.Addr().Type()) {
		return marshalerLoss(v)
	}
	switch v.Kind() {
	case reflect.String:
		if !utf8.ValidString(v.String()) {
			return ErrNotUTF8
		}
	case reflect.Slice, reflect.Array:
		for i := 0; i < v.Len() && v.Type().Elem().Kind() != reflect.Uint8; i++ {
			if err := loss(v.Index(i)); err != nil {
				return err
			}
		}
	case reflect.Map:
		for key, value := range v.Seq2() {
			if err := cmp.Or(loss(key), loss(value)); err != nil {
				return err
			}
		}
	case reflect.Struct:
		return structLoss(v)
	}
	return nil
}

// sameJSON also uses methods with a pointer receiver.
func sameJSON(a, b reflect.Value) bool {
	encode := func(v reflect.Value) []byte {
		copied := reflect.New(v.Type())
		copied.Elem().Set(v)
		text, _ := Marshal(copied.Interface())
		return text
	}
	return !a.CanInterface() || !b.CanInterface() || bytes.Equal(encode(a), encode(b))
}

// marshalerLoss trusts a type's own encoding, unless it masks a string or is inherited from one field among several.
func marshalerLoss(v reflect.Value) error {
	t := v.Type()
	if v.Kind() == reflect.String && v.CanInterface() && sameJSON(v, reflect.ValueOf(v.String()+"x").Convert(t)) {
		return fmt.Errorf("%v encodes different values alike; convert it to a string", t)
	}
	if v.Kind() != reflect.Struct || !v.CanInterface() {
		return nil
	}
	for i := range t.NumField() {
		if embedded := t.Field(i); !embedded.Anonymous || !marshals(embedded.Type) && !marshals(reflect.PointerTo(embedded.Type)) {
			continue
		}
		for j := range t.NumField() {
			if other := t.Field(j); j != i && other.IsExported() && !isIgnored(t, other) && !v.Field(j).IsZero() {
				without := reflect.New(t).Elem()
				without.Set(v)
				if without.Field(j).SetZero(); sameJSON(v, without) {
					return fmt.Errorf("%v is encoded as its embedded %s, without %s; name that field", t, t.Field(i).Name, other.Name)
				}
			}
		}
	}
	return nil
}

func structLoss(v reflect.Value) error {
	for _, f := range fieldsOf(v.Type()) {
		switch value, err := v.FieldByIndexErr(f.Index); {
		case err != nil || value.IsZero():
		case !f.IsExported() && marshals(reflect.PointerTo(v.Type())):
			return fmt.Errorf("%v is encoded only through a pointer; use *%[1]v", v.Type())
		case !f.IsExported() && !f.Anonymous, !f.IsExported() && !f.tagged:
			return fmt.Errorf("JSON leaves out the field %s of %v; export it, or tag it `json:\"-\"`", f.Name, v.Type())
		case f.hidden:
			return fmt.Errorf("%v has several fields that JSON calls %q; rename one", v.Type(), f.name)
		default:
			if err := loss(value); err != nil {
				return fmt.Errorf("field %s: %w", f.Name, err)
			}
		}
	}
	return nil
}

// isIgnored reports whether a field is no part of the value: by its tag, as a lock, or as protobuf's bookkeeping.
func isIgnored(owner reflect.Type, f reflect.StructField) bool {
	if _, isMessage := reflect.PointerTo(owner).MethodByName("ProtoReflect"); isMessage && (f.Name == "state" || f.Name == "sizeCache") {
		return true
	}
	name := strings.TrimPrefix(f.Type.String(), "*")
	return f.Tag.Get("json") == "-" || name == "sync.Mutex" || name == "sync.RWMutex" || name == "sync.Once"
}
