package receipt

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"

	"github.com/semel-db/semel/clients/go/internal/introspect"
)

// A Dialect has the SQL that differs between databases.
type Dialect struct {
	// create writes a provisional receipt, unless the key has a row.
	create string
	// finish replaces a provisional outcome. PostgreSQL uses finishOnPostgres.
	finish string
	// insert, if any, and then lock create a missing receipt, lock it and read it.
	insert, lock string
	// isOld compares a receipt's age with a number of seconds.
	isOld    string
	numbered bool
}

const (
	insertSQL = `INSERT INTO semel_receipts (id, fence, fingerprint, outcome, touched_at) `

	// limitsOnPostgres begins a transaction that this package owns. A paused process must not hold a receipt's lock for
	// ever, and an acknowledged commit must survive a crash. Only settings that are switched off are changed.
	limitsOnPostgres = `SELECT count(set_config(name, value, true)) FROM (VALUES
  ('lock_timeout', '10s'), ('idle_in_transaction_session_timeout', '60s'), ('synchronous_commit', 'on')
) AS settings (name, value) WHERE current_setting(name) IN ('0', 'off')`
	// The aggregate sets the limits before the insert waits for the row.
	createWithLimits = insertSQL + `SELECT ?, ?, ?, ?, now() FROM (` + limitsOnPostgres + `) AS limits
ON CONFLICT (id) DO NOTHING RETURNING txid_current()`
	// finishOnPostgres is an upsert for the same reason as upsertSQL. It writes only in the given transaction, unless that is 0.
	finishOnPostgres = `INSERT INTO semel_receipts AS r (id, fence, touched_at) SELECT ?, 0, now() WHERE ?::bigint IN (0, txid_current())
ON CONFLICT (id) DO UPDATE SET outcome = ? WHERE r.fence = ? AND r.outcome = ? RETURNING outcome IS NOT NULL`
)

var (
	// Postgres is the dialect of PostgreSQL.
	Postgres = &Dialect{
		create: insertSQL + `VALUES (?, ?, ?, ?, now()) ON CONFLICT (id) DO NOTHING RETURNING 0`,
		lock: `INSERT INTO semel_receipts (id, fence, touched_at) VALUES (?, 0, now())
ON CONFLICT (id) DO UPDATE SET touched_at = now() RETURNING fence, fingerprint, outcome`,
		isOld:    `touched_at < now() - ?::bigint * interval '1 second'`,
		numbered: true,
	}
	mysql = &Dialect{
		// Both always change touched_at, because a connection's flags decide whether an unchanged row counts as affected.
		create: insertSQL + `VALUES (?, ?, ?, ?, UTC_TIMESTAMP(6)) ON DUPLICATE KEY UPDATE touched_at = touched_at + INTERVAL 1 SECOND`,
		finish: `UPDATE semel_receipts SET outcome = ?, touched_at = touched_at + INTERVAL 1 SECOND WHERE id = ? AND fence = ? AND outcome = ?`,
		insert: `INSERT INTO semel_receipts (id, fence, touched_at) VALUES (?, 0, UTC_TIMESTAMP(6))
ON DUPLICATE KEY UPDATE touched_at = UTC_TIMESTAMP(6)`,
		// A plain SELECT can read an old snapshot under REPEATABLE READ.
		lock:  readSQL + " FOR UPDATE",
		isOld: `touched_at < UTC_TIMESTAMP(6) - INTERVAL ? SECOND`,
	}
	// SQLite is the dialect of SQLite 3.35 and later.
	SQLite = &Dialect{
		create: insertSQL + `VALUES (?, ?, ?, ?, CURRENT_TIMESTAMP) ON CONFLICT (id) DO NOTHING RETURNING 0`,
		finish: `UPDATE semel_receipts SET outcome = ? WHERE id = ? AND fence = ? AND outcome = ?`,
		lock:   strings.ReplaceAll(Postgres.lock, "now()", "CURRENT_TIMESTAMP"),
		isOld:  `touched_at < datetime('now', '-' || ? || ' seconds')`,
	}
)

// bind spells a query's placeholders.
func (d *Dialect) bind(query string) string {
	if !d.numbered {
		return query
	}
	parts := strings.Split(query, "?")
	for i := range len(parts) - 1 {
		parts[i] += fmt.Sprint("$", i+1)
	}
	return strings.Join(parts, "")
}

// IsMySQL reports whether the server is MySQL or MariaDB, where an error can end a transaction without failing later statements.
func (d *Dialect) IsMySQL() bool { return d == mysql }

// Detect asks the server for its dialect.
func Detect(ctx context.Context, db Conn) (*Dialect, error) {
	var version, engine string
	if err := db.QueryRow(ctx, "SELECT version()").Scan(&version); err != nil {
		if db.QueryRow(ctx, "SELECT sqlite_version()").Scan(&version) == nil {
			return SQLite, nil
		}
		return nil, fmt.Errorf("asking whether the database is PostgreSQL, MySQL, MariaDB or SQLite: %w", err)
	}
	if strings.IndexAny(version, "0123456789") != 0 {
		return Postgres, nil
	}
	const engineSQL = `SELECT engine FROM information_schema.tables
WHERE table_schema = database() AND table_name = 'semel_receipts'`
	switch err := db.QueryRow(ctx, engineSQL).Scan(&engine); {
	case errors.Is(err, sql.ErrNoRows):
		return nil, errors.New("create the receipts table with semelsql.SchemaMySQL")
	case err != nil:
		return nil, err
	case !strings.EqualFold(engine, "InnoDB"):
		return nil, fmt.Errorf("the receipts table uses %s; run ALTER TABLE semel_receipts ENGINE=InnoDB", engine)
	}
	return mysql, nil
}

const (
	// SQLSTATE codes.
	undefinedTable           = "42P01"
	serializationFailure     = "40001"
	deadlockDetected         = "40P01"
	noTransaction            = "25P01"
	failedTransaction        = "25P02"
	noSavepoint              = "3B001"
	raisedException          = "P0001"
	constraintViolationClass = "23"

	mysqlRecordChanged = 1020
	mysqlLockTimeout   = 1205
	mysqlDeadlock      = 1213
	mysqlNoSavepoint   = 1305
)

// sqlState returns the SQLSTATE of an error of pgx or lib/pq, or "".
func sqlState(err error) string {
	var coded interface{ SQLState() string }
	if errors.As(err, &coded) {
		return coded.SQLState()
	}
	return ""
}

// rolledBackByMySQL reports whether the server has ended the transaction, so that further statements commit by themselves.
func rolledBackByMySQL(err error) bool {
	return introspect.MySQLNumber(err) == mysqlDeadlock || introspect.MySQLNumber(err) == mysqlRecordChanged
}

// isLockTimeout reports an error of MySQL that ends the transaction if innodb_rollback_on_timeout is set.
func isLockTimeout(err error) bool { return introspect.MySQLNumber(err) == mysqlLockTimeout }

// IsTransient reports whether a transaction has rolled back, and may succeed if it is repeated.
func IsTransient(err error) bool {
	return sqlState(err) == serializationFailure || sqlState(err) == deadlockDetected ||
		rolledBackByMySQL(err) || errors.Is(err, errServerRollback)
}

// IsRollback reports whether an error of COMMIT proves that nothing was committed.
func IsRollback(err error) bool {
	return IsTransient(err) || sqlState(err) == raisedException || strings.HasPrefix(sqlState(err), constraintViolationClass)
}

// sqliteSays tells SQLite's errors apart, which mostly share one code.
func sqliteSays(err error, text string) bool {
	return err != nil && strings.Contains(err.Error(), text)
}

func isSavepointGone(err error) bool {
	return sqlState(err) == noTransaction || sqlState(err) == noSavepoint || introspect.MySQLNumber(err) == mysqlNoSavepoint ||
		sqliteSays(err, "no such savepoint")
}
