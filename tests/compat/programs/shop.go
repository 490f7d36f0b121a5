// Every entry point of the Go SDK: `shop PORT`. See ../README.md.
package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/semelhttp"
	"github.com/semel-db/semel/clients/go/semelpgx"
	"github.com/semel-db/semel/clients/go/semelsql"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func effect() string {
	order := rand.Text()[:8]
	fmt.Println("order", order)
	return order
}

type Order struct {
	Request json.RawMessage `json:"request"`
	Note    string          `json:"note"`
	Count   *int            `json:"count"`
	Tags    map[string]bool `json:"tags"`
}

// A client registers each name once.
var functions = map[string]*semel.Durable[Order, string]{}

func durable(ctx context.Context, client *semel.Client, name string, params semel.Params, formerly ...string) (value string, err error) {
	if functions[name] == nil {
		functions[name], err = semel.NewDurable(client, name, func(ctx context.Context, _ Order) (string, error) {
			return semel.Once(ctx, "order", func(context.Context) (string, error) { return effect(), nil })
		}, formerly...)
		if err != nil {
			return "", err
		}
	}
	order := Order{Request: params.Request.(json.RawMessage), Tags: map[string]bool{"tea": true, "cup": false}}
	return functions[name].Call(ctx, semel.Caller{Key: params.Key, Principal: cmp.Or(params.Principal, "anonymous")}, order)
}

func call(client *semel.Client, db *sql.DB, pool *pgxpool.Pool, r *http.Request) (any, error) {
	var in struct {
		Entry, Operation, Key, Principal string
		Request                          json.RawMessage
	}
	if err := json.NewDecoder(r.Body).Decode(&in); err != nil {
		return nil, err
	}
	ctx := r.Context()
	params := semel.Params{Operation: in.Operation, Key: in.Key, Principal: in.Principal, Request: in.Request}
	switch in.Entry {
	case "durable":
		return durable(ctx, client, in.Operation, params)
	case "moved":
		return durable(ctx, client, "order.moved", params, "order.submit", "POST /Carts/")
	case "binary":
		params.Key += "\xff"
		fallthrough
	case "consumer":
		return semel.Consume(ctx, client, params, func(context.Context, *semel.Claim) error { effect(); return nil }).Action, nil
	case "import":
		stats, err := semel.Import(ctx, client, func(yield func(int, error) bool) { yield(0, nil) }, semel.ImportParams[int]{
			Params: func(int) semel.Params { return params },
			Apply:  func(context.Context, *semel.Claim, int) error { effect(); return nil },
		})
		return stats.Failed, err
	case "receipts":
		receipts := &semelsql.Receipts{Client: client, DB: db}
		result, err := semelsql.Run(ctx, receipts, params, func(context.Context, semelsql.Tx) (string, error) { return effect(), nil })
		return result.Value, err
	case "pgx-receipts":
		receipts := &semelpgx.Receipts{Client: client, Pool: pool}
		result, err := semelpgx.Run(ctx, receipts, params, func(context.Context, pgx.Tx) (string, error) { return effect(), nil })
		return result.Value, err
	case "joined":
		tx := must(db.BeginTx(ctx, nil))
		receipts := &semelsql.Receipts{Client: client, DB: db}
		result, err := semelsql.Join(ctx, receipts, tx, params, func(context.Context, semelsql.Tx) (string, error) { return effect(), nil })
		return result.Value, cmp.Or(err, tx.Commit())
	case "ignoring":
		params.Request, params.Ignore = Order{Request: in.Request, Note: time.Now().String()}, []string{"/note"}
	case "typed":
		params.Request = []any{in, time.Unix(0, 0).UTC(), []byte{0, 255}, uint64(1 << 63)}
	}
	result, err := semel.Run(ctx, client, params, func(context.Context, *semel.Claim) (string, error) { return effect(), nil })
	return result.Value, err
}

func main() {
	client := must(semel.NewClient(semel.Config{}))
	db := must(sql.Open("pgx", os.Getenv("DATABASE_URL")))
	must(db.Exec(semelsql.Schema))
	pool := must(pgxpool.New(context.Background(), os.Getenv("DATABASE_URL")))

	respond := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, effect()) })
	principal := func(r *http.Request) string { return must(url.PathUnescape(r.Header.Get("X-User"))) }
	apps := map[string]http.Handler{
		"http":        must(semelhttp.New(client, semelhttp.Options{ReleaseStatuses: []int{401}}, semelhttp.WithCredentialHeaders("Authorization")))(respond),
		"http-user":   semelhttp.Middleware(client, semelhttp.Options{Principal: principal})(respond),
		"http-shared": semelhttp.Middleware(client, semelhttp.Options{Shared: true, ReleaseStatuses: []int{401}})(respond),
	}
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Args[1], http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/call" {
			entry, _, _ := strings.Cut(strings.Trim(r.Header.Get("Idempotency-Key"), `"`), ".")
			apps[entry].ServeHTTP(w, r)
		} else if value, err := call(client, db, pool, r); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		} else {
			fmt.Fprint(w, value)
		}
	})))
}
