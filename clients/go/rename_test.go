package semel_test

import (
	"context"
	"io"
	"testing"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
)

func TestRenamedImportRecoversUnderTheFormerName(t *testing.T) {
	old, current, unrelated := test.Params(), test.Params(), test.Params()
	rename := semel.Rename{Operation: current.Operation, Formerly: []string{old.Operation}}
	fail := func(context.Context, *semel.Claim) error { return io.EOF }
	client := test.Must(test.RecoveringClient(t, semel.Recovery{OnFailure: semel.OnFailureRetry}).WithRename(rename))
	test.HasCode(t, semel.Consume(t.Context(), client, old, fail).Err, semel.CodeIndeterminate)

	held := semel.Consume(t.Context(), test.Must(client.WithRecovery(resend)), current, fail).Err.(*semel.Error)
	test.Equal(t, []string{held.Held(), held.Record().Operation}, []string{"method_changed", old.Operation})
	test.Mentions(t, held, "another on_failure setting")

	var claimed []string
	rows := func(yield func(semel.Params, error) bool) { _ = yield(unrelated, nil) && yield(current, nil) }
	for range 2 {
		test.Must(semel.Import(t.Context(), client, rows, semel.ImportParams[semel.Params]{
			Params: func(row semel.Params) semel.Params { return row },
			Apply: func(_ context.Context, claim *semel.Claim, _ semel.Params) error {
				claimed = append(claimed, claim.ID.Operation)
				return nil
			},
		}))
	}
	test.Equal(t, claimed, []string{unrelated.Operation, old.Operation})
}

func TestWrongRenamesAreRefused(t *testing.T) {
	for _, formerly := range [][]string{nil, {""}, {"new"}, {"a", "b", "c", "d", "e"}} {
		_, err := test.Client(t, semel.Config{}).WithRename(semel.Rename{Operation: "new", Formerly: formerly})
		test.HasCode(t, err, semel.CodeMisconfigured)
	}
}
