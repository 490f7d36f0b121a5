package integration

import (
	"context"
	"database/sql"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelpgx"
	"github.com/semel-db/semel/clients/go/semelsql"
)

// pgxSession and sqlSession stand for libraries that have no package.
type (
	pgxSession struct{ pgx.Tx }
	sqlSession struct{ *sql.Tx }
)

func (s pgxSession) Query(ctx context.Context, query string, args ...any) (semelsql.Rows, error) {
	return s.Tx.Query(ctx, query, args...)
}

func (s sqlSession) Query(ctx context.Context, query string, args ...any) (semelsql.Rows, error) {
	return s.QueryContext(ctx, query, args...)
}
func (s sqlSession) Commit(context.Context) error   { return s.Tx.Commit() }
func (s sqlSession) Rollback(context.Context) error { return s.Tx.Rollback() }

func (s *shop) sessions() *semelsql.Database[pgxSession] {
	config := test.Must(pgxpool.ParseConfig(""))
	config.ConnConfig = s.config
	pool := test.Must(pgxpool.NewWithConfig(s.t.Context(), config))
	s.t.Cleanup(pool.Close)
	return semelsql.NewDatabase(func(ctx context.Context) (pgxSession, error) {
		tx, err := pool.Begin(ctx)
		return pgxSession{tx}, err
	})
}

func TestDurableTransactionOfAnyLibrarySurvivesACrash(t *testing.T) {
	s, runs := newShop(t), 0
	db := s.sessions()
	f := test.Must(semel.NewDurable(s.Client, "checkout", func(ctx context.Context, declines bool) (int, error) {
		return semelsql.TransactionIn(ctx, db, "order", func(ctx context.Context, tx pgxSession) (id int, err error) {
			runs++
			if err = tx.QueryRow(ctx, "INSERT INTO orders VALUES (DEFAULT) RETURNING id").Scan(&id); declines {
				err = semel.Declined(nil)
			}
			return id, err
		})
	}))
	for key, want := range map[string]semel.Code{"accepted": "", "declined": semel.CodeDeclined} {
		test.Store(t).CrashAfterEffect()
		for _, code := range []semel.Code{semel.CodePending, want, want} {
			_, err := f.Call(t.Context(), semel.Caller{Key: key, Principal: "ann"}, want != "")
			test.HasCode(t, err, code)
		}
	}
	test.Equal(t, []int{runs, s.count("orders")}, []int{2, 1})

	_, err := semelsql.Run(t.Context(), s.Receipts, s.params, func(ctx context.Context, _ semelsql.Tx) (int, error) {
		return f.Call(ctx, semel.Caller{Key: "inside", Principal: "ann"}, false)
	})
	test.Mentions(t, err, "outside the transaction")
}

func TestOldReceiptsAreDeletedWhereverTheWorkerIs(t *testing.T) {
	defer func(delay time.Duration) { call.FirstCleanUpDelay = delay }(call.FirstCleanUpDelay)
	call.FirstCleanUpDelay = 0
	for name, start := range map[string]func(*testing.T, *shop, *semel.Client){
		"a worker that runs no step": func(_ *testing.T, s *shop, client *semel.Client) {
			semelsql.New(client, s.DB)
			client.StartWorker()
		},
		"the same with pgx": func(t *testing.T, s *shop, client *semel.Client) {
			config := test.Must(pgxpool.ParseConfig(""))
			config.ConnConfig = s.config
			pool := test.Must(pgxpool.NewWithConfig(t.Context(), config))
			t.Cleanup(pool.Close)
			semelpgx.New(client, pool)
			client.StartWorker()
		},
		"steps without a worker": func(t *testing.T, s *shop, client *semel.Client) {
			db := s.sessions()
			f := test.Must(semel.NewDurable(client, "checkout", func(ctx context.Context, _ int) (int, error) {
				return semelsql.TransactionIn(ctx, db, "order", func(context.Context, pgxSession) (int, error) { return 0, nil })
			}))
			test.Must(f.Call(t.Context(), semel.Caller{Key: "k", Principal: "ann"}, 0))
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t)
			s.exec(`INSERT INTO semel_receipts (id, fence, touched_at)
				VALUES (repeat('a', 64), 0, now() - interval '31 days'), (repeat('b', 64), 0, now() - interval '29 days')`)
			start(t, s, test.Client(t, semel.Config{}))
			test.Eventually(t, func() bool { return s.count("semel_receipts WHERE id = repeat('a', 64)") == 0 })
			test.Equal(t, s.count("semel_receipts WHERE id = repeat('b', 64)"), 1)
		})
	}
}

func TestDurableSessionInMySQLNeedsAutocommitOff(t *testing.T) {
	pool := test.MySQL(t)
	pool.SetMaxOpenConns(1)
	test.Must(pool.Exec(semelsql.SchemaMySQL))
	db := semelsql.NewDatabase(func(ctx context.Context) (sqlSession, error) {
		tx, err := pool.BeginTx(ctx, nil)
		return sqlSession{tx}, err
	})
	f := test.Must(semel.NewDurable(test.Client(t, semel.Config{}), "checkout", func(ctx context.Context, n int) (int, error) {
		return semelsql.TransactionIn(ctx, db, "order", func(context.Context, sqlSession) (int, error) { return n, nil })
	}))
	_, err := f.Call(t.Context(), semel.Caller{Key: "k", Principal: "ann"}, 7)
	test.Mentions(t, err, "set autocommit=0")
	test.Must(pool.Exec("SET autocommit = 0"))
	test.Equal(t, test.Must(f.Call(t.Context(), semel.Caller{Key: "k", Principal: "ann"}, 7)), 7)
}

func TestDurableStepInsideAnotherIsRefused(t *testing.T) {
	s, charges := newShop(t), 0
	f := test.Must(semel.NewDurable(s.Client, "checkout", func(outer context.Context, _ int) (int, error) {
		return semelsql.Transaction(outer, s.Receipts, "order", func(ctx context.Context, tx semelsql.Tx) (int, error) {
			if _, err := semel.Once(outer, "charge", func(context.Context) (int, error) { charges++; return 0, nil }); err != nil {
				return 0, err
			}
			return placeOrder(nil)(ctx, tx)
		})
	}))
	test.Mentions(t, errOf(f.Call(t.Context(), semel.Caller{Key: "k", Principal: "ann"}, 0)), "inside the step")
	test.Equal(t, []int{charges, s.count("orders")}, []int{0, 0})
}
