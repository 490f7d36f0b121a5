package integration

import (
	"context"
	"errors"
	"io"
	"net/http"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelhttp"
	"github.com/semel-db/semel/clients/go/semelsql"
)

var failedOrder = placeOrder([]func(semelsql.Tx) error{func(semelsql.Tx) error { return io.EOF }})

func TestHTTPStepWithoutAKeyNeedsNoStore(t *testing.T) {
	s, mails := newShop(t), 0
	test.Store(t).Down()
	route := s.route(func(ctx context.Context, _ http.ResponseWriter) error {
		order, line := semelhttp.Step(ctx, "order"), semelhttp.Step(ctx, "line")
		test.HasCode(t, errOf(semelsql.Run(ctx, s.Receipts, order, failedOrder)), semel.CodeNoEffect)
		s.commitFault.Store("answer")
		for range 2 {
			test.NoError(t, errOf(semelsql.Run(ctx, s.Receipts, order, placeOrder(nil))))
			tx := s.begin()
			test.NoError(t, errors.Join(errOf(semelsql.Join(ctx, s.Receipts, tx, line, placeOrder(nil))), tx.Commit()))
		}
		for code, ending := range map[semel.Code]error{"": nil, semel.CodeIndeterminate: io.EOF} {
			mail := semelhttp.Step(ctx, "mail", string(code))
			for range 2 {
				_, err := semel.Run(ctx, s.Client, mail, func(context.Context, *semel.Claim) (int, error) { mails++; return 0, ending })
				test.HasCode(t, err, code)
			}
		}
		return nil
	})
	for _, want := range []int{2, 4} {
		expect(t, post(route, "/", "Idempotency-Key"), 200, "")
		test.Equal(t, []int{s.count("orders"), mails}, []int{want, want})
	}
}

func TestHTTPStepThatRollsBackFreesARequestWithNoOtherEffect(t *testing.T) {
	s := newShop(t)
	resend := semel.Recovery{OnFailure: semel.OnFailureResend, ResendFor: time.Hour}
	joined := func(ending string) func(context.Context) {
		return func(ctx context.Context) {
			tx := s.begin()
			test.Must(semelsql.Join(ctx, s.Receipts, tx, semelhttp.Step(ctx, "line"), placeOrder(nil)))
			test.NoError(t, map[string]func() error{"commit": tx.Commit, "rollback": tx.Rollback}[ending]())
		}
	}
	for name, c := range map[string]struct {
		recovery semel.Recovery
		before   func(context.Context)
		open     int
	}{
		"alone":           {resend, func(context.Context) {}, 0},
		"joined-rollback": {resend, joined("rollback"), 0},
		"joined-commit":   {resend, joined("commit"), 1},
		"hold":            {semel.Recovery{}, func(context.Context) {}, 1},
		"downstream-key":  {resend, func(ctx context.Context) { semelhttp.ClaimFromContext(ctx) }, 1},
		"step-key":        {resend, func(ctx context.Context) { semelhttp.Step(ctx, "charge") }, 1},
		"other-step":      {resend, func(ctx context.Context) { semelsql.Run(ctx, s.Receipts, semelhttp.Step(ctx, "line"), placeOrder(nil)) }, 1},
		"other-key":       {resend, func(ctx context.Context) { semelsql.Run(ctx, s.Receipts, s.params, placeOrder(nil)) }, 1},
	} {
		front, before := shop{Receipts: &semelsql.Receipts{Client: test.RecoveringClient(t, c.recovery)}}, len(s.openKeys())
		w := post(front.route(func(ctx context.Context, _ http.ResponseWriter) error {
			c.before(ctx)
			return errOf(semelsql.Run(ctx, s.Receipts, semelhttp.Step(ctx, "order"), failedOrder))
		}), "/"+name)
		test.Equal(t, []any{name, w.Code, w.Header().Get("Semel-Effect"), len(s.openKeys()) - before}, []any{name, 500, "unknown", c.open})
	}
}
