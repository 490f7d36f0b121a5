package integration

import (
	"database/sql"
	"testing"
	"time"

	_ "github.com/go-sql-driver/mysql"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelsql"
)

func newMySQLShop(t *testing.T) *shop {
	s := &shop{t: t, params: test.Params(), Receipts: &semelsql.Receipts{DB: test.MySQL(t), Client: test.Client(t, semel.Config{})}}
	s.exec(semelsql.SchemaMySQL)
	s.exec("CREATE TABLE orders (id serial)")
	s.params.Lease = time.Minute
	return s
}

func TestMySQLTableMustBeInnoDB(t *testing.T) {
	s := newMySQLShop(t)
	for _, c := range [][2]string{{"ALTER TABLE semel_receipts ENGINE=MyISAM", "InnoDB"}, {"DROP TABLE semel_receipts", "SchemaMySQL"}} {
		s.exec(c[0])
		test.Mentions(t, errOf(s.order()), c[1])
	}
	test.Equal(t, s.count("orders"), 0)
}

func TestMySQLOldSnapshotSeesTheReceipt(t *testing.T) {
	s := newMySQLShop(t)
	tx := s.begin()
	test.NoError(t, tx.QueryRow("SELECT count(*) FROM semel_receipts").Scan(new(int)))
	s.crashAfterCommit()
	result, err := s.join(tx)
	if err != nil { // With innodb_snapshot_isolation, the server refuses the lock instead.
		test.Mentions(t, err, "1020")
	}
	test.Equal(t, result.Replayed, err == nil)
	tx.Commit()
	s.params.Wait = time.Minute
	s.expectOneOrder(true)
}

func TestMySQLSwallowedDeadlockWritesNothing(t *testing.T) {
	s, calls := newMySQLShop(t), 0
	s.exec("CREATE TABLE stock (id int PRIMARY KEY) SELECT 1 AS id UNION SELECT 2")
	rival := s.begin()
	for id := 3; id <= 100; id++ { // The smaller transaction is the victim.
		test.Must(rival.Exec("INSERT INTO stock VALUES (?)", id))
	}
	test.NoError(t, errOf(s.order(func(tx semelsql.Tx) error {
		if calls++; calls == 1 {
			test.NoError(t, statement("DELETE FROM stock WHERE id = 1")(tx))
			go func(rival *sql.Tx) { rival.Exec("DELETE FROM stock WHERE id = 1"); rival.Rollback() }(rival)
			test.Mentions(t, statement("DELETE FROM stock WHERE id = 3")(tx), "1213")
			statement(insertOrder)(tx)
		}
		return nil
	})))
	test.Equal(t, calls, 2)
	s.expectOneOrder(true)
}
