// Command shop is the net/http application that benches/routes/run measures.
package main

import (
	"context"
	"crypto/sha256"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"sync/atomic"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/semelhttp"
)

const (
	poolConnections = 32
	resendWindow    = 23 * time.Hour

	insertKey     = "INSERT INTO idempotency_keys (principal, key, fingerprint) VALUES ($1, $2, $3) ON CONFLICT DO NOTHING"
	storeResponse = "UPDATE idempotency_keys SET status = 200, body = $1 WHERE principal = $2 AND key = $3"
	readResponse  = "SELECT body FROM idempotency_keys WHERE principal = $1 AND key = $2 AND fingerprint = $3 AND status = 200"
)

var (
	sessions = map[string]string{"Bearer a": "user-a"}
	effects  atomic.Int64
)

type Cart struct{ Item string }

type Purchase struct {
	Item   string `json:"item"`
	Order  int64  `json:"order"`
	Charge int64  `json:"charge"`
	Mail   int64  `json:"mail"`
}

func currentUser(r *http.Request) string { return sessions[r.Header.Get("Authorization")] }

func effect() int64 { return effects.Add(1) }

func checkout(_ *http.Request, cart Cart) ([]byte, error) {
	return json.Marshal(Purchase{cart.Item, effect(), effect(), effect()})
}

func checkoutInSteps(r *http.Request, cart Cart) (body []byte, err error) {
	ctx, p := r.Context(), Purchase{Item: cart.Item}
	call := func(context.Context, string) (int64, error) { return effect(), nil }
	if p.Order, err = semel.Resend(ctx, "order", resendWindow, call); err != nil {
		return nil, err
	}
	if p.Charge, err = semel.Resend(ctx, "charge", resendWindow, call); err != nil {
		return nil, err
	}
	if p.Mail, err = semel.Once(ctx, "mail", func(context.Context) (int64, error) { return effect(), nil }); err != nil {
		return nil, err
	}
	return json.Marshal(p)
}

func checkoutWithKeyTable(db *sql.DB) route {
	return func(r *http.Request, cart Cart) (body []byte, err error) {
		ctx, user, key := r.Context(), currentUser(r), r.Header.Get("Idempotency-Key")
		fingerprint := sha256.Sum256(must(json.Marshal(cart)))
		inserted, err := db.ExecContext(ctx, insertKey, user, key, fingerprint[:])
		if err != nil {
			return nil, err
		}
		if must(inserted.RowsAffected()) == 0 {
			err = db.QueryRowContext(ctx, readResponse, user, key, fingerprint[:]).Scan(&body)
			return body, err
		}
		if body, err = checkout(r, cart); err == nil {
			_, err = db.ExecContext(ctx, storeResponse, string(body), user, key)
		}
		return body, err
	}
}

// A route returns the body of its response.
type route func(*http.Request, Cart) ([]byte, error)

func (handle route) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var cart Cart
	if json.NewDecoder(r.Body).Decode(&cart) != nil {
		http.Error(w, "send a cart as JSON", http.StatusBadRequest)
	} else if body, err := handle(r, cart); errors.Is(err, sql.ErrNoRows) {
		http.Error(w, "the key is in use", http.StatusConflict)
	} else if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	} else {
		w.Header().Set("Content-Type", "application/json")
		w.Write(body)
	}
}

func requireLogin(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if currentUser(r) == "" {
			http.Error(w, "sign in first", http.StatusUnauthorized)
			return
		}
		next.ServeHTTP(w, r)
	})
}

func main() {
	db := must(sql.Open("pgx", os.Getenv("POSTGRES_URL")))
	db.SetMaxOpenConns(poolConnections)
	db.SetMaxIdleConns(poolConnections)
	client := must(semel.New(semel.Config{}))
	idempotent := must(semelhttp.New(client, semelhttp.Options{Principal: currentUser}, semelhttp.WithSteps("POST /steps")))

	http.Handle("POST /plain", requireLogin(route(checkout)))
	http.Handle("POST /table", requireLogin(checkoutWithKeyTable(db)))
	http.Handle("POST /claim", requireLogin(idempotent(route(checkout))))
	http.Handle("POST /steps", requireLogin(idempotent(route(checkoutInSteps))))
	http.HandleFunc("GET /effects", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, effects.Load()) })
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
