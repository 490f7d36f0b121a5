package integration

import (
	"database/sql"
	"io"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelsql"
)

func errOf[T any](_ T, err error) error { return err }

func onEachDatabase(t *testing.T, check func(*testing.T, *shop)) {
	for name, open := range map[string]func(*testing.T) *shop{"postgres": newShop, "mysql": newMySQLShop} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := open(t)
			s.params.Wait = time.Minute
			check(t, s)
		})
	}
}

func (s *shop) begin() *sql.Tx { return test.Must(s.DB.BeginTx(s.t.Context(), nil)) }

func (s *shop) join(tx semelsql.Tx, steps ...func(semelsql.Tx) error) (semel.Result[int], error) {
	return semelsql.Join(s.t.Context(), s.Receipts, tx, s.params, placeOrder(steps))
}

func (s *shop) state() semel.State {
	return test.Must(s.Client.Get(s.t.Context(), s.params.ID())).State
}

func TestJoinCompletesOnlyAfterTheCommit(t *testing.T) {
	onEachDatabase(t, func(t *testing.T, s *shop) {
		test.HasCode(t, errOf(s.join(s.DB)), semel.CodeMisconfigured)
		s.DB.SetMaxOpenConns(1)
		tx := s.begin()
		test.Must(s.join(tx))
		s.params.Wait = 0
		test.HasCode(t, errOf(s.join(tx)), semel.CodeInProgress)
		test.NoError(t, tx.Commit())
		test.Eventually(t, func() bool { return s.state() == semel.StateCompleted })
		s.expectOneOrder(true)
	})
}

func TestJoinRunsAgainAfterAnyRollback(t *testing.T) {
	onEachDatabase(t, func(t *testing.T, s *shop) {
		for _, work := range []func(*sql.Tx){
			func(tx *sql.Tx) { test.Must(s.join(tx)); tx.Rollback() },
			func(tx *sql.Tx) { tx.Exec("SAVEPOINT a"); test.Must(s.join(tx)); tx.Exec("ROLLBACK TO SAVEPOINT a") },
			func(tx *sql.Tx) {
				test.HasCode(t, errOf(s.join(tx, statement("SELECT missing"))), semel.CodeNoEffect)
				test.NoError(t, tx.Commit())
			},
			func(tx *sql.Tx) {
				defer func() { test.Equal(t, recover(), "bug") }()
				s.join(tx, func(semelsql.Tx) error { panic("bug") })
			},
			func(tx *sql.Tx) { // A second claim finds the uncommitted receipt of the first.
				test.Must(s.join(tx))
				s.crash("receipt")
				test.Equal(t, test.Must(s.join(tx)).Replayed, true)
				tx.Rollback()
			},
		} {
			s.params.Key += "x"
			tx := s.begin()
			work(tx)
			tx.Commit()
			s.expectOneOrder(false)
			s.exec("DELETE FROM orders")
		}
	})
}

func TestHandlerCannotEndTheTransaction(t *testing.T) {
	onEachDatabase(t, func(t *testing.T, s *shop) {
		for _, query := range []string{"commit", " ROLLBACK;", "START TRANSACTION", "-- undo\nROLLBACK", "SELECT 1; ROLLBACK"} {
			ignoringErrors := func(tx semelsql.Tx) error { statement(query)(tx); statement(insertOrder)(tx); return nil }
			test.HasCode(t, errOf(s.order(ignoringErrors)), semel.CodeNoEffect)
		}
		test.Equal(t, s.count("orders"), 0)
		fail := func(semelsql.Tx) error { return io.EOF }
		test.HasCode(t, errOf(s.order(statement("/* unnoticed */ COMMIT"), fail)), semel.CodeIndeterminate)
		test.HasCode(t, errOf(s.order()), semel.CodeNotStored)
		test.Equal(t, s.count("orders"), 1)
	})
}

func TestSettlerWaitsForTheOwnersTransaction(t *testing.T) {
	onEachDatabase(t, func(t *testing.T, s *shop) {
		owner := s.through(semel.Config{RecordTimeout: 50 * time.Millisecond, WrapTransport: test.Drop("complete")})
		tx := s.begin()
		test.Must(owner.join(tx))
		s.crash("receipt")
		time.AfterFunc(300*time.Millisecond, func() { tx.Commit() })
		test.Equal(t, test.Must(s.Client.Settle(t.Context(), s.params.ID(), s.Resolver(s.params.Operation))), semel.VerdictCompleted)
		s.expectOneOrder(true)
	})
}
