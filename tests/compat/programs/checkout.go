// Steps, typed requests and a durable function in the Go SDK: `checkout PORT`. See ../README.md.
package main

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/semelhttp"
	"github.com/semel-db/semel/clients/go/semelsql"
)

type Cart struct {
	Name  string   `json:"name"`
	Note  string   `json:"note"`
	Count int      `json:"count"`
	Tags  []string `json:"tags"`
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func parse(text []byte) (cart Cart, err error) {
	err = json.Unmarshal(text, &cart)
	return cart, err
}

func (c Cart) call(point, argument string) (string, error) {
	response := must(http.Get(fmt.Sprintf("%s/%s/%s/%s", os.Getenv("PROVIDER_URL"), c.Name, point, argument)))
	defer response.Body.Close()
	if response.StatusCode == http.StatusPaymentRequired {
		return "", semel.Declined(string(must(io.ReadAll(response.Body))))
	}
	if response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("the provider answered %s", response.Status)
	}
	return string(must(io.ReadAll(response.Body))), nil
}

func place(ctx context.Context, receipts *semelsql.Receipts, cart Cart) (results [5]string, err error) {
	order := func(context.Context, semelsql.Tx) (string, error) { return cart.call("order", "") }
	charge := func(_ context.Context, key string) (string, error) { return cart.call("charge", key) }
	effect := func(point string) func(context.Context) (string, error) {
		return func(context.Context) (string, error) { return cart.call(point, "") }
	}
	if results[0], err = semelsql.Transaction(ctx, receipts, "order", order); err != nil {
		return results, err
	}
	if results[1], err = semel.Resend(ctx, "charge", 90*24*time.Hour, charge); err != nil {
		return results, err
	}
	if results[2], err = semel.Once(ctx, "ship", effect("parcel"), semel.StepID("7")); err != nil {
		return results, err
	}
	if results[3], err = semel.Once(ctx, "ship", effect("pallet"), semel.StepID("é/😀", "")); err != nil {
		return results, err
	}
	if results[4], err = semel.Once(ctx, "mail", effect("mail"), semel.Optional()); err != nil {
		return results, err
	}
	semel.Label(ctx, "order", results[0])
	_, err = cart.call("end", "")
	return results, err
}

func purchase(ctx context.Context, receipts *semelsql.Receipts, cart Cart) ([]string, error) {
	price, err := semel.Retry(ctx, "price", func(context.Context) (string, error) { return cart.call("price", "") })
	if err != nil {
		return nil, err
	}
	results, err := place(ctx, receipts, cart)
	if semel.IsDeclined(err) {
		_, failure := semelsql.Transaction(ctx, receipts, "undo", func(context.Context, semelsql.Tx) (string, error) { return cart.call("undo", "") })
		return nil, cmp.Or(failure, err)
	}
	if err != nil {
		return nil, err
	}
	notify := func(_ context.Context, key string) (string, error) { return cart.call("notify", key) }
	_, err = semel.Resend(ctx, "notify", 90*24*time.Hour, notify, semel.Optional())
	return append([]string{cart.Note, price}, results[:]...), err
}

func serve(handler func(*http.Request, Cart) (any, error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if value, err := handler(r, must(parse(must(io.ReadAll(r.Body))))); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		} else {
			w.Write(must(json.Marshal(value)))
		}
	})
}

func main() {
	client := must(must(semel.New(semel.Config{})).WithRecovery(semel.Recovery{KeepRequest: true}))
	receipts := &semelsql.Receipts{Client: client, DB: must(sql.Open("pgx", os.Getenv("DATABASE_URL")))}
	must(receipts.DB.Exec(semelsql.Schema))
	user := func(r *http.Request) string { return r.Header.Get("X-User") }

	idempotent := must(semelhttp.New(client, semelhttp.Options{Principal: user}, semelhttp.WithSteps("POST /route", "POST /carts/{name}/checkout", "POST /refuse", "POST /careless")))
	route := idempotent(serve(func(r *http.Request, cart Cart) (any, error) {
		return place(r.Context(), receipts, cart)
	}))
	http.Handle("POST /route", route)
	http.Handle("POST /carts/{name}/checkout", route)
	tryOrder := func(ctx context.Context, cart Cart) {
		semelsql.Transaction(ctx, receipts, "order", func(context.Context, semelsql.Tx) (string, error) { return cart.call("order", "") })
	}
	http.Handle("POST /refuse", idempotent(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		tryOrder(r.Context(), must(parse(must(io.ReadAll(r.Body)))))
		w.WriteHeader(http.StatusGone)
	})))
	http.Handle("POST /careless", idempotent(serve(func(r *http.Request, cart Cart) (any, error) {
		tryOrder(r.Context(), cart)
		return semel.Once(r.Context(), "ship", func(context.Context) (string, error) { return cart.call("parcel", "") })
	})))
	http.Handle("POST /resolve", must(semel.NewResolverHandler(receipts.Resolver("order"), semel.ResolverConfig{InsecureUnsigned: true})))
	http.Handle("POST /run", serve(func(r *http.Request, cart Cart) (any, error) {
		params := semel.Params{Operation: "checkout", Key: r.Header.Get("Idempotency-Key"), Principal: user(r), Request: cart}
		result, err := semel.RunSteps(r.Context(), client, params, func(ctx context.Context) ([5]string, error) {
			return place(ctx, receipts, cart)
		})
		return result.Value, err
	}))
	http.Handle("POST /finish", serve(func(r *http.Request, _ Cart) (any, error) {
		resume := func(ctx context.Context, left *semel.Abandoned) ([5]string, error) {
			text := left.Body
			if text == nil {
				text = left.Request
			}
			cart := must(parse(text))
			must(cart.call("user", left.Principal))
			return place(ctx, receipts, cart)
		}
		calls := must(semel.Finish(r.Context(), client, "checkout", resume))
		return calls + must(semel.Finish(r.Context(), client, "POST /route", resume)), nil
	}))
	durable := must(semel.NewDurable(client, "purchase", func(ctx context.Context, cart Cart) ([]string, error) {
		return purchase(ctx, receipts, cart)
	}))
	http.HandleFunc("POST /call", func(w http.ResponseWriter, r *http.Request) {
		caller := semel.Caller{Key: r.Header.Get("Idempotency-Key"), Principal: user(r)}
		if value, err := durable.Call(r.Context(), caller, must(parse(must(io.ReadAll(r.Body))))); err != nil {
			status, _, body := semel.HTTPAnswer(err)
			http.Error(w, string(body), status)
		} else {
			w.Write(must(json.Marshal(value)))
		}
	})
	http.Handle("POST /finish-due", serve(func(r *http.Request, _ Cart) (any, error) { return client.FinishDue(r.Context()) }))
	http.HandleFunc("POST /start-worker", func(http.ResponseWriter, *http.Request) { client.StartWorker() })
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Args[1], nil))
}
