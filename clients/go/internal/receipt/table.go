package receipt

import (
	"context"
	"encoding/json"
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

// storedDigest picks the fingerprint that every retry shares, if there are several.
func storedDigest(fingerprints []fingerprint.Fingerprint) []byte {
	const httpScheme = 2
	i := slices.IndexFunc(fingerprints, func(f fingerprint.Fingerprint) bool { return f.Scheme == httpScheme || f.Scheme == call.FilledScheme })
	return fingerprints[max(0, i)].Digest[:]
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
	if err == nil && t.dialect.limits != "" {
		err = t.exec(ctx, t.dialect.limits)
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
		if sqlState(err) == undefinedTable || sqliteSays(err, "no such table") {
			return row, fmt.Errorf("create the receipts table with semelsql.Schema: %w", err)
		}
		return row, fmt.Errorf("reading the receipt: %w", err)
	}
	if outcome != nil {
		row.outcome = &semel.Outcome{}
		if err := json.Unmarshal(outcome, row.outcome); err != nil {
			return row, fmt.Errorf("the receipt %s is damaged: %w", id, err)
		}
	}
	return row, nil
}

// write stores an outcome in a locked receipt.
func (t table) write(ctx context.Context, claim *semel.Claim, digest []byte, outcome semel.Outcome) error {
	stored, err := json.Marshal(outcome)
	if err != nil {
		return err
	}
	if t.dialect == Postgres {
		return t.exec(ctx, upsertSQL, claim.DownstreamKey, int64(claim.Fence), digest, stored)
	}
	return t.exec(ctx, writeSQL, int64(claim.Fence), digest, stored, claim.DownstreamKey)
}

var savepoints atomic.Uint64

// savepoint sets a savepoint with a new name, because in MySQL a nested one would replace its namesake.
func (t table) savepoint(ctx context.Context) (name string, err error) {
	name = fmt.Sprint("SAVEPOINT semel_", savepoints.Add(1))
	return name, t.exec(ctx, name)
}
