// Every entry point of the Go SDK: `shop PORT`. See ../README.md.
package main

import (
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

	_ "github.com/jackc/pgx/v5/stdlib"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/semelhttp"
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

func call(client *semel.Client, db *sql.DB, r *http.Request) (any, error) {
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

	respond := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, effect()) })
	principal := func(r *http.Request) string { return must(url.PathUnescape(r.Header.Get("X-User"))) }
	apps := map[string]http.Handler{
		"http":        semelhttp.Middleware(client, semelhttp.Options{})(respond),
		"http-user":   semelhttp.Middleware(client, semelhttp.Options{Principal: principal})(respond),
		"http-shared": semelhttp.Middleware(client, semelhttp.Options{Shared: true})(respond),
	}
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Args[1], http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/call" {
			entry, _, _ := strings.Cut(strings.Trim(r.Header.Get("Idempotency-Key"), `"`), ".")
			apps[entry].ServeHTTP(w, r)
		} else if value, err := call(client, db, r); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		} else {
			fmt.Fprint(w, value)
		}
	})))
}
