package integration

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelpgx"
	"github.com/semel-db/semel/clients/go/semelsql"
)

// A pgxShop reaches a shop's tables through a pool of one connection.
type pgxShop struct {
	*shop
	receipts *semelpgx.Receipts
}

func newPgxShop(t *testing.T) pgxShop {
	s := newShop(t)
	config := test.Must(pgxpool.ParseConfig(""))
	config.ConnConfig, config.MaxConns = s.config, 1
	pool := test.Must(pgxpool.NewWithConfig(t.Context(), config))
	t.Cleanup(pool.Close)
	s.params.Wait = time.Minute
	return pgxShop{s, &semelpgx.Receipts{Client: s.Client, Pool: pool}}
}

func pgxOrder(then func(context.Context, pgx.Tx) error) func(context.Context, pgx.Tx) (int, error) {
	return func(ctx context.Context, tx pgx.Tx) (int, error) {
		order, err := New(nil).WithTx(tx).CreateOrder(ctx, "1")
		if err == nil && then != nil {
			err = then(ctx, tx)
		}
		return int(order.ID), err
	}
}

func (s pgxShop) run(then func(context.Context, pgx.Tx) error) (semel.Result[int], error) {
	return semelpgx.Run(s.t.Context(), s.receipts, s.params, pgxOrder(then))
}

func TestPgxReplaysAGeneratedRowAfterACrash(t *testing.T) {
	s := newPgxShop(t)
	for _, total := range []string{"19.90", "100", "0", "1000000"} {
		s.params.Key = total
		run := func() semel.Result[Order] {
			result, err := semelpgx.Run(t.Context(), s.receipts, s.params, func(ctx context.Context, tx pgx.Tx) (Order, error) {
				return New(s.receipts.Pool).WithTx(tx).CreateOrder(ctx, total)
			})
			test.NoError(t, err)
			return result
		}
		test.Store(t).CrashAfterEffect()
		first, second := run(), run()
		test.Equal(t, []bool{first.Replayed, second.Replayed}, []bool{false, true})
		test.Equal(t, string(test.Must(json.Marshal(second.Value))), string(test.Must(json.Marshal(first.Value))))
	}
	test.Equal(t, s.count("orders"), 4)
}

func TestPgxSettlesAnAmbiguousCommit(t *testing.T) {
	for _, lost := range []string{"request", "answer"} {
		s := newPgxShop(t)
		s.commitFault.Store(lost)
		test.Equal(t, test.Must(s.run(nil)).Replayed, lost == "answer")
		test.Equal(t, s.commitFault.Load(), "")
		s.expectOneOrder(true)
	}
}

func TestPgxHandlerCannotEndTheTransaction(t *testing.T) {
	s := newPgxShop(t)
	for _, end := range []func(context.Context, pgx.Tx){
		func(ctx context.Context, tx pgx.Tx) { tx.Commit(ctx) },
		func(ctx context.Context, tx pgx.Tx) { tx.Rollback(ctx) },
		func(ctx context.Context, tx pgx.Tx) { test.Must(tx.Begin(ctx)).Exec(ctx, "commit") },
		func(ctx context.Context, tx pgx.Tx) { tx.QueryRow(ctx, "commit").Scan() },
		func(ctx context.Context, tx pgx.Tx) {
			rows, _ := tx.Query(ctx, "commit")
			pgx.CollectRows(rows, pgx.RowTo[int])
		},
		func(ctx context.Context, tx pgx.Tx) {
			tx.SendBatch(ctx, &pgx.Batch{QueuedQueries: []*pgx.QueuedQuery{{SQL: "commit"}}}).Close()
		},
	} {
		_, err := s.run(func(ctx context.Context, tx pgx.Tx) error { end(ctx, tx); return nil })
		test.HasCode(t, err, semel.CodeNoEffect)
		test.Mentions(t, err, "must not begin, commit")
	}
	test.Must(s.run(func(ctx context.Context, tx pgx.Tx) error {
		test.NoError(t, pgx.BeginFunc(ctx, tx, func(pgx.Tx) error { return nil }))
		pgx.BeginFunc(ctx, tx, func(tx pgx.Tx) error { New(tx).BatchOrder(ctx); return io.EOF })
		return nil
	}))
	s.expectOneOrder(true)
}

const failOnce = "DO $$ BEGIN IF lastval() < 2 THEN RAISE deadlock_detected; END IF; END $$"

func TestPostgresSwallowedDeadlockIsRepeated(t *testing.T) {
	s := newPgxShop(t)
	result, err := s.run(func(ctx context.Context, tx pgx.Tx) error { tx.QueryRow(ctx, failOnce).Scan(); return nil })
	test.NoError(t, err)
	test.Equal(t, result.Value, 2)
	s.expectOneOrder(true)

	other := newShop(t)
	other.params.Key = "other"
	test.NoError(t, errOf(other.order(func(tx semelsql.Tx) error { statement(failOnce)(tx); return statement("SELECT 1")(tx) })))
	other.expectOneOrder(true)
}

func TestPgxJoinFollowsTheCallersTransaction(t *testing.T) {
	s, ctx := newPgxShop(t), t.Context()
	test.HasCode(t, errOf(semelpgx.Join(ctx, s.receipts, nil, s.params, pgxOrder(nil))), semel.CodeMisconfigured)
	for _, ending := range []error{io.EOF, nil} {
		test.Equal(t, pgx.BeginFunc(ctx, s.receipts.Pool, func(tx pgx.Tx) error {
			_, err := semelpgx.Join(ctx, s.receipts, tx, s.params, pgxOrder(func(context.Context, pgx.Tx) error { return io.EOF }))
			test.HasCode(t, err, semel.CodeNoEffect)
			test.Equal(t, test.Must(semelpgx.Join(ctx, s.receipts, tx, s.params, pgxOrder(nil))).Replayed, false)
			test.Equal(t, s.state(), semel.StateInProgress)
			return ending
		}), ending)
		test.Eventually(t, func() bool { // The key is settled through the pool's only connection.
			record, err := s.Client.Get(ctx, s.params.ID())
			return ending == nil && record.State == semel.StateCompleted || semel.ErrorCode(err) == semel.CodeNotFound
		})
	}
	s.expectOneOrder(true)
}

// fromAnywhere writes with no context, and with the handler's context on another goroutine. Then it fails.
func fromAnywhere(ctx context.Context, write func(context.Context) error) error {
	done := make(chan error)
	go func() { done <- write(ctx) }()
	return errors.Join(<-done, write(context.Background()), errAfterWrites)
}

var errAfterWrites = errors.New("after the writes")

func TestPgxQuerierJoinsTheRunningHandler(t *testing.T) {
	s := newPgxShop(t)
	queries, id := New(s.receipts.Querier()), int32(100)
	write := func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 10*time.Second) // The pool has no second connection.
		defer cancel()
		id++
		return errors.Join(errOf(queries.CreateOrder(ctx, "1")), errOf(queries.CopyOrder(ctx, id)), queries.BatchOrder(ctx))
	}
	var ended context.Context
	_, err := s.run(func(ctx context.Context, _ pgx.Tx) error { ended = ctx; return fromAnywhere(ctx, write) })
	test.Mentions(t, err, "without effect: after the writes")
	test.Equal(t, s.count("orders"), 0)
	test.NoError(t, write(context.WithoutCancel(ended)))
	test.Equal(t, s.count("orders"), 3)
}

func TestQuerierJoinsTheRunningHandler(t *testing.T) {
	onEachDatabase(t, func(t *testing.T, s *shop) {
		write := func(ctx context.Context) error { return errOf(s.Querier().ExecContext(ctx, insertOrder)) }
		_, err := semelsql.Run(t.Context(), s.Receipts, s.params, func(ctx context.Context, _ semelsql.Tx) (int, error) {
			unrelated := make(chan error)
			go func() { unrelated <- write(t.Context()) }()
			test.NoError(t, <-unrelated)
			return 0, fromAnywhere(ctx, write)
		})
		test.Mentions(t, err, "without effect: after the writes")
		test.Equal(t, s.count("orders"), 1)
	})
}
