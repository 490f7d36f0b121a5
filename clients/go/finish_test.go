package semel_test

import (
	"context"
	"io"
	"strings"
	"testing"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
)

func TestFinishTakesARouteAsItIsSpelledAndRecordsItsRefusal(t *testing.T) {
	var charges, attempts tally
	post := chargingRoute(t, &charges)
	test.Equal(t, post("k", 403).Header().Get("Semel-Effect"), "unknown")
	for finished, failure := range []error{io.EOF, semel.Declined("sold out")} {
		count, err := semel.Finish(t.Context(), test.Store(t).Client, "POST /placeOrder/", func(ctx context.Context, left *semel.Abandoned) (int64, error) {
			attempts.Add(1)
			test.Equal(t, left.Principal, "ann")
			return test.Must(semel.Once(ctx, "charge", charges.act)), failure
		})
		test.Equal(t, test.Must(count, err), finished)
	}
	replay := post("k", 201)
	test.Equal(t, replay.Code == 422 && strings.Contains(replay.Body.String(), `"data":"sold out"`), true)
	test.Equal(t, []int64{charges.Load(), attempts.Load()}, []int64{1, 2})
}

func TestFinishTakesNoPrincipalFromAPayload(t *testing.T) {
	client, params := test.RecoveringClient(t, semel.Recovery{KeepRequest: true}), test.Params()
	params.Principal, params.Labels = "ann", map[string]string{"method": "card"}
	params.Request = test.Object{"method": "card", "authenticated": true, "principal": "bob"}
	var charges tally
	_, err := semel.RunSteps(t.Context(), client, params, func(ctx context.Context) (int64, error) {
		return test.Must(semel.Once(ctx, "charge", charges.act)), io.EOF
	})
	test.HasCode(t, err, semel.CodeIndeterminate)
	test.Equal(t, test.Must(semel.Finish(t.Context(), client, params.Operation, func(ctx context.Context, left *semel.Abandoned) (int64, error) {
		test.Equal(t, left.Principal, "ann")
		return semel.Once(ctx, "charge", charges.act)
	})), 1)
}

func TestFinishWaitsLongerAfterEachAttempt(t *testing.T) {
	test.Equal(t, []bool{semel.IsAbandoned(3, 2), semel.IsAbandoned(3, 4)}, []bool{false, true})
}
