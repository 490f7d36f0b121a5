package jsonvalue

// What durable functions store beside a value's JSON. See FORMAT.md.

import (
	"fmt"
	"maps"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	zonesHeader   = "semel-go-zones"
	omittedHeader = "semel-go-omitted"
	maxNoteBytes  = 3 << 10
)

var (
	timeType  = reflect.TypeFor[time.Time]()
	locations sync.Map // of *time.Location, by name; only zones that exist get an entry
)

// Describe adds to a result's headers its time zones, and the members that its type has and its JSON leaves out.
func Describe(pointer any, text []byte, headers map[string]string) {
	if zones := Zones(pointer); zones != "" {
		headers[zonesHeader] = zones
	}
	absent, _ := compare(pointer, text)
	if omitted := (url.Values{"": absent}).Encode(); omitted != "" && len(omitted) <= maxNoteBytes {
		headers[omittedHeader] = omitted
	}
}

// CheckMembers fails if a result's type has both lost a stored member and gained one, which looks like a rename.
func CheckMembers(pointer any, text []byte, headers map[string]string) error {
	omitted, _ := url.ParseQuery(headers[omittedHeader])
	gained, lost := compare(pointer, text)
	if gained = slices.DeleteFunc(gained, func(name string) bool { return slices.Contains(omitted[""], name) }); len(gained) == 0 || len(lost) == 0 {
		return nil
	}
	return fmt.Errorf("has lost `%s` and gained `%s`, which looks like a rename; keep the stored name in the field's json tag", lost[0], gained[0])
}

// compare returns the paths of the members that are declared and not stored, and the reverse.
func compare(pointer any, text []byte) (absent, unknown []string) {
	var tree any
	if !slices.Contains(text, '{') || decodeNumbers(text, &tree) != nil {
		return nil, nil
	}
	c := comparison{map[string]bool{}, map[string]bool{}}
	c.add(reflect.TypeOf(pointer), tree, "")
	return slices.Sorted(maps.Keys(c.absent)), slices.Sorted(maps.Keys(c.unknown))
}

type comparison struct{ absent, unknown map[string]bool }

func (c comparison) add(t reflect.Type, tree any, path string) {
	members, _ := tree.(map[string]any)
	items, _ := tree.([]any)
	switch {
	case members == nil && items == nil, hasOwnJSON(t):
	case t.Kind() == reflect.Pointer:
		c.add(t.Elem(), tree, path)
	case t.Kind() == reflect.Slice, t.Kind() == reflect.Array, t.Kind() == reflect.Map:
		for _, item := range slices.AppendSeq(items, maps.Values(members)) {
			c.add(t.Elem(), item, path)
		}
	case t.Kind() == reflect.Struct:
		declared := slices.DeleteFunc(slices.Clone(fieldsOf(t)), func(f field) bool { return f.hidden || !f.IsExported() && !f.tagged })
		isStored := make([]bool, len(declared))
		for name, member := range members {
			i := slices.IndexFunc(declared, func(f field) bool { return f.name == name })
			if i < 0 { // encoding/json prefers the exact name, and then ignores case.
				i = slices.IndexFunc(declared, func(f field) bool { return strings.EqualFold(f.name, name) })
			}
			if i < 0 {
				c.unknown[path+name] = true
			} else {
				isStored[i] = true
				c.add(declared[i].Type, member, path+declared[i].name+".")
			}
		}
		for i, f := range declared {
			if !isStored[i] {
				c.absent[path+f.name] = true
			}
		}
	}
}

// TakesNote reports whether a type is a struct that ignores a further member of its JSON.
func TakesNote(t reflect.Type) bool {
	if t.Kind() == reflect.Pointer {
		return TakesNote(t.Elem())
	}
	return t.Kind() == reflect.Struct && !hasOwnJSON(t) && !marshals(reflect.PointerTo(t))
}

// Zones names the time zones in a value, of which JSON has only offsets. The form is that of typesHeader. It is empty if
// there are none, or too many.
func Zones(pointer any) string {
	zones, exceptions, isNeeded := url.Values{}, url.Values{}, false
	err := walker{visitTime: func(t *time.Time, at path) error {
		name := zoneOf(*t)
		if isNeeded = isNeeded || name != ""; !zones.Has(at.general) {
			zones.Set(at.general, name)
		} else if zones.Get(at.general) != name {
			exceptions.Set(at.exact, name)
		}
		return nil
	}}.walk(reflect.ValueOf(pointer), path{})
	maps.Copy(zones, exceptions)
	if text := zones.Encode(); isNeeded && err == nil && len(text) <= maxNoteBytes {
		return text
	}
	return ""
}

// zoneOf returns "" unless the time's location is one that its name loads. A fixed zone can have any name.
func zoneOf(t time.Time) string {
	if name := t.Location().String(); name != "" && name != "UTC" && name != "Local" {
		if loaded, err := location(name); err == nil {
			_, ownEnd := t.ZoneBounds()
			if _, end := t.In(loaded).ZoneBounds(); !end.IsZero() && end.Equal(ownEnd) {
				return name
			}
		}
	}
	return ""
}

func location(name string) (*time.Location, error) {
	if known, ok := locations.Load(name); ok {
		return known.(*time.Location), nil
	}
	loaded, err := time.LoadLocation(name)
	if err == nil {
		locations.Store(name, loaded)
	}
	return loaded, err
}

// RestoreZones takes the result of [Zones].
func RestoreZones(pointer any, note string) error {
	zones, err := url.ParseQuery(note)
	if err != nil || note == "" {
		return err
	}
	return walker{writes: true, visitTime: func(t *time.Time, at path) error {
		name := zones.Get(at.general)
		if zones.Has(at.exact) {
			name = zones.Get(at.exact)
		}
		if name == "" {
			return nil
		}
		loaded, err := location(name)
		if err != nil {
			return fmt.Errorf("%w; import time/tzdata", err)
		}
		*t = t.In(loaded)
		return nil
	}}.walk(reflect.ValueOf(pointer), path{})
}
