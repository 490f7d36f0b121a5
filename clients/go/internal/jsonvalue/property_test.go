package jsonvalue

import (
	"math/big"
	"math/rand"
	"reflect"
	"testing"
	"testing/quick"

	"github.com/semel-db/semel/clients/go/fingerprint"
)

func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.Intn(len(choices))] }

type request struct {
	Text   string
	Number int64
	Big    big.Int
	Next   *request
	cents  int
}

// The choices are few, so that requests often differ in one place alone.
func randomRequest(r *rand.Rand) request {
	value := request{
		Text: pick(r, "", "\ufffd", "\xff", "\xfe"), Number: pick[int64](r, 1<<53, 1<<53+1),
		Big: pick(r, big.Int{}, *big.NewInt(100), *big.NewInt(999)), cents: pick(r, 0, 0, 999),
	}
	if r.Intn(2) == 0 {
		next := randomRequest(r)
		value.Next = &next
	}
	return value
}

func TestDifferentRequestsHaveDifferentFingerprints(t *testing.T) {
	seen := map[fingerprint.Body]request{}
	err := quick.Check(func(seed int64) bool {
		value := randomRequest(rand.New(rand.NewSource(seed)))
		if CheckWhole(value) != nil {
			return true
		}
		text, _ := Marshal(value)
		digest, err := fingerprint.JSON(text)
		earlier, collides := seen[digest]
		seen[digest] = value
		return err == nil && (!collides || reflect.DeepEqual(earlier, value))
	}, &quick.Config{MaxCount: 2000})
	if err != nil || len(seen) < 10 {
		t.Fatal(err, len(seen))
	}
}

func randomResult(r *rand.Rand, depth int) any {
	if depth == 0 {
		return pick[any](r, nil, true, "7", r.Int(), r.Uint64(), r.Float32(), r.Float64(), 7.0, []byte("7"), []int{7}, (*int)(nil))
	}
	a, b, key := randomResult(r, r.Intn(depth)), randomResult(r, depth-1), pick(r, "", "*", "0", "a/0", "é=&")
	return pick[any](r, []any{a, b}, map[string]any{"a": a, key: b}, []map[string]any{{key: a}, {key: b}})
}

func TestReplayEqualsTheResult(t *testing.T) {
	err := quick.Check(func(seed int64) bool {
		value, headers := randomResult(rand.New(rand.NewSource(seed)), 4), map[string]string{}
		text, _ := Marshal(value)
		var replay any
		return CheckStored(&value, text, headers, false) == nil && Decode(text, headers, &replay) == nil && reflect.DeepEqual(value, replay)
	}, &quick.Config{MaxCount: 300})
	if err != nil {
		t.Fatal(err)
	}
}
