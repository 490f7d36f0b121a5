package semel_test

import (
	"context"
	"database/sql"
	"encoding/hex"
	"encoding/json"
	"math"
	"math/big"
	"net"
	"os"
	"sync"
	"testing"
	"time"
	"uuid"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/test"
)

type (
	money struct {
		Currency string
		cents    int
	}
	masked string
	left   struct{ Amount int }
	right  struct{ Amount int }
	twins  struct {
		left
		right
		ID int
	}
	dated struct {
		time.Time
		Amount int
	}
)

func (masked) MarshalText() ([]byte, error) { return []byte("***"), nil }

func TestValuesThatJSONLosesAreRefusedInRequests(t *testing.T) {
	client, params := test.Client(t, semel.Config{}), test.Params()
	for hint, request := range map[string]any{
		"cents": money{"EUR", 999}, "export it": test.Object{"a": []any{&money{"EUR", 999}}},
		"use *big.Int": struct{ N big.Int }{*big.NewInt(999)}, "pointer": map[string]big.Int{"n": *big.NewInt(999)},
		"UTF-8": "\xff", "[]byte": map[string]int{"\xff": 1},
		"alike": masked("999"), "several": twins{left: left{999}}, "without Amount": dated{Amount: 999},
	} {
		params.Request = request
		_, err := run(client, params, 1, nil)
		test.HasCode(t, err, semel.CodeInvalidArgument)
		test.Mentions(t, err, hint)
	}
	whole := &struct {
		sync.Mutex
		left
		N     big.Int
		trace string `json:"-"`
	}{left: left{1}, N: *big.NewInt(999), trace: "x"}
	whole.Lock()
	for i, request := range []any{whole, json.RawMessage(`{"Amount":1,"N":999}`)} {
		params.Request = request
		test.Equal(t, test.Must(run(client, params, 1, nil)).Replayed, i == 1)
	}
}

func replay[T any](t *testing.T, value T) (T, error) {
	client, params := test.Client(t, semel.Config{}), test.Params()
	test.Equal(t, test.Must(run(client, params, value, nil)).Value, value)
	result, err := run(client, params, *new(T), nil)
	return result.Value, err
}

func TestValuesReplayUnchangedOrNotAtAll(t *testing.T) {
	loose := test.Object{
		"id": int64(math.MaxInt64), "at": time.Unix(7, 0).UTC(), "none": []string(nil),
		"rows": []test.Object{{"n": 1}, {"n": 1.0}, {"n": nil}, {"n": []byte("x")}},
	}
	test.Equal(t, test.Must(replay(t, loose)), loose)
	test.NoError(t, errOf(replay(t, struct {
		At   time.Time
		IP   net.IP
		Raw  json.RawMessage
		Name sql.NullString
		Tags []string `json:",omitempty"`
	}{time.Now(), net.IP{127, 0, 0, 1}, []byte(`{ "a": "<" }`), sql.NullString{Valid: true}, []string{}})))
	for _, err := range []error{
		errOf(replay(t, money{"EUR", 999})), errOf(replay(t, masked("999"))), errOf(replay(t, dated{Amount: 999})),
		errOf(replay(t, "\xff")), errOf(replay(t, new(*int))),
	} {
		test.HasCode(t, err, semel.CodeNotStored)
	}
}

func TestValuesOfMessageIDs(t *testing.T) {
	var vectors struct {
		Cases []map[string]string
	}
	test.NoError(t, json.Unmarshal(test.Must(os.ReadFile(test.Root()+"/tests/vectors/message-keys.json")), &vectors))
	client := test.Client(t, semel.Config{})
	for _, c := range vectors.Cases {
		params, key := test.Params(), ""
		params.Key = c["text"] + c["integer"] + string(test.Must(hex.DecodeString(c["bytes_hex"])))
		if c["uuid"] != "" {
			params.Key = uuid.MustParse(c["uuid"]).String()
		}
		semel.Consume(t.Context(), client, params, func(_ context.Context, claim *semel.Claim) error { key = claim.ID.Key; return nil })
		test.Equal(t, key, c["key"])
	}
}

func TestOwnTypeInAnAnyReplaysAsItsJSON(t *testing.T) {
	type object map[string]any
	type charge struct {
		ID    int64
		Extra any
	}
	for _, value := range []any{
		left{999}, &charge{math.MaxInt64, 7}, object{"n": 1}, []left{{1}},
		test.Object{"id": 7, "rows": []any{1, left{2}, charge{Extra: left{3}}}},
	} {
		digest := func(value any) fingerprint.Body { return test.Must(fingerprint.JSON(test.Must(json.Marshal(value)))) }
		test.Equal(t, digest(test.Must(replay(t, value))), digest(value))
	}
	test.HasCode(t, errOf(replay[any](t, money{"EUR", 999})), semel.CodeNotStored)
}
