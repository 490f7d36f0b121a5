package integration

import (
	"cmp"
	"context"
	"io"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelpgx"
	"github.com/semel-db/semel/clients/go/semelsql"
)

func TestMisplacedStepHasNoEffect(t *testing.T) {
	s := newPgxShop(t)
	order := func(ctx context.Context, options ...semel.StepOption) (int, error) {
		return semelpgx.Transaction(ctx, s.receipts, "order", pgxOrder(nil), options...)
	}
	for hint, handler := range map[string]func(context.Context) (int, error){
		"cannot be optional": func(ctx context.Context) (int, error) { return order(ctx, semel.Optional()) },
		"outside a durable":  func(context.Context) (int, error) { return order(t.Context()) },
		"inside the step": func(ctx context.Context) (int, error) {
			return semel.Once(ctx, "mail", func(ctx context.Context) (int, error) { return order(ctx) })
		},
		"its own transaction": func(ctx context.Context) (int, error) {
			_, err := semelpgx.Run(ctx, s.receipts, test.Params(), func(ctx context.Context, _ pgx.Tx) (int, error) { return order(ctx) })
			return 0, err
		},
		"cannot be stored": func(ctx context.Context) (int, error) {
			_, err := semel.Once(ctx, "mail", func(context.Context) (chan int, error) { panic("it ran") })
			return 0, err
		},
		"remembers a key": func(ctx context.Context) (int, error) {
			return semel.Resend(ctx, "charge", 23, func(context.Context, string) (int, error) { panic("it ran") })
		},
	} {
		test.Mentions(t, errOf(s.durable(handler)()), hint)
	}
	test.Equal(t, s.count("orders"), 0)
}

// durable registers a function, and returns a function that calls it under one key.
func (s *shop) durable(body func(context.Context) (int, error)) func() (int, error) {
	f := test.Must(semel.NewDurable(s.Client, test.Params().Operation, func(ctx context.Context, _ int) (int, error) { return body(ctx) }))
	return func() (int, error) { return f.Call(s.t.Context(), semel.Caller{Key: "k", Principal: "ann"}, 0) }
}

func TestCallWhoseOnlyStepRollsBackNeedsNobody(t *testing.T) {
	s := newShop(t)
	call := s.durable(func(ctx context.Context) (int, error) {
		return semelsql.Transaction(ctx, s.Receipts, "order", failedOrder)
	})
	test.HasCode(t, errOf(call()), semel.CodeNoEffect)
	for record := range s.Client.List(t.Context(), semel.ListParams{}) {
		t.Errorf("a record is left: %+v", record)
	}
	test.Equal(t, s.count("orders"), 0)
}

func TestTransactionThatWasCutShortFencesOffItsFirstAttempt(t *testing.T) {
	s := newShop(t)
	call := s.durable(func(ctx context.Context) (int, error) {
		return semelsql.Transaction(ctx, s.Receipts, "order", failedOrder)
	})
	test.Store(t).CrashAfterEffect()
	test.HasCode(t, errOf(call()), semel.CodePending)
	test.Mentions(t, errOf(call()), "EOF")
	test.Equal(t, s.count("semel_receipts WHERE outcome IS NULL AND fence > 0"), 1)
	test.Equal(t, slices.Contains(s.openKeys(), "order"), false)
}

func TestReceiptOfAStepGivesNoEarlyAnswer(t *testing.T) {
	s := newShop(t).through(semel.Config{WrapTransport: test.Drop("complete"), Timeout: time.Second, RecordTimeout: 100 * time.Millisecond})
	call := s.durable(func(ctx context.Context) (int, error) {
		return semelsql.Transaction(ctx, s.Receipts, "order", placeOrder(nil))
	})
	test.HasCode(t, errOf(call()), semel.CodePending)
	test.Equal(t, s.count("orders"), 1)
}

func TestPgxStepsSideBySide(t *testing.T) {
	s, last := newPgxShop(t), io.EOF
	call := s.durable(func(ctx context.Context) (int, error) {
		_, err := semel.Map(ctx, []string{"a", "b", "c", "d"}, 4, func(ctx context.Context, item string) (int, error) {
			return semelpgx.Transaction(ctx, s.receipts, "line", pgxOrder(nil), semel.StepID(item))
		})
		return 0, cmp.Or(err, last)
	})
	test.HasCode(t, errOf(call()), semel.CodePending)
	last = nil
	test.NoError(t, errOf(call()))
	test.Equal(t, s.count("orders"), 4)
}

func TestCommitWithoutAnAnswerIsTriedFiveTimes(t *testing.T) {
	s, tries := newShop(t), 0
	order := placeOrder([]func(semelsql.Tx) error{func(semelsql.Tx) error { tries++; s.commitFault.Store("request"); return nil }})
	test.HasCode(t, errOf(semelsql.Run(t.Context(), s.Receipts, s.params, order)), semel.CodeIndeterminate)
	test.Equal(t, tries, 5)
	call := s.durable(func(ctx context.Context) (int, error) { return semelsql.Transaction(ctx, s.Receipts, "order", order) })
	test.HasCode(t, errOf(call()), semel.CodePending)
	test.Equal(t, []int{tries, s.count("orders")}, []int{10, 0})
}
