// Command shop is the net/http application that benches/checkout/run measures.
package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"io"
	"log"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/semelsql"
)

const resendWindow = 23 * time.Hour

var (
	poolSize    = must(strconv.Atoi(os.Getenv("POOL_SIZE")))
	db          = must(sql.Open("pgx", os.Getenv("POSTGRES_URL")))
	providerURL = os.Getenv("PROVIDER_URL")
	provider    = http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: poolSize}}
)

type Purchase struct {
	Order  int `json:"order"`
	Charge int `json:"charge"`
	Mail   int `json:"mail"`
}

func insert(ctx context.Context, tx semelsql.Tx, cart string) (id int, err error) {
	err = tx.QueryRowContext(ctx, "INSERT INTO orders (cart) VALUES ($1) RETURNING id", cart).Scan(&id)
	return id, err
}

func post(ctx context.Context, path, cart, key string) (int, error) {
	request := must(http.NewRequestWithContext(ctx, http.MethodPost, providerURL+path, strings.NewReader(cart)))
	if key != "" {
		request.Header.Set("Idempotency-Key", key)
	}
	response, err := provider.Do(request)
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(string(body))
}

func commitOrder(ctx context.Context, cart string) (int, error) {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return 0, err
	}
	defer tx.Rollback()
	id, err := insert(ctx, tx, cart)
	if err != nil {
		return 0, err
	}
	return id, tx.Commit()
}

func unprotected(ctx context.Context, cart, key string) (p Purchase, err error) {
	if p.Order, err = commitOrder(ctx, cart); err != nil {
		return p, err
	}
	if p.Charge, err = post(ctx, "/charges", cart, key); err != nil {
		return p, err
	}
	p.Mail, err = post(ctx, "/mails", cart, "")
	return p, err
}

func durable() route {
	must(db.Exec(semelsql.Schema))
	client := must(semel.New(semel.Config{}))
	receipts := &semelsql.Receipts{Client: client, DB: db}
	checkout := must(semel.NewDurable(client, "checkout", func(ctx context.Context, cart string) (p Purchase, err error) {
		order := func(ctx context.Context, tx semelsql.Tx) (int, error) { return insert(ctx, tx, cart) }
		if p.Order, err = semelsql.Transaction(ctx, receipts, "order", order); err != nil {
			return p, err
		}
		charge := func(ctx context.Context, key string) (int, error) { return post(ctx, "/charges", cart, key) }
		if p.Charge, err = semel.Resend(ctx, "charge", resendWindow, charge); err != nil {
			return p, err
		}
		p.Mail, err = semel.Once(ctx, "mail", func(ctx context.Context) (int, error) { return post(ctx, "/mails", cart, "") })
		return p, err
	}))
	client.StartWorker()
	return func(ctx context.Context, cart, key string) (Purchase, error) {
		return checkout.Call(ctx, semel.Caller{Key: key, Principal: "anonymous"}, cart)
	}
}

type route func(ctx context.Context, cart, key string) (Purchase, error)

func (checkout route) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var cart struct{ ID string }
	if json.NewDecoder(r.Body).Decode(&cart) != nil {
		http.Error(w, "send a cart as JSON", http.StatusBadRequest)
	} else if purchase, err := checkout(r.Context(), cart.ID, r.Header.Get("Idempotency-Key")); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	} else {
		w.Header().Set("Content-Type", "application/json")
		json.NewEncoder(w).Encode(purchase)
	}
}

func main() {
	db.SetMaxOpenConns(poolSize)
	db.SetMaxIdleConns(poolSize)
	checkout := route(unprotected)
	switch os.Getenv("SYSTEM") {
	case "semel":
		checkout = durable()
	case "mail":
		handleMails()
	}
	http.Handle("POST /checkout", checkout)
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
