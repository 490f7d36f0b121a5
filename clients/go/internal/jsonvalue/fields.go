package jsonvalue

import (
	"cmp"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
)

// A field is a struct's field, or one that it inherits from an embedded struct.
type field struct {
	reflect.StructField
	name string // in JSON
	// A hidden field loses its name to another, by the rules of encoding/json.
	tagged, hidden bool
}

var fieldCache sync.Map // from reflect.Type to []field

// fieldsOf lists the fields that make up a struct's value, including those that JSON leaves out by accident.
func fieldsOf(t reflect.Type) []field {
	if cached, ok := fieldCache.Load(t); ok {
		return cached.([]field)
	}
	fields := flatten(nil, []reflect.Type{t})
	for i, f := range fields {
		for j, rival := range fields {
			wins := len(rival.Index) < len(f.Index) || len(rival.Index) == len(f.Index) && (rival.tagged || !f.tagged)
			fields[i].hidden = fields[i].hidden || i != j && rival.name == f.name && rival.IsExported() && wins
		}
	}
	fieldCache.Store(t, fields)
	return fields
}

var identifier = regexp.MustCompile(`^[\pL_][\pL\pN_]*`)

// parseTag returns the name in a field's tag, and whether the tag asks to embed the field.
func parseTag(f reflect.StructField) (name string, embeds bool) {
	parts := strings.Split(f.Tag.Get("json"), ",")
	if name = parts[0]; usesV2 && strings.ContainsAny(name, "\\'\"`") {
		name = cmp.Or(identifier.FindString(name), name) // encoding/json keeps only the first word.
	}
	return name, usesV2 && f.IsExported() && slices.Contains(parts[1:], "embed")
}

func flatten(index []int, owners []reflect.Type) (fields []field) {
	owner := owners[len(owners)-1]
	for i := range owner.NumField() {
		f := owner.Field(i)
		f.Index = append(slices.Clip(index), i)
		tag, embeds := parseTag(f)
		inner := f.Type
		if inner.Kind() == reflect.Pointer {
			inner = inner.Elem()
		}
		switch inherits := (f.Anonymous || embeds) && tag == "" && inner.Kind() == reflect.Struct; {
		case isIgnored(owner, f):
		case inherits && !slices.Contains(owners, inner):
			fields = append(fields, flatten(f.Index, append(slices.Clip(owners), inner))...)
		default:
			fields = append(fields, field{StructField: f, name: cmp.Or(tag, f.Name), tagged: tag != "", hidden: inherits})
		}
	}
	return fields
}
