package integration

// The tests of "Two statements" in conformance/receipts/README.md.

import (
	"cmp"
	"context"
	"io"
	"net"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelsql"
)

var sentWithoutSemel = regexp.MustCompile(`(?i)^(begin|start transaction|commit)$|\bitems\b`)

// A statementLog has the first word of each statement that Semel adds.
type statementLog struct {
	mu    sync.Mutex
	words []string
}

func (l *statementLog) add(query string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !sentWithoutSemel.MatchString(query) {
		l.words = append(l.words, strings.Fields(query)[0])
	}
}

func (l *statementLog) take() (words string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	words, l.words = strings.Join(l.words, " "), nil
	return words
}

func (l *statementLog) TraceQueryStart(ctx context.Context, _ *pgx.Conn, query pgx.TraceQueryStartData) context.Context {
	l.add(query.SQL)
	return ctx
}

func (*statementLog) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

type loggedMySQL struct {
	net.Conn
	log *statementLog
}

// Write reads a packet: three bytes of length, a sequence number, the command and its text.
func (c loggedMySQL) Write(packet []byte) (int, error) {
	const comQuery, comPrepare = 0x03, 0x16
	if len(packet) > 5 && packet[3] == 0 && (packet[4] == comQuery || packet[4] == comPrepare) {
		c.log.add(string(packet[5:]))
	}
	return c.Conn.Write(packet)
}

var addedStatements = map[string]string{
	"postgresql": "INSERT INSERT",
	// Only a savepoint shows that these databases have not committed inside the handler.
	"sqlite": "INSERT SAVEPOINT RELEASE UPDATE",
	// Around the transaction, autocommit is read, turned off and restored.
	"mysql": "SELECT SET INSERT SAVEPOINT RELEASE UPDATE SET",
	// A Session cannot count rows, so it always locks and reads. The SET is the test's own.
	"session mysql": "SET SELECT INSERT SELECT UPDATE SAVEPOINT RELEASE UPDATE",
}

func countStatements(t *testing.T, layerName string, d *emptyDatabase, l layer) {
	for i, mode := range []string{"durable", "receipt", "durable"} {
		if mode == "receipt" && l.run == nil {
			continue
		}
		d.observe(schemas[d.name].Reset...)
		d.sent.take()
		test.Must(l.caller(t, mode)((&script{emptyDatabase: d, t: t}).body("", []any{"insert", "a"})))
		if i > 0 { // The first call also asks for the dialect.
			want := cmp.Or(addedStatements[layerName], addedStatements[d.name])
			if d.name == "postgresql" && mode != "durable" {
				want = "SELECT " + want // The limits come first.
			}
			test.Equal(t, d.sent.take(), want)
		}
		test.Equal(t, d.rows(), []string{"a"})
	}
}

func TestLimitsApplyOnlyToAnOwnTransaction(t *testing.T) {
	s := newShop(t)
	limit := func(ctx context.Context, tx semelsql.Tx) (value string, err error) {
		err = tx.QueryRowContext(ctx, "SHOW lock_timeout").Scan(&value)
		return value, err
	}
	test.Equal(t, test.Must(semelsql.Run(t.Context(), s.Receipts, test.Params(), limit)).Value, "10s")
	durable := test.Must(semel.NewDurable(s.Client, test.Params().Operation+".durable", func(ctx context.Context, _ int) (string, error) {
		return semelsql.Transaction(ctx, s.Receipts, "read", limit)
	}))
	test.Equal(t, test.Must(durable.Call(t.Context(), semel.Caller{Key: "k", Principal: "ann"}, 1)), "10s")
	s.crash("receipt")
	test.Must(s.Client.Settle(t.Context(), s.params.ID(), s.Resolver(s.params.Operation))) // leaves a fence row
	test.Equal(t, test.Must(semelsql.Run(t.Context(), s.Receipts, s.params, limit)).Value, "10s")
	tx := s.begin()
	defer tx.Rollback()
	test.Equal(t, test.Must(semelsql.Join(t.Context(), s.Receipts, tx, test.Params(), limit)).Value, "0")
}

func TestEarlyCommitIsNoticedWithoutASavepoint(t *testing.T) {
	s := newShop(t)
	for _, commit := range []string{"/**/ COMMIT", "/**/ COMMIT AND CHAIN"} {
		for _, next := range []string{"SELECT 1", "SELECT 1/0"} {
			for _, ending := range []error{nil, io.EOF, semelsql.ErrDeclined} {
				s.params.Key += "x"
				_, err := s.order(statement(commit), func(tx semelsql.Tx) error { statement(next)(tx); return ending })
				test.HasCode(t, err, semel.CodeIndeterminate)
				test.HasCode(t, errOf(s.order()), semel.CodeNotStored)
			}
		}
	}
	test.Equal(t, s.count("orders"), 12)
}
