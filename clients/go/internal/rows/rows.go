// Package rows tells whether two rows of an application's list are the same, and whether a row has changed.
//
// It calls none of the application's methods, and leaves out what is evidently shared between goroutines: a struct that has a
// lock, an atomic value, and a map in an unexported field.
package rows

import (
	"hash/maphash"
	"math"
	"reflect"
	"time"
)

// maxValues bounds the values that are read through references. An ORM's entity may reach its whole database.
const maxValues = 1024

var seed = maphash.MakeSeed()

// A Reach says how much of a row is read.
type Reach bool

const (
	// Deep follows pointers, slices and maps. Use it only while no other row is being applied, which may write to what they share.
	Deep Reach = true
	// Own reads the row, or its elements or target if it is a slice, a map or a pointer. It follows no reference in those.
	Own Reach = false
)

// A Digest is a hash of a row's values. It is valid in this process only.
type Digest struct {
	Sum uint64
	// IsPartial means that some values were left out, so that rows with the same sum may differ.
	IsPartial bool
	// CanChange means that the row has references, so that a copy of it is not safe from its source.
	CanChange bool
}

// Of returns the digest of a row.
func Of(row any, reach Reach) Digest {
	w := walk{reach: reach}
	sum := w.sum(reflect.ValueOf(row), maxValues, true)
	return Digest{mix(sum, 0), w.isPartial, w.hasReferences}
}

type walk struct {
	reach                    Reach
	isPartial, hasReferences bool
}

func mix(one, other uint64) uint64 { return maphash.Comparable(seed, [2]uint64{one, other}) }

// sum shares the room among a value's parts, so that the order of a map's entries does not matter.
func (w *walk) sum(v reflect.Value, room int, isRow bool) (sum uint64) {
	switch kind := v.Kind(); {
	case kind == reflect.String:
		return maphash.String(seed, v.String())
	case kind == reflect.Bool && v.Bool():
		return 1
	case v.CanInt():
		return uint64(v.Int())
	case v.CanUint():
		return v.Uint()
	case v.CanFloat():
		return math.Float64bits(v.Float())
	case v.CanComplex():
		return mix(math.Float64bits(real(v.Complex())), math.Float64bits(imag(v.Complex())))
	case kind == reflect.Interface && !v.IsNil():
		return mix(maphash.Comparable(seed, v.Elem().Type()), w.sum(v.Elem(), room, false))
	case kind == reflect.Array:
		return w.elements(v, v.Len(), room)
	case kind == reflect.Chan:
		return uint64(v.Pointer())
	case kind == reflect.Func && !v.IsNil(), kind == reflect.Struct && isShared(v):
		w.isPartial = true
	case kind == reflect.Struct:
		for i := range v.NumField() {
			sum = mix(sum, w.sum(v.Field(i), room/v.NumField(), false))
		}
	case kind == reflect.Pointer && v.Type() == reflect.TypeFor[*time.Location](): // It loads itself on first use.
	case (kind == reflect.Pointer || kind == reflect.Slice || kind == reflect.Map) && !v.IsNil():
		if w.hasReferences = true; kind == reflect.Slice {
			sum = uint64(v.Len())
		}
		if room > 0 && (isRow || w.reach == Deep) && (kind != reflect.Slice || v.Len() > 0) {
			return mix(sum, w.target(v, room-1))
		}
		w.isPartial = w.isPartial || kind != reflect.Slice || v.Len() > 0
		return mix(sum, 0)
	}
	return sum
}

func (w *walk) target(v reflect.Value, room int) (sum uint64) {
	switch {
	case v.Kind() == reflect.Pointer:
		return w.sum(v.Elem(), room, false)
	case v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Uint8:
		return maphash.Bytes(seed, v.Bytes())
	case v.Kind() == reflect.Slice:
		w.isPartial = w.isPartial || v.Len() > room
		return w.elements(v, min(v.Len(), room), room)
	case !v.CanInterface(), v.Len() > room: // Reading a private map that another goroutine writes to would end the process.
		w.isPartial = true
		return 0
	}
	for key, value := range v.Seq2() {
		sum += mix(w.sum(key, 0, false), w.sum(value, room/v.Len(), false))
	}
	return sum
}

func (w *walk) elements(v reflect.Value, count, room int) (sum uint64) {
	for i := range count {
		sum = mix(sum, w.sum(v.Index(i), room/count, false))
	}
	return sum
}

// isShared reports whether a struct is a lock or an atomic value, or has a lock.
func isShared(v reflect.Value) bool {
	for i := range v.NumField() {
		field := v.Field(i).Type()
		if field.Kind() == reflect.Array {
			field = field.Elem()
		}
		if field.PkgPath() == "sync" {
			return true
		}
	}
	return v.Type().PkgPath() == "sync" || v.Type().PkgPath() == "sync/atomic"
}

// AreOne reports whether two rows are the same pointer, map or slice. It reads nothing through them.
func AreOne(one, other any) bool {
	a, b := reflect.ValueOf(one), reflect.ValueOf(other)
	switch kind := a.Kind(); {
	case kind != b.Kind(), kind != reflect.Pointer && kind != reflect.Map && kind != reflect.Slice:
		return false
	default:
		return a.UnsafePointer() == b.UnsafePointer() && (kind != reflect.Slice || a.Len() == b.Len())
	}
}

// IsLazy reports whether a row or one of its fields is an iterator, which may work only once and only until the next row is read.
func IsLazy(row any) bool {
	v := reflect.Indirect(reflect.ValueOf(row))
	if v.Kind() != reflect.Struct {
		return isIterator(v)
	}
	for i := range v.NumField() {
		if isIterator(v.Field(i)) {
			return true
		}
	}
	return false
}

func isIterator(v reflect.Value) bool {
	return v.Kind() == reflect.Func && (v.Type().CanSeq() || v.Type().CanSeq2()) && !v.IsNil()
}
