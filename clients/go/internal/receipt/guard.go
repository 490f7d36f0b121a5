package receipt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"sync"
)

var (
	endsTransaction = regexp.MustCompile(
		`(?i)^\s*(start\s+transaction\b|(begin|commit|end|abort|rollback)(\s+(work|transaction))?(\s+and\b|\s*(;|$)))`)

	errEndsTransaction = errors.New("a handler must not begin, commit or roll back a transaction; return an error instead")
	errTransactionLost = errors.New("the transaction ended inside the handler, so some of its writes may have committed")
	errServerRollback  = errors.New("the database rolled back the transaction, as after a deadlock or a lock timeout")
	errPrepared        = errors.New("in SQLite, and inside your own MySQL transaction, a handler cannot prepare statements, " +
		"because they would commit by themselves after a rollback; run them directly")
)

// A Guard watches one call of a handler, and refuses statements that would run outside its transaction. The driver's
// adapter calls Check before each statement, and Note after it.
type Guard struct {
	tx    Tx
	table table
	pool  any
	// autocommits is set in SQLite, and in a MySQL transaction that the caller began. Once the database has rolled that
	// back, each further statement commits by itself.
	autocommits bool

	mu      sync.Mutex
	broken  error
	lastErr error // of the last statement that failed for a reason of its own
	unsure  bool  // the server may have rolled back since the last check
	// mayCommit is set once a statement may have run that could commit the writes that follow a rollback.
	mayCommit bool
}

// Tx returns the transaction without the guard.
func (g *Guard) Tx() Tx { return g.tx }

// Bypass returns the driver's own transaction for a handler whose statements the guard will not see.
func (g *Guard) Bypass() any {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.mayCommit = true
	return g.tx.Native()
}

// Refuse makes the attempt fail, even if the handler ignores the error that it returns.
func (g *Guard) Refuse(err error) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.broken == nil {
		g.broken = err
	}
	return g.broken
}

// Check returns why a statement must not run. The attempt then fails, even if the handler ignores the error.
func (g *Guard) Check(ctx context.Context, query string) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case g.broken != nil:
	case endsTransaction.MatchString(query), rollsBack(query, g.table.dialect.IsMySQL()):
		g.broken = errEndsTransaction
	case g.table.dialect == SQLite && g.unsure:
		err := g.table.exec(ctx, "BEGIN") // It succeeds only outside a transaction.
		if g.unsure = !sqliteSays(err, "within a transaction"); g.unsure {
			g.broken = cmp.Or(err, errServerRollback)
		}
	case g.autocommits && g.unsure:
		// Outside a transaction, a savepoint does not outlive its statement. Unlike a query, it leaves FOUND_ROWS() alone.
		savepoint, err := g.table.savepoint(ctx)
		if err == nil {
			err = g.table.exec(ctx, "RELEASE "+savepoint)
		}
		if g.unsure = err != nil; !isSavepointGone(err) {
			return err
		}
		g.broken = errServerRollback
	}
	if g.broken == nil && g.table.dialect.IsMySQL() {
		g.mayCommit = g.mayCommit || mayCommitOnMySQL(query)
	}
	return g.broken
}

// CheckPrepare is Check for a statement that will run where the guard cannot see it.
func (g *Guard) CheckPrepare(ctx context.Context, query string) error {
	if g.autocommits {
		return g.Refuse(errPrepared)
	}
	return g.Check(ctx, query)
}

// Note takes a statement's error, if any, and returns it.
func (g *Guard) Note(err error) error {
	if err == nil || sqlState(err) == failedTransaction {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.lastErr, g.unsure = err, true; rolledBackByMySQL(err) {
		g.broken = err
		rollBack(context.Background(), g.tx) // stops prepared statements too
	}
	return err
}

// NoteQuery is Note for a query whose rows can still bring an error that the guard will not see.
func (g *Guard) NoteQuery(err error) error {
	g.mu.Lock()
	g.unsure = true
	g.mu.Unlock()
	return g.Note(err)
}

// missedNothing reports whether no write can have committed after a rollback. In PostgreSQL, pgx's Conn gets past the guard.
func (g *Guard) missedNothing() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.table.dialect != Postgres && !g.mayCommit && (!g.autocommits || g.unsure)
}

// withCause adds the error that ended the transaction, which the handler may have ignored.
func (g *Guard) withCause(err error) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.lastErr == nil {
		return err
	}
	return fmt.Errorf("%w; then: %w", g.lastErr, err)
}
