package integration

// The cases of conformance/receipts/lending.json, and others in which a step's function ends its transaction.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelpgx"
	"github.com/semel-db/semel/clients/go/semelsql"
)

func isHeldForCode(err error) bool {
	var failure *semel.Error
	return errors.As(err, &failure) && failure.Code == semel.CodePending && failure.Held() == "code"
}

// lend runs a case, unless the layer lacks its method. A Session is the application's own type, so its Commit is like COMMIT.
func (c suiteCase) lend(t *testing.T, d *emptyDatabase, l layer, isSession bool) {
	actions := fmt.Sprint(c.Do)
	for _, how := range []string{"commit", "rollback", "release", "close"} {
		if strings.Contains(actions, "end "+how) && !slices.Contains(l.ends, how) {
			t.Skip("it cannot " + how)
		}
	}
	d.observe(schemas[d.name].Reset...)
	// The kit's client would fail the test for a result that is not stored.
	s, call := &script{emptyDatabase: d, t: t}, l.callerOf(t, test.DirectClient(t), "durable")
	_, err := call(s.body("first", c.Do...))
	rows := d.rows()
	again, againErr := call(s.body("retry", []any{"insert", "retry"}))
	// Nothing sees what a Session does after it has sent ROLLBACK, or caught the error of a rollback.
	isUnseen := isSession && (strings.Contains(actions, "sql ROLLBACK") || strings.Contains(actions, "try [[sql"))
	switch {
	case err == nil:
		test.Equal(t, []any{strings.Contains(actions, "fail"), len(rows)}, []any{false, strings.Count(actions, "insert")})
		test.Equal(t, []any{again, againErr, d.rows()}, []any{"first", nil, rows})
	case len(rows) == 0 && !(isUnseen && isHeldForCode(againErr)):
		test.Equal(t, []any{again, againErr, d.rows()}, []any{"retry", nil, []string{"retry"}})
	default:
		ends := strings.Contains(actions, "sql COMMIT") || isSession && strings.Contains(actions, "end commit") || isUnseen
		test.Equal(t, []any{ends, semel.ErrorCode(err), isHeldForCode(againErr), d.rows()}, []any{true, semel.CodePending, true, rows})
	}
}

func TestDurableStepWithoutAResultIsHeldAfterAnEarlyCommit(t *testing.T) {
	s := newShop(t)
	db := s.sessions() // The kit's client would fail the test for a result that is not stored.
	isRepaired := false
	f := test.Must(semel.NewDurable(test.DirectClient(t), s.params.Operation, func(ctx context.Context, _ int) (struct{}, error) {
		if isRepaired {
			return semel.Retry[struct{}](ctx, "order", nil)
		}
		return semelsql.TransactionIn(ctx, db, "order", func(ctx context.Context, tx pgxSession) (none struct{}, _ error) {
			test.Must(tx.Exec(ctx, "INSERT INTO orders VALUES (DEFAULT)"))
			return none, errors.Join(tx.Commit(ctx), io.EOF) // Its other writes are missing.
		})
	}))
	caller := semel.Caller{Key: "k", Principal: "ann"}
	test.HasCode(t, errOf(f.Call(t.Context(), caller, 0)), semel.CodePending)
	test.Equal(t, []any{isHeldForCode(errOf(f.Call(t.Context(), caller, 0))), s.count("orders")}, []any{true, 1})
	isRepaired = true
	test.NoError(t, errOf(f.Call(t.Context(), caller, 0)))
}

func TestDurableStepThatWritesAfterAnUnseenRollbackIsHeld(t *testing.T) {
	s := newShop(t)
	db := s.sessions()
	f := test.Must(semel.NewDurable(test.DirectClient(t), s.params.Operation, func(ctx context.Context, ending string) (int, error) {
		return semelsql.TransactionIn(ctx, db, "order", func(ctx context.Context, tx pgxSession) (int, error) {
			test.Must(tx.Exec(ctx, "ROLLBACK"))
			test.Must(tx.Exec(ctx, "INSERT INTO orders VALUES (DEFAULT)"))
			if ending == "panics" {
				panic("a bug")
			}
			return 0, map[string]error{"fails": io.EOF, "declines": semel.Declined(nil)}[ending]
		})
	}))
	for i, ending := range []string{"returns", "fails", "declines", "panics"} {
		caller := semel.Caller{Key: ending, Principal: "ann"}
		test.HasCode(t, errOf(f.Call(t.Context(), caller, ending)), semel.CodePending)
		test.Equal(t, []any{ending, isHeldForCode(errOf(f.Call(t.Context(), caller, ending))), s.count("orders")}, []any{ending, true, i + 1})
	}
}

func TestWritesAfterARollbackThroughConnAreNotRepeated(t *testing.T) {
	s := newShop(t)
	config := test.Must(pgxpool.ParseConfig(""))
	config.ConnConfig = s.config
	receipts := &semelpgx.Receipts{Client: test.DirectClient(t), Pool: test.Must(pgxpool.NewWithConfig(t.Context(), config))}
	defer receipts.Pool.Close()
	for i, ending := range []string{"returns", "fails", "panics", "is canceled"} {
		s.params.Key = ending
		for range 3 {
			ctx, cancel := context.WithCancel(t.Context())
			func() {
				defer func() { _ = recover() }()
				_, _ = semelpgx.Run(ctx, receipts, s.params, func(ctx context.Context, tx pgx.Tx) (int, error) {
					test.Must(tx.Conn().Exec(ctx, "ROLLBACK"))
					test.Must(tx.Exec(ctx, "INSERT INTO orders VALUES (DEFAULT)"))
					switch ending {
					case "panics":
						panic("a bug")
					case "is canceled":
						cancel()
					}
					return 0, cmp.Or(ctx.Err(), map[string]error{"fails": io.EOF}[ending])
				})
			}()
			cancel()
		}
		test.Equal(t, []any{ending, s.count("orders")}, []any{ending, i + 1})
	}
}

func TestDurableTransactionWhoseCommitIsInDoubtCommitsOnce(t *testing.T) {
	d := openDatabase(t, "postgresql")
	l := pgxLayer(t, d, "")
	for _, fault := range []string{"answer", "request"} {
		d.observe(schemas[d.name].Reset...)
		d.commitFault.Store(fault)
		value, err := l.caller(t, "durable")((&script{emptyDatabase: d, t: t}).body("first", []any{"insert", "a"}))
		test.Equal(t, []any{value, err, d.rows(), d.commitFault.Load() == fault}, []any{"first", nil, []string{"a"}, false})
	}
}
