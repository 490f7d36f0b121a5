package jsonvalue

import (
	"encoding/json"
	"encoding/json/jsontext"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"time"
)

func TestRawMessageKeepsItsStoredName(t *testing.T) {
	const stored = "%2Flist=%5B%5Djson.RawMessage&%2Fown=json.RawMessage"
	var value, replay any = map[string]any{"list": []json.RawMessage{[]byte("1")}, "own": struct{ N int }{2}}, nil
	text, _ := Marshal(value)
	headers := map[string]string{}
	if err := CheckStored(&value, text, headers, false); err != nil || headers[typesHeader] != stored {
		t.Error(headers, err)
	}
	want := map[string]any{"list": []json.RawMessage{[]byte("1")}, "own": json.RawMessage(`{"N":2}`)}
	if err := Decode(text, map[string]string{typesHeader: stored}, &replay); err != nil || !reflect.DeepEqual(replay, want) {
		t.Error(replay, err)
	}
}

func TestMapKeysAreCheckedByTheirType(t *testing.T) {
	for _, value := range []any{map[bool]int{}, map[float64]int{}, map[any]int{}, map[*int]int{}, map[struct{ N int }]int{}} {
		if CheckResult(reflect.TypeOf(value)) == nil {
			t.Errorf("%T passes", value)
		}
	}
	for _, value := range []any{map[string]int{}, map[uint8]int{}, map[time.Duration]int{}, map[netip.Addr]int{}} {
		if err := CheckResult(reflect.TypeOf(value)); err != nil {
			t.Error(err)
		}
	}
}

type (
	appendedMask string
	streamedMask string
	streamed     struct{ cents int }
)

func (appendedMask) AppendText(b []byte) ([]byte, error)     { return append(b, "***"...), nil }
func (streamedMask) MarshalJSONTo(e *jsontext.Encoder) error { return e.WriteToken(jsontext.Null) }
func (s streamed) MarshalJSONTo(e *jsontext.Encoder) error {
	return e.WriteToken(jsontext.Int(int64(s.cents)))
}

func TestLossesThroughTheEncodersOtherMethodsAndTags(t *testing.T) {
	type price struct {
		json.Number
		Currency string
	}
	type part struct{ ID int }
	type whole struct {
		ID   int
		Part part `json:",embed"`
	}
	cutNames := reflect.New(reflect.StructOf([]reflect.StructField{
		{Name: "A", Type: reflect.TypeFor[int](), Tag: `json:"owner's id"`},
		{Name: "B", Type: reflect.TypeFor[int](), Tag: `json:"owner's age"`},
	})).Elem()
	cutNames.Field(0).SetInt(1)
	for hint, value := range map[string]any{
		"appendedMask encodes": appendedMask("1"), "streamedMask encodes": streamedMask("1"),
		"without Currency": price{"1", "EUR"}, `calls "ID"`: whole{1, part{2}}, `calls "owner"`: cutNames.Interface(),
	} {
		if err := CheckWhole(value); err == nil || !strings.Contains(err.Error(), hint) {
			t.Errorf("%s: %v", hint, err)
		}
	}
	for _, value := range []any{streamed{1}, json.Number("1"), whole{ID: 1}} {
		if typeErr, err := CheckRequest(reflect.TypeOf(value)), CheckWhole(value); typeErr != nil || err != nil {
			t.Error(typeErr, err)
		}
	}
}
