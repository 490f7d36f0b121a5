package integration

import (
	"bytes"
	"context"
	"crypto/rand"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/http/httputil"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelsql"
)

func TestMain(m *testing.M) { test.Main(m) }

// A shop has its own schema, and one key whose effect is a row in the table orders.
type shop struct {
	*semelsql.Receipts
	t         *testing.T
	params    semel.Params
	config    *pgx.ConnConfig
	connector driver.Connector
	// commitFault is "request" or "answer": what is lost of the next COMMIT.
	commitFault atomic.Value
}

func newShop(t *testing.T) *shop {
	address := os.Getenv("SEMEL_TEST_POSTGRES")
	if address == "" {
		test.Missing(t, "SEMEL_TEST_POSTGRES: run the tests under scripts/with-postgres")
	}
	s := &shop{t: t, params: test.Params()}
	schema, config := "go_"+strings.ToLower(rand.Text()), test.Must(pgx.ParseConfig(address))
	config.RuntimeParams["search_path"], config.TLSConfig = schema, nil
	config.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		return faultyConn{conn, &s.commitFault}, err
	}
	s.config, s.connector = config, stdlib.GetConnector(*config)
	s.Receipts = &semelsql.Receipts{Client: test.Client(t, semel.Config{}), DB: sql.OpenDB(s.connector)}
	s.exec("CREATE SCHEMA " + schema)
	t.Cleanup(func() { s.exec("DROP SCHEMA " + schema + " CASCADE"); s.DB.Close() })
	s.exec(semelsql.Schema)
	s.exec("CREATE TABLE orders (id serial UNIQUE DEFERRABLE INITIALLY DEFERRED)")
	s.params.Lease = time.Minute // outlasts a stall of the machine
	return s
}

func (s *shop) exec(query string) { test.Must(s.DB.Exec(query)) }

func (s *shop) count(table string) (rows int) {
	test.NoError(s.t, s.DB.QueryRow("SELECT count(*) FROM "+table).Scan(&rows))
	return rows
}

// order inserts a row, and then does any further steps in the same transaction.
func (s *shop) order(steps ...func(semelsql.Tx) error) (semel.Result[int], error) {
	return semelsql.Run(s.t.Context(), s.Receipts, s.params, placeOrder(steps))
}

func TestNextDeployFindsAReceiptWhoseReportWasLost(t *testing.T) {
	s := newShop(t)
	s.params.Request = struct{ Item, Coupon string }{Item: "tea"}
	test.Store(t).CrashAfterEffect()
	first := test.Must(s.order())
	s.params.Request = struct{ Item, Coupon, Note string }{Item: "tea"}
	test.Equal(t, test.Must(s.order()).Value, first.Value)
	test.Equal(t, s.count("orders"), 1)
}

// A request with a zero field, and the same as release 0.3.0 sent it: a map has only scheme 1.
var (
	typedOrder = struct{ Item, Coupon string }{Item: "tea"}
	plainOrder = test.Object{"Item": "tea", "Coupon": ""}
)

func TestRetryWritesAReceiptThatSettlesARecordWithoutScheme4(t *testing.T) {
	s := newShop(t)
	s.params.Request = plainOrder
	s.crash("receipt")
	s.params.Request = typedOrder
	s.crashAfterCommit()
	record := test.Must(s.Client.Get(t.Context(), s.params.ID()))
	resolution := test.Must(s.Resolver(s.params.Operation)(t.Context(), record))
	test.Equal(t, resolution.Verdict, semel.VerdictCompleted)
}

func TestRetryFindsAReceiptWithAnotherDigestOfTheRecord(t *testing.T) {
	s := newShop(t)
	s.params.Request = typedOrder
	s.crashAfterCommit()
	s.exec("DELETE FROM orders; DELETE FROM semel_receipts") // as if it had crashed before the commit
	s.params.Request = plainOrder
	s.crashAfterCommit()
	s.params.Request = struct{ Item, Coupon, Note string }{Item: "tea"}
	s.expectOneOrder(true)
}

func TestJoinedRetryCompletesWithTheDigestOfTheRecord(t *testing.T) {
	s := newShop(t)
	s.params.Request = plainOrder
	s.crash("receipt")
	s.params.Request = typedOrder
	tx := s.begin()
	test.Must(s.join(tx))
	test.NoError(t, tx.Commit())
	test.Eventually(t, func() bool { return s.state() == semel.StateCompleted })
	digest := test.Must(s.Client.Get(t.Context(), s.params.ID())).Fingerprints[0].Digest
	test.Equal(t, s.count(fmt.Sprintf(`semel_receipts WHERE fingerprint = '\x%x'`, digest[:])), 1)
}

func TestOnlyARetryReadsTheRecordAndDoesNotRunWithoutIt(t *testing.T) {
	s := newShop(t)
	s.params.Request = plainOrder
	s.crash("receipt")
	s.params.Request = typedOrder
	refuse := func(*http.Request, http.RoundTripper) (*http.Response, error) {
		body := io.NopCloser(strings.NewReader(`{"code":"forbidden","detail":"no reads"}`))
		return &http.Response{StatusCode: http.StatusForbidden, Body: body}, nil
	}
	blind := s.through(semel.Config{WrapTransport: test.Intercept("get", refuse)})
	blind.expectHeld("receipt could not be read")
	test.Equal(t, s.count("orders"), 0)
	s.expectOneOrder(false)
	blind.params.Key += "-new"
	test.Must(blind.order())
}

const insertOrder = "INSERT INTO orders VALUES (DEFAULT)"

// MySQL has no RETURNING, and PostgreSQL no LastInsertId.
func insertedID(ctx context.Context, tx semelsql.Tx) (id int, err error) {
	result, err := tx.ExecContext(ctx, insertOrder)
	if err != nil {
		return 0, err
	}
	if last, err := result.LastInsertId(); err == nil {
		return int(last), nil
	}
	err = tx.QueryRowContext(ctx, "SELECT lastval()").Scan(&id)
	return id, err
}

func placeOrder(steps []func(semelsql.Tx) error) func(context.Context, semelsql.Tx) (int, error) {
	return func(ctx context.Context, tx semelsql.Tx) (id int, err error) {
		id, err = insertedID(ctx, tx)
		for _, step := range steps {
			err = errors.Join(err, step(tx))
		}
		return id, err
	}
}

func (s *shop) expectOneOrder(replayed bool) {
	s.t.Helper()
	result, err := s.order()
	test.NoError(s.t, err)
	test.Equal(s.t, result.Replayed, replayed)
	test.Equal(s.t, s.count("orders"), 1)
	test.Equal(s.t, s.count(fmt.Sprint("orders WHERE id = ", result.Value)), 1)
}

// through returns another process of the same shop.
func (s *shop) through(config semel.Config) *shop {
	return &shop{Receipts: &semelsql.Receipts{Client: test.Client(s.t, config), DB: s.DB}, t: s.t, params: s.params}
}

// crashAfterCommit commits an order that Semel never hears of.
func (s *shop) crashAfterCommit() {
	test.Store(s.t).CrashAfterEffect()
	s.expectOneOrder(false)
}

// crash leaves the key indeterminate and in flight. If nobody holds it, it first claims it with onFailure.
func (s *shop) crash(onFailure string) {
	claim := test.Object{"record": s.params.ID(), "request": s.params.Request}
	if onFailure != "" {
		claim["on_failure"] = onFailure
	}
	test.Call(s.t, "claim", claim)
	fence := test.Call(s.t, "get", test.Object{"record": s.params.ID()})["fence"]
	test.Call(s.t, "suspend", test.Object{"record": s.params.ID(), "fence": fence, "in_flight": true})
}

func (s *shop) adopt() { s.Client = test.RecoveringClient(s.t, semel.Recovery{Adopt: true}) }

func (s *shop) expectHeld(hint string) {
	s.t.Helper()
	_, err := s.order()
	test.HasCode(s.t, err, semel.CodeIndeterminate)
	test.Mentions(s.t, err, hint)
}

type faultyConn struct {
	net.Conn
	fault *atomic.Value
}

func (c faultyConn) Write(p []byte) (int, error) {
	if bytes.HasSuffix(p, []byte("commit\x00")) || bytes.HasSuffix(p, []byte("COMMIT")) {
		switch c.fault.Swap("") {
		case "answer":
			c.Conn.Write(p)
			fallthrough
		case "request":
			return len(p), c.Close()
		}
	}
	return c.Conn.Write(p)
}

func TestCrashAfterCommitReplaysFromTheReceipt(t *testing.T) {
	s := newShop(t)
	s.crashAfterCommit()
	s.through(semel.Config{WrapTransport: test.Drop("investigate")}).expectOneOrder(true)
	test.Equal(t, s.count(`semel_receipts WHERE convert_from(outcome, 'UTF8')::json->>'body' = 'MQ=='`), 1)
}

func TestConcurrentRetriesSettleACrashBeforeCommit(t *testing.T) {
	for _, c := range []struct {
		isolation sql.IsolationLevel
		onFailure string
	}{{sql.LevelReadCommitted, "receipt"}, {sql.LevelSerializable, "receipt"}, {sql.LevelSerializable, ""}} {
		s := newShop(t)
		s.Isolation, s.params.Wait = c.isolation, time.Minute
		if s.crash(c.onFailure); c.onFailure == "" {
			s.adopt()
			test.Store(t).SetPolicy(s.params.Operation, test.Object{"effect_ms_max": 0})
		}
		var retries sync.WaitGroup
		for range 8 {
			retries.Go(func() {
				_, err := s.order()
				test.HasCode(t, err, "")
			})
		}
		retries.Wait()
		s.expectOneOrder(true)
	}
}

func TestAmbiguousCommitSettlesInTheSameCall(t *testing.T) {
	for _, lost := range []string{"request", "answer"} {
		s := newShop(t)
		s.commitFault.Store(lost)
		s.expectOneOrder(lost == "answer")
		test.Equal(t, s.commitFault.Load(), "")
	}
}

func TestLaterErrorDoesNotHideAnAmbiguousCommit(t *testing.T) {
	s := newShop(t)
	s.commitFault.Store("answer")
	config, cutOff := s.config.Copy(), s.through(semel.Config{})
	config.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		if s.commitFault.Load() == "" {
			return nil, net.ErrClosed
		}
		return s.config.DialFunc(ctx, network, address)
	}
	cutOff.DB = stdlib.OpenDB(*config)
	defer cutOff.DB.Close()
	test.HasCode(t, errOf(cutOff.order()), semel.CodeIndeterminate)
	s.expectOneOrder(true)
}

func TestPausedOwnerIsFencedOff(t *testing.T) { onEachDatabase(t, pausedOwnerIsFencedOff) }

func pausedOwnerIsFencedOff(t *testing.T, s *shop) {
	settleAfterBegin := test.Intercept("begin", func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		response := test.Must(next.RoundTrip(r))
		test.Must(httputil.DumpResponse(response, true)) // buffers the body
		s.crash("receipt")
		test.Equal(t, test.Must(s.Client.Settle(t.Context(), s.params.ID(), s.Resolver("another"))), semel.VerdictUnknown)
		verdict := test.Must(s.Client.Settle(t.Context(), s.params.ID(), s.Resolver(s.params.Operation)))
		test.Equal(t, verdict, semel.VerdictNoEffect)
		return response, nil
	})
	_, err := s.through(semel.Config{WrapTransport: settleAfterBegin}).order()
	test.Equal(t, err != nil, true)
	s.expectOneOrder(false)
}

func TestReceiptOutlivesALostRecord(t *testing.T) {
	s := newShop(t)
	s.crashAfterCommit()
	test.Store(t).SetPolicy(s.params.Operation, test.Object{"effect_ms_max": 0})
	test.Must(s.Client.Settle(t.Context(), s.params.ID(), func(context.Context, *semel.Record) (semel.Resolution, error) {
		return semel.Resolution{Verdict: semel.VerdictNoEffect, Evidence: "an operator's mistake"}, nil
	}))
	other := s.through(semel.Config{})
	other.params.Request = "different"
	other.crash("")
	other.expectHeld("did not promise")
	other.adopt()
	_, err := other.order()
	test.HasCode(t, err, semel.CodeConflict)
	s.crash("") // A matching receipt completes even a key that promised none.
	s.expectOneOrder(true)
}

func statement(query string) func(semelsql.Tx) error {
	return func(tx semelsql.Tx) error {
		_, err := tx.ExecContext(context.Background(), query)
		return err
	}
}

func TestValueThatCannotBeEncodedRollsBack(t *testing.T) {
	s := newShop(t)
	for _, value := range []any{math.NaN(), strings.Repeat("x", 1<<20)} {
		_, err := semelsql.Run(t.Context(), s.Receipts, s.params, func(_ context.Context, tx semelsql.Tx) (any, error) {
			return value, statement("INSERT INTO orders DEFAULT VALUES")(tx)
		})
		test.HasCode(t, err, semel.CodeNoEffect)
	}
	s.expectOneOrder(false)
}

func TestDeclineIsReplayedWithoutItsWrites(t *testing.T) {
	s := newShop(t)
	_, err := s.order(statement("SELECT 1/0"), func(semelsql.Tx) error { return semelsql.ErrDeclined })
	test.NoError(t, err)
	test.Equal(t, test.Must(s.order()).Replayed, true)
	test.Equal(t, s.count("orders"), 0)
}

func TestSetupMistakesSayWhatToDo(t *testing.T) {
	s := newShop(t)
	s.crashAfterCommit()
	s.exec("DROP TABLE semel_receipts")
	s.expectHeld("semelsql.Schema")
	s.Client = test.RecoveringClient(t, semel.Recovery{OnFailure: semel.OnFailureRetry})
	_, err := s.order()
	test.Mentions(t, err, "without OnFailure")
}

func TestMissingReceiptProvesNothingUnlessPromised(t *testing.T) {
	for _, onFailure := range []string{"", "hold", "retry"} {
		s := newShop(t)
		test.Store(t).SetPolicy(s.params.Operation, test.Object{"effect_ms_max": 0})
		if s.crash(onFailure); onFailure != "" {
			s.adopt()
		}
		s.expectHeld("did not promise")
		verdict := test.Must(s.Client.Settle(t.Context(), s.params.ID(), s.Resolver(s.params.Operation)))
		test.Equal(t, verdict, semel.VerdictUnknown)
		test.Equal(t, s.count("orders")+s.count("semel_receipts"), 0)
	}
}

func TestAdoptedKeyWaitsForItsOwner(t *testing.T) {
	s := newShop(t)
	s.crash("")
	s.adopt()
	s.expectHeld("effect_ms_max")
}

func TestNestedCallPromisesNoReceipt(t *testing.T) {
	s := newShop(t)
	declared := func(_ context.Context, claim *semel.Claim) (semel.OnFailure, error) { return claim.OnFailure, nil }
	result, err := semelsql.Run(t.Context(), s.Receipts, s.params, func(ctx context.Context, _ semelsql.Tx) (any, error) {
		nested, err := semel.Run(ctx, s.Client, test.Params(), declared)
		return string(nested.Value), err
	})
	test.NoError(t, err)
	test.Equal(t, result.Value, "")
}

func TestReconcilerFreesAKeyWithoutItsPromisedReceipt(t *testing.T) {
	s := newShop(t)
	s.crash("receipt")
	test.Reconcile(t, s.params.Operation, s.Resolver(s.params.Operation))
	_, err := s.Client.Get(t.Context(), s.params.ID())
	test.HasCode(t, err, semel.CodeNotFound)
}

// pausedConnector blocks a new connection, and ignores its context as a paused process would.
type pausedConnector struct {
	driver.Connector
	meanwhile func()
}

func (c pausedConnector) Connect(ctx context.Context) (driver.Conn, error) {
	c.meanwhile()
	return c.Connector.Connect(context.WithoutCancel(ctx))
}

func TestPausedOwnerDoesNotOutliveACleanedUpReceipt(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.params.Wait = time.Minute
	// The timer's renewal hangs, so nothing cancels the owner's context. The store refuses the transaction's own.
	var renewals atomic.Int64
	paused := s.through(semel.Config{WrapTransport: test.Intercept("renew",
		func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
			if renewals.Add(1) > 1 {
				return next.RoundTrip(r)
			}
			<-t.Context().Done()
			return nil, context.Canceled
		})})
	paused.params.Lease = time.Second
	paused.DB = sql.OpenDB(pausedConnector{s.connector, func() {
		s.expectOneOrder(false)
		s.exec("UPDATE semel_receipts SET touched_at = now() - interval '31 days'")
		test.Equal(t, test.Must(s.CleanUp(t.Context(), 30*24*time.Hour)), 1)
	}})
	defer paused.DB.Close()
	test.Eventually(t, func() bool { // On a stalled machine the lease can run out before the pause.
		_, err := paused.order()
		test.Equal(t, err != nil, true)
		return s.count("orders") > 0
	})
	s.expectOneOrder(true)
}

func TestCleanUpKeepsRecentAndUnsettledReceipts(t *testing.T) {
	s := newShop(t)
	s.params.Tenant = "another"
	s.crashAfterCommit()
	s.exec("INSERT INTO semel_receipts (id, fence, touched_at) SELECT generate_series(1, 2500), 1, now()")
	s.exec("UPDATE semel_receipts SET touched_at = now() - interval '31 days' WHERE id <> '1'")
	cutOff := s.through(semel.Config{Timeout: 50 * time.Millisecond, WrapTransport: test.Drop("open-keys")})
	_, err := cutOff.CleanUp(t.Context(), 30*24*time.Hour)
	test.HasCode(t, err, semel.CodeUnavailable)
	test.Equal(t, test.Must(s.CleanUp(t.Context(), 30*24*time.Hour)), 2499)
	s.expectOneOrder(true)
}

func TestRenamedOperationSettlesItsFormerKey(t *testing.T) {
	s := newShop(t)
	old := s.params
	test.Suspend(t, old)
	s.params.Operation = rand.Text()
	s.Client = test.Must(s.Client.WithRename(semel.Rename{Operation: s.params.Operation, Formerly: []string{old.Operation}}))
	_, err := s.order()
	test.Mentions(t, err, "did not promise one")

	record := test.Must(s.Client.Get(t.Context(), old.ID()))
	test.Must(s.DB.Exec("INSERT INTO semel_receipts VALUES ($1, 1, $2, $3, now())",
		record.DownstreamKey, record.Fingerprints[0].Digest[:], []byte(`{"status":200,"body":"MQ=="}`)))
	s.exec("INSERT INTO orders DEFAULT VALUES")
	test.Equal(t, test.Must(s.Resolver(s.params.Operation)(t.Context(), record)).Verdict, semel.VerdictCompleted)
	s.expectOneOrder(true)
}
