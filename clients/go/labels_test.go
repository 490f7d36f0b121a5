package semel_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
)

func labelOrder(_ context.Context, claim *semel.Claim) (string, error) {
	claim.Label("order", "A-1007")
	return "paid", nil
}

func TestLabelFindsADurableCall(t *testing.T) {
	f, client := deploy(t, func(ctx context.Context, _ int) (any, error) {
		semel.Label(ctx, "order", "A-1007")
		return semel.Once(ctx, "charge", func(ctx context.Context) (any, error) { semel.Label(ctx, "charge", "ch_1"); return nil, nil })
	})
	test.Must(f.Call(t.Context(), ann, 0))
	tenant := test.Must(client.Get(t.Context(), annsCall)).ID.Tenant
	for _, text := range []string{"A-1007", "ch_1"} {
		found := test.Call(t, "find", test.Object{"tenant": tenant, "text": text})["records"].([]any)
		test.Equal[any](t, found[0].(test.Object)["record"].(test.Object)["key"], ann.Key)
	}
}

func TestLabelsAreMadeToFit(t *testing.T) {
	client, params := test.Store(t).Client, test.Params()
	params.Labels = map[string]string{"path": "/orders"}
	want := map[string]string{"path": "/orders", strings.Repeat("n", 64): "x" + strings.Repeat("é", 127), "odd": "a\x00b"}
	semel.Label(t.Context(), "outside", "a request")
	test.Must(semel.Run(t.Context(), client, params, func(ctx context.Context, claim *semel.Claim) (any, error) {
		claim.Label(strings.Repeat("n", 99), "x"+strings.Repeat("é", 999))
		claim.Label("odd", "first")
		claim.Label("empty", " ")
		claim.Label("", "nameless")
		claim.Label("path", "/other")
		for i := range 20 {
			if semel.Label(ctx, fmt.Sprint(i), "v"); i < 14 {
				want[fmt.Sprint(i)] = "v"
			}
		}
		claim.Label("odd", "a\x00\xffb\n")
		return nil, nil
	}))
	test.Equal(t, test.Must(client.Get(t.Context(), params.ID())).Labels, want)
}

func TestQueuedOutcomeKeepsItsLabels(t *testing.T) {
	store, params := test.Store(t), test.Params()
	client := test.Client(t, semel.Config{RecordTimeout: 100 * time.Millisecond})
	var up func()
	_, err := semel.Run(t.Context(), client, params, func(ctx context.Context, claim *semel.Claim) (string, error) {
		up = store.Down()
		return labelOrder(ctx, claim)
	})
	test.HasCode(t, err, semel.CodeUnrecorded)
	up()
	test.Eventually(t, func() bool { return test.Must(client.Get(t.Context(), params.ID())).Labels["order"] == "A-1007" })
}
