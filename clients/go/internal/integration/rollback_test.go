package integration

// MySQL can roll back a transaction and carry on, so that a handler which ignores the error writes outside it.

import (
	"context"
	"database/sql"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelsql"
)

// Each of these runs into a conflict on row 1, ignores the error, and inserts an order.
var ignoring = map[string]func(context.Context, semelsql.Tx){
	"exec": func(ctx context.Context, tx semelsql.Tx) {
		tx.ExecContext(ctx, "UPDATE stock SET count = count - 1")
		tx.ExecContext(ctx, insertOrder)
	},
	"scan": func(ctx context.Context, tx semelsql.Tx) {
		tx.QueryRowContext(ctx, "SELECT count FROM stock FOR UPDATE").Scan(new(int))
		tx.ExecContext(ctx, insertOrder)
	},
	"prepared": func(ctx context.Context, tx semelsql.Tx) {
		update := test.Must(tx.PrepareContext(ctx, "UPDATE stock SET count = count - 1"))
		insert := test.Must(tx.PrepareContext(ctx, "INSERT INTO orders VALUES (DEFAULT)"))
		update.Exec()
		insert.Exec()
	},
}

// A conflict is set up inside the handler's transaction, and lasts until its function is called.
type conflict func(*shop, semelsql.Tx) (end func())

func lockTimeout(s *shop, tx semelsql.Tx) func() {
	test.NoError(s.t, statement("SET innodb_lock_wait_timeout = 0")(tx))
	rival := s.begin()
	test.Must(rival.Exec("UPDATE stock SET count = count + 1"))
	return func() { rival.Rollback(); statement("SET innodb_lock_wait_timeout = DEFAULT")(tx) }
}

func changedRow(s *shop, tx semelsql.Tx) func() {
	test.NoError(s.t, statement("SET innodb_snapshot_isolation = ON")(tx))
	test.NoError(s.t, statement("SELECT * FROM stock")(tx))
	s.exec("UPDATE stock SET count = count + 1")
	return func() {}
}

func newStockShop(t *testing.T) *shop {
	s := newMySQLShop(t)
	s.exec("CREATE TABLE stock (id int PRIMARY KEY, count int) SELECT 1 AS id, 5 AS count")
	s.params.Wait = time.Minute
	return s
}

// firstConflicts returns a handler whose first call meets the conflict.
func (s *shop) firstConflicts(begin conflict, work func(context.Context, semelsql.Tx)) func(context.Context, semelsql.Tx) (int, error) {
	calls := 0
	return func(ctx context.Context, tx semelsql.Tx) (int, error) {
		if calls++; calls == 1 {
			defer begin(s, tx)()
		}
		work(ctx, tx)
		return calls, nil
	}
}

func checkRollback(t *testing.T, begin conflict) {
	for name, work := range ignoring {
		t.Run(name, func(t *testing.T) {
			s := newStockShop(t)
			result, err := semelsql.Run(t.Context(), s.Receipts, s.params, s.firstConflicts(begin, work))
			test.NoError(t, err)
			test.Equal(t, []int{result.Value, s.count("orders")}, []int{2, 1})
		})
		if name == "prepared" {
			continue // See TestMySQLJoinRefusesPreparedStatements.
		}
		t.Run(name+" joined", func(t *testing.T) {
			s := newStockShop(t)
			handler, tx := s.firstConflicts(begin, work), s.begin()
			test.HasCode(t, errOf(semelsql.Join(t.Context(), s.Receipts, tx, s.params, handler)), semel.CodeNoEffect)
			test.Equal(t, tx.Commit(), sql.ErrTxDone)
			tx = s.begin()
			test.Must(semelsql.Join(t.Context(), s.Receipts, tx, s.params, handler))
			test.NoError(t, tx.Commit())
			test.Equal(t, s.count("orders"), 1)
		})
	}
}

func TestMySQLIgnoredChangedRowWritesOnce(t *testing.T) {
	if os.Getenv("SEMEL_TEST_MYSQL_SERVER") == "mysql" {
		t.Skip("only MariaDB has snapshot conflicts")
	}
	checkRollback(t, changedRow)
}

// The setting cannot change while a server runs, so this test runs itself again beside a server of its own.
func TestMySQLIgnoredLockTimeoutWritesOnce(t *testing.T) {
	var rollsBack bool
	test.NoError(t, test.MySQL(t).QueryRow("SELECT @@innodb_rollback_on_timeout").Scan(&rollsBack))
	if rollsBack {
		checkRollback(t, lockTimeout)
		return
	}
	if os.Getenv("MARIADB_OPTIONS") != "" {
		t.Fatal("the server ignored MARIADB_OPTIONS")
	}
	t.Parallel()
	// Here only the statement is undone, and the handler may carry on.
	s := newStockShop(t)
	result := test.Must(semelsql.Run(t.Context(), s.Receipts, s.params, s.firstConflicts(lockTimeout, ignoring["exec"])))
	test.Equal(t, []int{result.Value, s.count("orders")}, []int{1, 1})

	again := exec.Command(filepath.Join(test.Root(), "scripts/with-mysql"), os.Args[0], "-test.run=^"+t.Name()+"$")
	again.Env = append(again.Environ(), "MARIADB_OPTIONS=--innodb-rollback-on-timeout")
	again.Stdout, again.Stderr = t.Output(), t.Output()
	test.NoError(t, again.Run())
}

func TestMySQLJoinRefusesPreparedStatements(t *testing.T) {
	s := newMySQLShop(t)
	prepare := func(tx semelsql.Tx) error { return errOf(tx.PrepareContext(t.Context(), insertOrder)) }
	tx := s.begin()
	_, err := semelsql.Join(t.Context(), s.Receipts, tx, s.params, placeOrder([]func(semelsql.Tx) error{prepare}))
	test.Mentions(t, err, "run them directly")
	test.Must(s.join(tx))
	test.NoError(t, tx.Commit())
	test.Equal(t, s.count("orders"), 1)
}

func TestMySQLConnectionGetsItsAutocommitBack(t *testing.T) {
	s := newMySQLShop(t)
	s.DB.SetMaxOpenConns(1)
	ctx, cancel := context.WithCancel(t.Context())
	for _, then := range []func(semelsql.Tx) error{
		statement("SELECT missing"),
		func(semelsql.Tx) error { cancel(); return nil },
	} {
		test.HasCode(t, errOf(semelsql.Run(ctx, s.Receipts, s.params, placeOrder([]func(semelsql.Tx) error{then}))), semel.CodeNoEffect)
		test.Equal(t, []int{s.count("orders"), s.count("DUAL WHERE @@autocommit")}, []int{0, 1})
	}
	s.expectOneOrder(false)
	test.Equal(t, s.count("DUAL WHERE @@autocommit"), 1)
}

func TestMySQLKeepsTheWritesAfterDDL(t *testing.T) {
	s := newMySQLShop(t)
	test.HasCode(t, errOf(s.order(statement("CREATE TABLE log (id int)"), statement(insertOrder))), semel.CodeIndeterminate)
	test.HasCode(t, errOf(s.order()), semel.CodeNotStored)
	test.Equal(t, s.count("orders"), 2)
}

// A procedure hides its ROLLBACK from the guard, and each of these statements then commits the order that follows it.
func TestMySQLWritesAfterAnUnseenRollbackAreNotRepeated(t *testing.T) {
	s, orders := newMySQLShop(t), 0
	s.Client = test.DirectClient(t) // The kit's client would fail the test for a result that is not stored.
	s.params.Wait = time.Minute     // The end of a joined transaction is reported in the background.
	s.exec("CREATE PROCEDURE roll_back() ROLLBACK")
	s.exec("CREATE PROCEDURE finish() COMMIT")
	for _, commit := range []string{"/* done */ COMMIT", "CALL finish()", "DROP TABLE IF EXISTS missing", "SET autocommit = 1"} {
		for _, ending := range []string{"returns", "fails", "panics"} {
			handler := func(_ context.Context, tx semelsql.Tx) (int, error) {
				for _, query := range []string{"CALL roll_back()", insertOrder, commit, "SELECT 1"} {
					test.NoError(t, statement(query)(tx))
				}
				if ending == "panics" {
					panic("a bug")
				}
				return 0, map[string]error{"fails": io.EOF}[ending]
			}
			for mode, run := range map[string]func(){
				"own": func() { semelsql.Run(t.Context(), s.Receipts, s.params, handler) },
				"joined": func() {
					tx := s.begin()
					defer tx.Rollback()
					semelsql.Join(t.Context(), s.Receipts, tx, s.params, handler)
				},
			} {
				s.params.Key = mode + ", " + commit + ", " + ending
				for range 2 {
					func() { defer func() { _ = recover() }(); run() }()
				}
				orders++
				test.Equal(t, []any{s.params.Key, s.count("orders")}, []any{s.params.Key, orders})
				test.HasCode(t, errOf(s.order()), semel.CodeNotStored)
			}
		}
	}
}

func TestMySQLSessionThatWritesAfterARollbackIsHeld(t *testing.T) {
	s := newMySQLShop(t)
	s.DB.SetMaxIdleConns(0) // The other statements need autocommit.
	db := semelsql.NewDatabase(func(context.Context) (sqlSession, error) {
		tx := test.Must(s.DB.Begin())
		return sqlSession{tx}, errOf(tx.Exec("SET autocommit = 0"))
	})
	f := test.Must(semel.NewDurable(test.DirectClient(t), s.params.Operation, func(ctx context.Context, ending string) (int, error) {
		return semelsql.TransactionIn(ctx, db, "order", func(_ context.Context, tx sqlSession) (int, error) {
			for _, query := range []string{"ROLLBACK", insertOrder, "COMMIT"} {
				test.Must(tx.Exec(query))
			}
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
