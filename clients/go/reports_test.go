package semel_test

// The suite in conformance/clients has the rules of the report queue.

import (
	"context"
	"testing"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
)

func TestQueuedReportKeepsItsOwnCopyOfTheOutcome(t *testing.T) {
	client, params := test.Client(t, semel.Config{}, semel.WithReportsMax(1, 1<<20)), test.Params()
	var up func()
	result, err := client.Do(t.Context(), params, func(context.Context, *semel.Claim) (semel.Outcome, error) {
		up = test.Store(t).Down()
		return semel.JSONOutcome(7)
	})
	test.HasCode(t, err, semel.CodeUnrecorded)
	result.Value.Body[0] = '9'
	test.Mentions(t, errOf(run(client, test.Params(), 1, nil)), "1 outcomes are waiting to be recorded")
	up()
	test.Equal(t, test.Must(run(client, params, 0, nil)).Value, 7)
}

func TestReportsOfAnImportAreQueued(t *testing.T) {
	client, params := test.Client(t, semel.Config{}), test.Params()
	var up func()
	rows := func(yield func(string, error) bool) { _ = yield("Köln", nil) && yield("Bonn", nil) }
	load := semel.ImportParams[string]{
		Params: func(row string) semel.Params { return semel.Params{Operation: params.Operation, Key: row} },
		Apply:  func(context.Context, *semel.Claim, string) error { up = test.Store(t).Down(); return nil },
	}
	test.HasCode(t, errOf(semel.Import(t.Context(), client, rows, load)), semel.CodeUnrecorded)
	up()
	load.Apply = func(context.Context, *semel.Claim, string) error { return nil }
	test.Equal(t, test.Must(semel.Import(t.Context(), client, rows, load)), semel.ImportStats{Skipped: 1, Applied: 1})
}
