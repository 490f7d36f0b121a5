package receipt

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/call"
)

const (
	writeSQL = `UPDATE semel_receipts SET fence = ?, fingerprint = ?, outcome = ? WHERE id = ?`
	fenceSQL = `UPDATE semel_receipts SET fence = ? WHERE id = ?`
	readSQL  = `SELECT fence, fingerprint, outcome FROM semel_receipts WHERE id = ?`

	// Under SERIALIZABLE, an UPDATE takes a predicate lock, so unrelated requests would fail each other.
	upsertSQL = `INSERT INTO semel_receipts (id, fence, touched_at) VALUES (?, 0, now())
ON CONFLICT (id) DO UPDATE SET fence = ?, fingerprint = ?, outcome = ?`
)

// provisional is the outcome while the handler runs. If the handler commits early, as DDL does in MySQL, this keeps it
// from running again.
var provisional, _ = json.Marshal(semel.NotStored()) // It is a constant, so this cannot fail.

// A receipt is a row of the table. Without an outcome it is a fence row, which stops attempts with a lower fence.
type receipt struct {
	fence   uint64
	digest  []byte
	outcome *semel.Outcome
}

func (r receipt) matches(fingerprints []fingerprint.Fingerprint) bool {
	return slices.ContainsFunc(fingerprints, func(f fingerprint.Fingerprint) bool {
		return slices.Equal(f.Digest[:], r.digest)
	})
}

func (r receipt) completed(ctx context.Context, record *semel.Record) semel.Resolution {
	if semel.QuestionFromContext(ctx).DownstreamKey == record.DownstreamKey {
		call.Cite(ctx, call.Citation{ReceiptFence: r.fence})
	}
	return semel.Resolution{Verdict: semel.VerdictCompleted, Evidence: "its receipt committed", Outcome: r.outcome}
}

// A table is semel_receipts, as a transaction or the pool sees it.
type table struct {
	db      Conn
	dialect *Dialect
}

func (r *Receipts) table(ctx context.Context, db Conn) (table, error) {
	dialect, err := r.Database.Dialect(ctx, db)
	return table{db, dialect}, err
}

// begin starts a transaction, which the caller must end.
func (r *Receipts) begin(ctx context.Context, purpose Purpose) (Tx, table, error) {
	tx, err := r.Database.Begin(ctx, purpose)
	if err != nil {
		return nil, table{}, err
	}
	t, err := r.table(ctx, tx)
	if err == nil && t.dialect == Postgres && purpose == ForSettling { // An attempt sets its own limits.
		err = t.exec(ctx, limitsOnPostgres)
	}
	if err != nil {
		rollBack(ctx, tx)
	}
	return tx, t, err
}

func (t table) exec(ctx context.Context, query string, args ...any) error {
	_, err := t.db.Exec(ctx, t.dialect.bind(query), args...)
	return err
}

// lock creates a receipt if it is missing, locks it and reads it.
func (t table) lock(ctx context.Context, id string) (row receipt, err error) {
	if t.dialect.insert != "" {
		if err := t.exec(ctx, t.dialect.insert, id); err != nil {
			return row, fmt.Errorf("locking the receipt: %w", err)
		}
	}
	return t.read(ctx, t.dialect.lock, id)
}

func (t table) read(ctx context.Context, query, id string) (row receipt, err error) {
	var outcome []byte
	if err := t.db.QueryRow(ctx, t.dialect.bind(query), id).Scan(&row.fence, &row.digest, &outcome); err != nil {
		return row, tableError("reading", err)
	}
	if outcome != nil {
		row.outcome = &semel.Outcome{}
		if err := json.Unmarshal(outcome, row.outcome); err != nil {
			return row, fmt.Errorf("the receipt %s is damaged: %w", id, err)
		}
	}
	return row, nil
}

func tableError(action string, err error) error {
	if sqlState(err) == undefinedTable || sqliteSays(err, "no such table") {
		return fmt.Errorf("create the receipts table with semelsql.Schema: %w", err)
	}
	return fmt.Errorf("%s the receipt: %w", action, err)
}

func (t table) countsRows() bool {
	_, isUncounted := t.db.(Uncounted)
	return !isUncounted
}

// create writes a new key's provisional receipt in one statement. If it reports false, the key may have a row. The
// transaction's id is 0 unless the receipt is new, and in a PostgreSQL transaction that this package owns.
func (t table) create(ctx context.Context, claim *call.Grant, digest []byte, ownsTx bool) (isNew bool, txID int64, err error) {
	query, args := t.dialect.create, []any{claim.DownstreamKey, int64(claim.Fence), digest, provisional}
	if t.dialect == Postgres && ownsTx {
		query = createWithLimits
	}
	if !t.dialect.IsMySQL() {
		err = t.db.QueryRow(ctx, t.dialect.bind(query), args...).Scan(&txID)
		isNew = err == nil
	} else if t.countsRows() {
		var rows int64
		if rows, err = t.db.Exec(ctx, query, args...); err == nil && rows < 1 {
			err = errors.New("the MySQL driver does not count affected rows; use semelsql.TransactionIn")
		}
		isNew = rows == 1
	}
	if err != nil && !errors.Is(err, sql.ErrNoRows) {
		return false, 0, tableError("locking", err)
	}
	return isNew, txID, nil
}

// takeOver turns a locked fence row into a provisional receipt.
func (t table) takeOver(ctx context.Context, claim *call.Grant, digest []byte) error {
	if t.dialect == Postgres {
		return t.exec(ctx, upsertSQL, claim.DownstreamKey, int64(claim.Fence), digest, provisional)
	}
	return t.exec(ctx, writeSQL, int64(claim.Fence), digest, provisional, claim.DownstreamKey)
}

// finish replaces the provisional outcome. It fails if that is gone, or if the transaction is no longer the one from create.
func (t table) finish(ctx context.Context, claim *call.Grant, txID int64, outcome semel.Outcome) error {
	stored, err := json.Marshal(outcome)
	if err != nil {
		return err
	}
	id, fence, replaced := claim.DownstreamKey, int64(claim.Fence), false
	if t.dialect == Postgres {
		err = t.db.QueryRow(ctx, t.dialect.bind(finishOnPostgres), id, txID, stored, fence, provisional).Scan(&replaced)
	} else {
		var rows int64
		rows, err = t.db.Exec(ctx, t.dialect.finish, stored, id, fence, provisional)
		replaced = rows == 1 || !t.countsRows() // The handler's savepoint has shown that nothing was rolled back.
	}
	if errors.Is(err, sql.ErrNoRows) || err == nil && !replaced {
		return errTransactionLost
	}
	return err
}

var savepoints atomic.Uint64

// savepoint sets a savepoint with a new name, because in MySQL a nested one would replace its namesake.
func (t table) savepoint(ctx context.Context) (name string, err error) {
	name = fmt.Sprint("SAVEPOINT semel_", savepoints.Add(1))
	return name, t.exec(ctx, name)
}
