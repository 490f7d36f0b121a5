package integration

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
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

func userOf(r *http.Request) string { return r.Header.Get("Authorization") }

// post sends the same request each time, apart from the headers.
func post(h http.Handler, path string, headers ...string) *httptest.ResponseRecorder {
	w, r := httptest.NewRecorder(), httptest.NewRequest("POST", path, strings.NewReader(`{"Cents": 100}`))
	r.Header = http.Header{"Idempotency-Key": {"k"}, "Authorization": {"a"}, "Prefer": {"wait=30"}}
	for _, line := range headers {
		name, value, _ := strings.Cut(line, ": ")
		if r.Header.Del(name); value != "" {
			r.Header.Set(name, value)
		}
	}
	h.ServeHTTP(w, r)
	return w
}

func expect(t *testing.T, w *httptest.ResponseRecorder, status int, text string) {
	t.Helper()
	if w.Code != status || !strings.Contains(w.Body.String(), text) {
		t.Errorf("got %d %s, want %d with %q", w.Code, w.Body, status, text)
	}
}

// route protects a handler that answers 500 with its error, unless it has written a status.
func (s *shop) route(handler func(context.Context, http.ResponseWriter) error, more ...semelhttp.Option) http.Handler {
	protect := test.Must(semelhttp.New(s.Client, semelhttp.Options{Principal: userOf, Logger: test.Quiet}, more...))
	return protect(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := handler(r.Context(), w); err != nil {
			http.Error(w, err.Error(), 500)
		}
	}))
}

func (s *shop) openKeys() (operations []string) {
	for record, err := range s.Client.List(s.t.Context(), semel.ListParams{State: semel.StateIndeterminate}) {
		operations = append(operations, test.Must(record, err).ID.Operation)
	}
	return operations
}
