package jsonvalue

// JSON decodes an int in an "any" as a float64, and a []string as a []any. typesHeader prevents that. It is a URL-encoded
// form from paths to Go types, such as /rows/*/id=int. An exact path, such as /rows/#3/id, overrides one with "*".
// A type that has no name in this form comes back as a json.RawMessage.

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	maxTypesBytes = 8 << 10
	// maxDepth stops at a cycle that a MarshalJSON method hides from the encoder.
	maxDepth = 1000
)

var (
	// nativeTypes are those that JSON decodes to by itself.
	nativeTypes = []string{"interface {}", "bool", "string", "float64", "[]interface {}", "map[string]interface {}"}
	basicTypes  = []any{
		new(any), new(bool), new(string), new(float32), new(float64), new(int), new(int8), new(int16), new(int32), new(int64),
		new(uint), new(uint8), new(uint16), new(uint32), new(uint64),
		new(time.Time), new(time.Duration), new(json.Number), new(json.RawMessage),
	}
	rawMessage = reflect.TypeFor[json.RawMessage]()
	composites = map[string]func(reflect.Type) reflect.Type{
		"*": reflect.PointerTo, "[]": reflect.SliceOf,
		"map[string]": func(t reflect.Type) reflect.Type { return reflect.MapOf(reflect.TypeFor[string](), t) },
	}
)

// nameOf returns a type's stored name. Reflection knows json.RawMessage only as the type of which it is an alias.
func nameOf(t reflect.Type) string {
	return strings.Replace(t.String(), "jsontext.Value", "json.RawMessage", 1)
}

// parseType returns nil for a type that another process could not find by its name.
func parseType(name string) reflect.Type {
	for _, pointer := range basicTypes {
		if t := reflect.TypeOf(pointer).Elem(); nameOf(t) == name {
			return t
		}
	}
	for prefix, compose := range composites {
		if rest, ok := strings.CutPrefix(name, prefix); ok {
			if element := parseType(rest); element != nil {
				return compose(element)
			}
		}
	}
	return nil
}

func isNameable(t reflect.Type) bool { return parseType(nameOf(t)) == t }

type path struct {
	exact, general string
	depth          int
}

func (p path) add(exact, general string) path {
	return path{p.exact + "/" + exact, p.general + "/" + general, p.depth + 1}
}

// A walker visits every "any" in a value, or every time. It changes the value only if it writes.
type walker struct {
	visit     func(slot reflect.Value, at path) error
	visitTime func(t *time.Time, at path) error
	writes    bool
}

func (w walker) walk(v reflect.Value, at path) (err error) {
	if at.depth > maxDepth {
		return fmt.Errorf("the value is nested more than %d levels deep", maxDepth)
	}
	if !v.IsValid() || !v.CanInterface() {
		return nil
	}
	if isTime := v.Type() == timeType || v.Kind() == reflect.Interface && !v.IsNil() && v.Elem().Type() == timeType; isTime && w.visitTime != nil {
		t := v.Interface().(time.Time)
		if err = w.visitTime(&t, at); w.writes && v.CanSet() {
			v.Set(reflect.ValueOf(t))
		}
		return err
	}
	if isOpaque(v.Type()) {
		return nil
	}
	switch v.Kind() {
	case reflect.Interface, reflect.Pointer:
		if v.Kind() == reflect.Interface && v.NumMethod() == 0 && w.visit != nil {
			if err := w.visit(v, at); err != nil || !v.IsNil() && !isNameable(v.Elem().Type()) {
				return err
			}
		}
		return w.walk(v.Elem(), at)
	case reflect.Struct:
		for _, f := range fieldsOf(v.Type()) {
			if value, _ := v.FieldByIndexErr(f.Index); err == nil {
				err = w.walk(value, at.add(f.name, f.name))
			}
		}
	case reflect.Slice, reflect.Array:
		for i := 0; i < v.Len() && err == nil && v.Type().Elem().Kind() != reflect.Uint8; i++ {
			err = w.walk(v.Index(i), at.add("#"+strconv.Itoa(i), "*"))
		}
	case reflect.Map:
		for entry := v.MapRange(); err == nil && entry.Next(); {
			name, value := url.QueryEscape(fmt.Sprint(entry.Key())), reflect.New(v.Type().Elem()).Elem()
			value.SetIterValue(entry)
			if err = w.walk(value, at.add(name, name)); w.writes {
				v.SetMapIndex(entry.Key(), value)
			}
		}
	}
	return err
}

func typesOf(v reflect.Value) (string, error) {
	types, exceptions := url.Values{}, url.Values{}
	err := walker{visit: func(slot reflect.Value, at path) error {
		t := slot.Type()
		if !slot.IsNil() {
			t = slot.Elem().Type()
		}
		if !isNameable(t) {
			t = rawMessage
		}
		switch name := nameOf(t); {
		case !types.Has(at.general):
			types.Set(at.general, name)
		case types.Get(at.general) != name:
			exceptions.Set(at.exact, name)
		}
		return nil
	}}.walk(v, path{})
	maps.DeleteFunc(types, func(_ string, name []string) bool { return slices.Contains(nativeTypes, name[0]) })
	if len(types) == 0 {
		maps.DeleteFunc(exceptions, func(_ string, name []string) bool { return slices.Contains(nativeTypes, name[0]) })
	}
	maps.Copy(types, exceptions)
	header := types.Encode()
	if len(header) > maxTypesBytes {
		return "", fmt.Errorf("%d values in an \"any\" are too many; declare their types", len(types))
	}
	return header, err
}

// restoreTypes converts the values that decodeNumbers has put into each "any".
func restoreTypes(v reflect.Value, header string) error {
	types, err := url.ParseQuery(header)
	if err != nil {
		return err
	}
	return walker{writes: true, visit: func(slot reflect.Value, at path) error {
		name := cmp.Or(types.Get(at.exact), types.Get(at.general))
		if _, isNumber := slot.Interface().(json.Number); name == "" && !isNumber {
			return nil
		}
		t := parseType(cmp.Or(name, "float64"))
		if t == nil {
			return fmt.Errorf("the stored type %q is unknown", name)
		}
		text, err := json.Marshal(slot.Interface())
		converted := reflect.New(t)
		err = cmp.Or(err, decodeNumbers(text, converted.Interface()))
		slot.Set(converted.Elem())
		return err
	}}.walk(v, path{})
}
