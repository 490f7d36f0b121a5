package semel_test

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/test"
)

// A payment, and the same after a deploy has added fields to it.
type (
	payment struct {
		Cents int `json:"cents"`
	}
	nextPayment struct {
		payment
		Note    *string
		Gift    bool
		Tip     int `json:",string"`
		Tags    []string
		At      time.Time
		Coupon  sql.NullString
		Options struct{ Express bool }
		Extra   any
	}
)

func TestDeployMayAddAField(t *testing.T) {
	client := test.RecoveringClient(t, semel.Recovery{OnFailure: semel.OnFailureResend, ResendFor: time.Hour})
	old, next := payment{5}, nextPayment{payment: payment{5}}
	for _, c := range [][2]any{
		{old, &next}, {next, old}, {[]payment{old}, []*nextPayment{&next}},
		{test.Object{"pay": next}, test.Object{"pay": old}}, {map[int]payment{7: old}, map[int]nextPayment{7: next}},
	} {
		first := test.Params()
		second := first
		first.Request, second.Request = c[0], c[1]
		test.HasCode(t, errOf(run(client, first, 1, errProvider)), semel.CodeIndeterminate)
		test.Equal(t, test.Must(run(client, second, 2, nil)).Value, 2)
		test.Equal(t, test.Must(run(client, first, 3, nil)).Value, 2)
	}
}

type (
	byCard     struct{ Card string }
	byBank     struct{ Bank string }
	chargeKind struct{}
	refundKind struct{}
)

func (byCard) String() string                   { return "card" }
func (byBank) String() string                   { return "bank" }
func (chargeKind) MarshalText() ([]byte, error) { return []byte("charge"), nil }
func (refundKind) MarshalText() ([]byte, error) { return []byte("refund"), nil }

func TestRequestsThatAHandlerCanTellApartConflict(t *testing.T) {
	type method struct{ Method fmt.Stringer }
	type embeds struct{ *payment }
	type shadows struct {
		payment
		Other int `json:"cents"`
	}
	client := test.Client(t, semel.Config{})
	for _, c := range [][2]any{
		{nextPayment{}, nextPayment{Note: new(string)}}, {nextPayment{}, nextPayment{Tags: []string{}}},
		{nextPayment{}, nextPayment{Extra: 0}}, {nextPayment{}, nextPayment{Coupon: sql.NullString{Valid: true}}},
		{nextPayment{Extra: test.Object{}}, nextPayment{Extra: test.Object{"a": nil}}}, {test.Object{}, test.Object{"a": nil}},
		{nextPayment{Extra: byCard{}}, nextPayment{Extra: byBank{}}}, {method{byCard{}}, method{byBank{}}},
		{embeds{}, embeds{&payment{}}}, {shadows{Other: 1}, shadows{Other: 2}},
		{struct{ Kind chargeKind }{}, struct{ Kind refundKind }{}},
	} {
		params := test.Params()
		params.Request = c[0]
		test.NoError(t, errOf(run(client, params, 1, nil)))
		params.Request = c[1]
		test.Equal(t, fmt.Sprint(c, semel.ErrorCode(errOf(run(client, params, 1, nil)))), fmt.Sprint(c, semel.CodeConflict))
	}
}

func TestAddedFieldMatchesARecordWithoutScheme4(t *testing.T) {
	client, old := test.Client(t, semel.Config{}), test.Params()
	old.Request = json.RawMessage(`{"cents":5}`)
	test.Must(run(client, old, 1, nil))
	next := old
	next.Request = nextPayment{payment: payment{5}}
	test.Equal(t, test.Must(run(client, next, 2, nil)).Value, 1)
	stats := test.Must(semel.Import(t.Context(), client, rowsOf(0), semel.ImportParams[int]{
		Params: func(int) semel.Params { return next },
		Apply:  func(context.Context, *semel.Claim, int) error { return errProvider },
	}))
	test.Equal(t, stats, semel.ImportStats{Skipped: 1})

	next.Operation += ".v2"
	client = test.Must(client.WithRename(semel.Rename{Operation: next.Operation, Formerly: []string{old.Operation}}))
	test.Equal(t, test.Must(run(client, next, 2, nil)).Value, 1)
	next.Request = nextPayment{payment: payment{5}, Gift: true}
	test.HasCode(t, errOf(run(client, next, 2, nil)), semel.CodeConflict)
}

func TestStoredFingerprintsOfAStruct(t *testing.T) {
	client, params := test.Client(t, semel.Config{}), test.Params()
	params.Request, params.Ignore = struct{ A, B, C int }{A: 1, C: 3}, []string{"/C"}
	test.Must(run(client, params, 1, nil))
	test.Equal(t, test.Must(client.Get(t.Context(), params.ID())).Fingerprints, []fingerprint.Fingerprint{
		{Scheme: 1, Digest: test.Must(fingerprint.JSON([]byte(`{"A":1,"B":0}`))).Digest},
		{Scheme: 4, Digest: test.Must(fingerprint.JSON([]byte(`{"A":1}`))).Digest},
	})
}
