// A checkout in Go, as durable functions and without steps: `checkout PORT`. See ../README.md.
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

func mailing(ctx context.Context, cart Cart) (results [2]string, err error) {
	each := func(name string, within time.Duration) (string, error) {
		points := func(yield func(string, error) bool) {
			for number := 1; number <= 5 && yield(fmt.Sprintf("%s-%d", name, number), nil); number++ {
			}
		}
		send := func(_ context.Context, point, key string) error {
			_, err := cart.call(point, key)
			return err
		}
		id := func(point string) string { return "é/" + point }
		counts, err := semel.Each(ctx, name, points, semel.EachParams[string]{ID: id, Apply: send, Within: within})
		return fmt.Sprintf("%d/%d", counts.Done, counts.Declined), err
	}
	notify := func(_ context.Context, key string) (string, error) { return cart.call("notify", key) }
	if _, err = semel.Resend(ctx, "notify", 90*24*time.Hour, notify, semel.Optional()); err != nil {
		return results, err
	}
	if results[0], err = each("letter", 0); err != nil {
		return results, err
	}
	results[1], err = each("text", 90*24*time.Hour)
	return results, err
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

func placeWithoutSteps(cart Cart) (results [5]string, err error) {
	for i, point := range []string{"order", "charge", "parcel", "pallet", "mail"} {
		if results[i], err = cart.call(point, ""); err != nil {
			break
		}
	}
	return results, err
}

func user(r *http.Request) string { return r.Header.Get("X-User") }

func calling[T any](function *semel.Durable[Cart, T]) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		caller := semel.Caller{Key: r.Header.Get("Idempotency-Key"), Principal: user(r)}
		if value, err := function.Call(r.Context(), caller, must(parse(must(io.ReadAll(r.Body))))); err != nil {
			status, _, body := semel.HTTPAnswer(err)
			http.Error(w, string(body), status)
		} else {
			w.Write(must(json.Marshal(value)))
		}
	})
}

func serveWithoutSteps(client *semel.Client) {
	idempotent := must(semelhttp.New(client, semelhttp.Options{Principal: user}))
	route := idempotent(serve(func(_ *http.Request, cart Cart) (any, error) { return placeWithoutSteps(cart) }))
	http.Handle("POST /route", route)
	http.Handle("POST /carts/{name}/checkout", route)
	http.Handle("POST /run", serve(func(r *http.Request, cart Cart) (any, error) {
		params := semel.Params{Operation: "checkout", Key: r.Header.Get("Idempotency-Key"), Principal: user(r), Request: cart}
		result, err := semel.Run(r.Context(), client, params, func(context.Context, *semel.Claim) ([5]string, error) {
			return placeWithoutSteps(cart)
		})
		return result.Value, err
	}))
}

func main() {
	client := must(semel.New(semel.Config{}))
	receipts := &semelsql.Receipts{Client: client, DB: must(sql.Open("pgx", os.Getenv("DATABASE_URL")))}
	must(receipts.DB.Exec(semelsql.Schema))

	checkout := func(ctx context.Context, cart Cart) ([5]string, error) { return place(ctx, receipts, cart) }
	placing := calling(must(semel.NewDurable(client, "place", checkout)))
	http.Handle("POST /place", placing)
	http.Handle("POST /call", calling(must(semel.NewDurable(client, "purchase", func(ctx context.Context, cart Cart) ([]string, error) {
		return purchase(ctx, receipts, cart)
	}))))
	http.Handle("POST /mailing", calling(must(semel.NewDurable(client, "mailing", mailing))))
	http.Handle("POST /careless", calling(must(semel.NewDurable(client, "careless", func(ctx context.Context, cart Cart) (string, error) {
		semelsql.Transaction(ctx, receipts, "order", func(context.Context, semelsql.Tx) (string, error) { return cart.call("order", "") })
		return semel.Once(ctx, "ship", func(context.Context) (string, error) { return cart.call("parcel", "") })
	}))))
	if os.Getenv("UPGRADE") == "plain" {
		serveWithoutSteps(must(client.WithRecovery(semel.Recovery{KeepRequest: true})))
	} else {
		moved := calling(must(semel.NewDurable(client, "checkout", checkout, "checkout", "POST /route")))
		http.Handle("POST /route", moved)
		http.Handle("POST /run", moved)
		retrying := must(client.WithRecovery(semel.Recovery{OnFailure: semel.OnFailureRetry}))
		inFront := must(semelhttp.New(retrying, semelhttp.Options{Principal: user}))
		http.Handle("POST /carts/{name}/checkout", inFront(placing))
	}
	http.Handle("POST /resolve", must(semel.NewResolverHandler(receipts.Resolver("order"), semel.ResolverConfig{InsecureUnsigned: true})))
	http.Handle("POST /finish-due", serve(func(r *http.Request, _ Cart) (any, error) { return client.FinishDue(r.Context()) }))
	http.HandleFunc("POST /start-worker", func(http.ResponseWriter, *http.Request) { client.StartWorker() })
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Args[1], nil))
}
