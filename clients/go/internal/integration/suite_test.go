package integration

// The interpreter of conformance/receipts.

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5/pgconn"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/receipt"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelsql"
)

func load[T any](name string) (value T) {
	err := json.Unmarshal(test.Must(os.ReadFile(filepath.Join(test.Root(), "conformance/receipts", name+".json"))), &value)
	return test.Must(value, err)
}

// A filter allows everything if it is absent.
type filter []string

func (f filter) allows(name string) bool { return f == nil || slices.Contains(f, name) }

type suiteCase struct {
	Name, Needs, Isolation string
	Databases, Modes       filter
	Do                     []any
	Expect                 json.RawMessage
	WithSemel              json.RawMessage `json:"with_semel"`

	Rows  []string
	Steps []struct {
		Do, Name, Gives, SQL, Fingerprint, Outcome string
		OnFailure                                  string `json:"on_failure"`
		Request                                    int
		Then                                       []any
	}
}

var schemas = load[map[string]struct {
	Create, Reset []string
	Receipt       string
}]("schema")

func openDatabase(t *testing.T, name string) *emptyDatabase {
	d := &emptyDatabase{name: name, schema: semelsql.Schema}
	databases[name](t, d)
	t.Cleanup(func() { d.pool.Close(); d.observer.Close() })
	d.observe(schemas[name].Create...)
	d.observe(d.schema)
	return d
}

// observe returns the values of the queries' only columns.
func (d *emptyDatabase) observe(queries ...string) []string {
	values := []string{}
	for _, query := range queries {
		rows := test.Must(d.observer.Query(query))
		for value := ""; rows.Next(); values = append(values, value) {
			test.Must(0, rows.Scan(&value))
		}
		test.Must(0, rows.Err())
	}
	return values
}

func (d *emptyDatabase) rows() []string { return d.observe("SELECT name FROM items ORDER BY name") }

type plannedError struct{}

func (plannedError) Error() string { return "planned failure" }

// A script performs actions, and collects their events.
type script struct {
	*emptyDatabase
	t      *testing.T
	events []string
}

func (s *script) body(result string, actions ...any) body {
	return func(tx handle) (string, error) {
		for _, action := range actions {
			if err := s.perform(tx, action.([]any)); err != nil {
				return "", err
			}
		}
		return result, nil
	}
}

func (s *script) perform(tx handle, action []any) (err error) {
	text, _ := action[len(action)-1].(string)
	inner, _ := action[len(action)-1].([]any)
	switch action[0] {
	case "insert":
		if tx.insert != nil {
			return tx.insert(text)
		}
		return tx.exec("INSERT INTO items VALUES ('" + text + "')")
	case "sql":
		return tx.exec(text)
	case "read":
		err = tx.read(text, &text)
		s.events = append(s.events, text)
	case "end":
		return tx.end[text]()
	case "beside":
		return tx.beside(text)
	case "outside":
		s.observe(text)
	case "peek":
		s.events = append(s.events, fmt.Sprint(len(s.rows())))
	case "fail":
		return plannedError{}
	case "try":
		if errOf(s.body("", inner...)(tx)) != nil {
			s.events = append(s.events, "caught")
		}
	case "savepoint":
		return tx.savepoint(s.body("", inner...))
	default:
		s.t.Errorf("unknown action %v", action)
	}
	return err
}

// caller returns a function that calls the layer under one new key.
func (l layer) caller(t *testing.T, mode string) func(body) (string, error) {
	return l.callerOf(t, test.Client(t, semel.Config{}), mode)
}

func (l layer) callerOf(t *testing.T, client *semel.Client, mode string) func(body) (string, error) {
	var current body
	ctx, params := t.Context(), test.Params()
	durable := test.Must(semel.NewDurable(client, params.Operation, func(ctx context.Context, _ int) (string, error) { return l.step(ctx, current) }))
	return func(do body) (_ string, err error) {
		var result semel.Result[string]
		switch current = do; mode {
		case "bare":
			err = l.bare(ctx, func(tx handle) (_ string, err error) { result.Value, err = do(tx); return "", err })
		case "receipt":
			result, err = l.run(ctx, params, do)
		case "durable":
			return durable.Call(ctx, semel.Caller{Key: "k", Principal: "ann"}, 1)
		}
		return result.Value, err
	}
}

func (c suiteCase) compareModes(t *testing.T, d *emptyDatabase, l layer) {
	var bareErr error
	for _, mode := range []string{"bare", "receipt", "durable"} {
		if !c.Modes.allows(mode) || mode == "receipt" && l.run == nil {
			continue
		}
		var want struct {
			Rows, Events []string
			Error        string
		}
		test.NoError(t, json.Unmarshal(c.Expect, &want))
		d.observe(schemas[d.name].Reset...)
		s, call := &script{d, t, []string{}}, l.caller(t, mode)
		value, err := call(s.body("first", c.Do...))
		if mode == "bare" {
			bareErr = err
		} else if c.WithSemel != nil {
			test.NoError(t, json.Unmarshal(c.WithSemel, &want))
		}
		isNone := err == nil && value == "first"
		isSame := bareErr != nil && errors.As(err, reflect.New(reflect.TypeOf(bareErr)).Interface())
		if !map[string]bool{"none": isNone, "any": err != nil, "same": isSame, "as_bare": isSame || bareErr == nil && isNone}[want.Error] {
			t.Errorf("%s: got %q and %v, want the error %s; the bare one is %v", mode, value, err, want.Error, bareErr)
		}
		test.Equal(t, []any{mode, d.rows(), s.events}, []any{mode, want.Rows, want.Events})
		if mode != "bare" {
			if len(want.Rows) == 0 {
				want.Rows = []string{"retry"}
			}
			_, err = call(s.body("retry", []any{"insert", "retry"}))
			test.Equal(t, []any{mode, err, d.rows(), s.events}, []any{mode, nil, want.Rows, want.Events})
		}
	}
}

func (c suiteCase) followProtocol(t *testing.T, d *emptyDatabase, l layer) {
	d.observe(schemas[d.name].Reset...)
	ctx, client, params, s := t.Context(), test.Store(t).Client, test.Params(), &script{emptyDatabase: d, t: t}
	var grant test.Object
	for i, step := range c.Steps {
		fill := strings.NewReplacer("{id}", fmt.Sprint(grant["downstream_key"]), "{fence}", fmt.Sprint(grant["fence"]),
			"{fingerprint}", step.Fingerprint, "{outcome}", hex.EncodeToString([]byte(step.Outcome))).Replace
		var got any
		switch params.Request = cmp.Or(step.Request, 1); step.Do {
		case "run":
			result, err := l.run(ctx, params, s.body(step.Name, append([]any{[]any{"insert", step.Name}}, step.Then...)...))
			if got = semel.ErrorCode(err); err == nil {
				got = result.Value
			} else if t.Log(err); got != semel.CodeConflict && got != semel.CodeIndeterminate {
				got = "error"
			}
			test.Equal(t, d.commitFault.Load() == "answer", false)
		case "crash":
			grant = test.Call(t, "claim", test.Object{"record": params.ID(), "request": 1, "on_failure": step.OnFailure})
			test.Call(t, "suspend", test.Object{"record": params.ID(), "fence": grant["fence"], "in_flight": true})
		case "receipt":
			d.observe(fill(schemas[d.name].Receipt))
		case "sql":
			got = strings.Join(d.observe(fill(step.SQL)), "")
		case "resolve":
			test.Must(client.Settle(ctx, params.ID(), func(ctx context.Context, record *semel.Record) (unknown semel.Resolution, _ error) {
				resolution, err := l.receipts.Resolver(params.Operation)(ctx, record)
				got = cmp.Or(resolution.Verdict, semel.VerdictUnknown)
				return unknown, err
			}))
		case "state":
			test.Eventually(t, func() bool { // A slow report is sent in the background.
				record, err := client.Get(ctx, params.ID())
				if got = "absent"; semel.ErrorCode(err) != semel.CodeNotFound {
					got = test.Must(record, err).State
				}
				return got != semel.StateInProgress
			})
		case "lose_commit_answer":
			d.commitFault.Store("answer")
		case "clean_up":
			test.Must(l.receipts.CleanUp(ctx, 24*time.Hour))
		default:
			t.Fatalf("unknown step %q", step.Do)
		}
		if step.Gives != "" && fmt.Sprint(got) != step.Gives {
			t.Errorf("step %d gives %v, want %s", i+1, got, step.Gives)
		}
	}
	test.Equal(t, d.rows(), c.Rows)
}

func TestReceiptSuite(t *testing.T) {
	for name, connect := range layers {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test.Store(t)
			d := openDatabase(t, strings.Fields(name)[1])
			l := connect(t, d, "")
			t.Run("the statements of a new receipt", func(t *testing.T) { countStatements(t, name, d, l) })
			for _, c := range load[[]suiteCase]("transactions") {
				// Nothing sees whether a Session writes on after a ROLLBACK, so its call is held, as in lending.json.
				if strings.HasPrefix(name, "session") && c.Databases.allows(d.name) && strings.Contains(fmt.Sprint(c.Do), "[sql ROLLBACK]") {
					t.Run(c.Name, func(t *testing.T) { c.lend(t, d, connect(t, d, ""), true) })
				} else if c.Databases.allows(d.name) && (c.Needs == "" || c.Needs == l.has) {
					t.Run(c.Name, func(t *testing.T) { c.compareModes(t, d, connect(t, d, c.Isolation)) })
				}
			}
			for _, c := range load[[]suiteCase]("lending") {
				if c.Databases.allows(d.name) {
					t.Run(c.Name, func(t *testing.T) { c.lend(t, d, connect(t, d, ""), strings.HasPrefix(name, "session")) })
				}
			}
			for _, c := range load[[]suiteCase]("protocol") {
				if c.Databases.allows(d.name) && l.run != nil {
					t.Run(c.Name, func(t *testing.T) { c.followProtocol(t, d, l) })
				}
			}
		})
	}
}

func TestStatementVectors(t *testing.T) {
	for _, v := range load[[]struct {
		SQL       string
		Writes    bool
		Databases filter
	}]("statements") {
		for database := range schemas {
			if v.Databases.allows(database) && receipt.Writes(v.SQL, database == "mysql") != v.Writes {
				t.Errorf("%s: %+v", database, v)
			}
		}
	}
}

func TestCommitErrorVectors(t *testing.T) {
	for _, v := range load[[]struct {
		Name, Database, SQLState string
		Number                   uint16
		Definite, Retry          bool
	}]("commit-errors") {
		err := map[string]error{"postgresql": &pgconn.PgError{Code: v.SQLState}, "mysql": &mysql.MySQLError{Number: v.Number}}[v.Database]
		test.Equal(t, []any{v.Name, receipt.IsRollback(err), receipt.IsTransient(err)}, []any{v.Name, v.Definite, v.Retry})
	}
}

func TestScheme4Vectors(t *testing.T) {
	type order struct {
		Item    string         `json:"item"`
		Count   int            `json:"count"`
		Gift    bool           `json:"gift"`
		Note    *string        `json:"note"`
		Tags    []string       `json:"tags"`
		Extra   map[string]int `json:"extra"`
		Address *struct {
			City  string `json:"city"`
			Floor int    `json:"floor"`
		} `json:"address"`
	}
	for _, v := range load[[]struct {
		Name, Digest string
		Set          order
		Released     struct{ Go string }
	}]("scheme4") {
		params := semel.Params{Operation: "order", Key: v.Name, Request: v.Set}
		got := test.Must(semel.Run(t.Context(), test.Store(t).Client, params, func(_ context.Context, claim *semel.Claim) (string, error) {
			return fmt.Sprintf("%d %x", claim.Fingerprints[1].Scheme, claim.Fingerprints[1].Digest[:]), nil
		}))
		test.Equal(t, got.Value, "4 "+cmp.Or(v.Released.Go, v.Digest))
	}
}
