package jsonvalue

import (
	"encoding/json"
	"fmt"
	"math/big"
	"math/rand"
	"net/netip"
	"reflect"
	"testing"
	"time"

	"github.com/semel-db/semel/clients/go/fingerprint"
)

// asReleased is WithoutZeroFields of releases 0.4.0 to 0.6.0, whose digests are stored.
func asReleased(request any, text []byte) []byte {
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

type (
	lineItem struct {
		SKU   string `json:"sku"`
		Count int    `json:"count,omitempty"`
	}
	Discount struct {
		Code string
		Rate float64
	}
	shouted   string
	refundTag struct{}
	byPointer struct{ Text string }
	basket    struct {
		lineItem
		*Discount
		Shadow  int `json:"count"`
		Escaped any `json:"<a>"`
		Quoted  int `json:"é,string"`
		Skipped int `json:"-"`
		Absent  any `json:",omitzero"`
		Tag     refundTag
		Method  fmt.Stringer
		Next    *basket
		Own     byPointer
		Items   []lineItem
		Pair    [2]*lineItem
		Rest    map[string]any `json:",embed"`
	}
)

func (s shouted) MarshalText() ([]byte, error)  { return []byte(s + "!"), nil }
func (refundTag) MarshalText() ([]byte, error)  { return []byte("refund"), nil }
func (*byPointer) MarshalJSON() ([]byte, error) { return []byte(` { "Text" : [ "" , 0 ] } `), nil }
func (d byPointer) String() string              { return d.Text }

func randomValue(r *rand.Rand, depth int) any {
	text := func() string { return pick(r, "", "", "a", `"`, `\`, `\"},[`, "<é\u2028\n") }
	item := func() lineItem { return lineItem{text(), r.Intn(2)} }
	if depth == 0 {
		return pick[any](r, nil, 0, 1.5, uint64(1<<63), false, text(), item(), new(item()), (*lineItem)(nil), struct{}{}, []byte("7"), [2]byte{},
			[]lineItem(nil), []lineItem{}, map[string]lineItem(nil), time.Time{}, big.NewInt(7), json.RawMessage(`{"a": [0, "]"]}`), byPointer{}, &byPointer{})
	}
	inner := func() any { return randomValue(r, r.Intn(depth)) }
	switch r.Intn(8) {
	case 0:
		return []any{inner(), inner()}
	case 1:
		return map[string]any{text(): inner(), text(): inner()}
	case 2:
		return pick[any](r, map[int]any{-1: inner()}, map[shouted]any{"a": inner(), "a!": inner()}, map[netip.Addr]lineItem{netip.IPv6Loopback(): item()})
	}
	b := basket{
		lineItem: item(), Discount: pick(r, nil, &Discount{}, &Discount{Code: text()}), Shadow: r.Intn(2), Escaped: inner(), Quoted: r.Intn(2),
		Skipped: r.Intn(2), Absent: inner(), Method: pick[fmt.Stringer](r, nil, byPointer{text()}, time.Second), Own: byPointer{text()},
		Items: pick(r, nil, []lineItem{}, []lineItem{item(), item()}), Pair: [2]*lineItem{pick(r, nil, new(item()))},
		Rest: pick(r, nil, map[string]any{"more": inner()}),
	}
	if next, ok := inner().(basket); ok {
		b.Next = &next
	}
	return pick[any](r, b, &b, []basket{b, {}})
}

func TestDigestWithoutZeroFieldsIsThatOfEarlierReleases(t *testing.T) {
	kinds := map[string]int{}
	for seed := range int64(1500) {
		value := randomValue(rand.New(rand.NewSource(seed)), 3)
		text, err := Marshal(value)
		if err != nil {
			t.Fatal(seed, err)
		}
		got, want := WithoutZeroFields(value, text), asReleased(value, text)
		if got == nil && want == nil {
			kinds["no struct"]++
			continue
		}
		kinds[fmt.Sprint("shorter: ", len(got) < len(text))]++
		gotDigest, err := fingerprint.JSON(got)
		if wantDigest, _ := fingerprint.JSON(want); err != nil || gotDigest != wantDigest {
			t.Fatalf("seed %d: %s\n got %s (%v)\nwant %s", seed, text, got, err, want)
		}
	}
	if len(kinds) != 3 {
		t.Error("some kinds of request are missing:", kinds)
	}
}
