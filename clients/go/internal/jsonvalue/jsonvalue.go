// Package jsonvalue encodes the values of run-once calls, and rejects types that encoding/json cannot carry.
package jsonvalue

import (
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"sync"
)

// Marshal is [json.Marshal], except that a panic in a MarshalJSON method becomes an error.
func Marshal(value any) (text []byte, err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("encoding %T panicked: %v", value, cause)
		}
	}()
	return json.Marshal(value)
}

// CheckRequest reports why requests of type t cannot be told apart by their JSON.
func CheckRequest(t reflect.Type) error { return requests.check(t) }

// CheckResult reports why a result of type t cannot be stored as JSON and read back.
func CheckResult(t reflect.Type) error { return results.check(t) }

var (
	requests = checker{}
	results  = checker{decodes: true}

	jsonMarshaler   = reflect.TypeFor[json.Marshaler]()
	textMarshaler   = reflect.TypeFor[encoding.TextMarshaler]()
	textAppender    = reflect.TypeFor[encoding.TextAppender]()
	jsonUnmarshaler = reflect.TypeFor[json.Unmarshaler]()

	// usesV2 is false with GOEXPERIMENT=nojsonv2. Such a build lacks encoding/json/v2, so its methods are found by name.
	usesV2 = rawMessage.PkgPath() != "encoding/json"
)

var marshalsCache sync.Map // from reflect.Type to bool

// marshals reports whether encoding/json lets a type encode itself. It is asked for every value of a request.
func marshals(t reflect.Type) bool {
	if cached, ok := marshalsCache.Load(t); ok {
		return cached.(bool)
	}
	_, streams := t.MethodByName("MarshalJSONTo")
	does := t.Implements(jsonMarshaler) || t.Implements(textMarshaler) || usesV2 && (streams || t.Implements(textAppender))
	marshalsCache.Store(t, does)
	return does
}

// hasOwnJSON reports whether a type decodes its own JSON.
func hasOwnJSON(t reflect.Type) bool {
	_, streams := reflect.PointerTo(t).MethodByName("UnmarshalJSONFrom")
	return reflect.PointerTo(t).Implements(jsonUnmarshaler) || usesV2 && streams
}

type checker struct {
	decodes bool
	passed  sync.Map // of reflect.Type
}

func (c *checker) check(t reflect.Type) error {
	if _, ok := c.passed.Load(t); ok || t == nil {
		return nil
	}
	err := c.walk(t, map[reflect.Type]bool{})
	if err == nil {
		c.passed.Store(t, true)
	}
	return err
}

func (c *checker) walk(t reflect.Type, seen map[reflect.Type]bool) error {
	if seen[t] || marshals(reflect.PointerTo(t)) || hasOwnJSON(t) {
		return nil
	}
	seen[t] = true
	switch t.Kind() {
	case reflect.Chan, reflect.Func, reflect.Complex64, reflect.Complex128, reflect.UnsafePointer:
		return fmt.Errorf("%v is not JSON-serializable", t)
	case reflect.Interface:
		if c.decodes && t.NumMethod() > 0 {
			return fmt.Errorf("the interface %v cannot be decoded from JSON; use a concrete type", t)
		}
	case reflect.Map:
		// encoding/json fails only on an entry, and may give two keys the same name.
		if key := reflect.Zero(t.Key()); key.Kind() != reflect.String && !key.CanInt() && !key.CanUint() && !t.Key().Implements(textMarshaler) {
			return fmt.Errorf("the keys of %v are not JSON-serializable; use strings or integers", t)
		}
		return c.walk(t.Elem(), seen)
	case reflect.Pointer, reflect.Slice, reflect.Array:
		return c.walk(t.Elem(), seen)
	case reflect.Struct:
		return c.walkFields(t, seen)
	}
	return nil
}

func (c *checker) walkFields(t reflect.Type, seen map[reflect.Type]bool) error {
	fields := reflect.VisibleFields(t)
	if len(fields) > 0 && !slices.ContainsFunc(fields, reflect.StructField.IsExported) {
		return fmt.Errorf("%v has no exported fields, so all its values encode as {}; export them", t)
	}
	for _, field := range fields {
		if field.IsExported() && !field.Anonymous && !omitted(t, field.Index) {
			if err := c.walk(field.Type, seen); err != nil {
				return fmt.Errorf("field %s: %w", field.Name, err)
			}
		}
	}
	return nil
}

// omitted reports whether a field, or a struct that it is promoted from, is tagged `json:"-"`.
func omitted(t reflect.Type, index []int) bool {
	return len(index) > 0 && (t.FieldByIndex(index).Tag.Get("json") == "-" || omitted(t, index[:len(index)-1]))
}
