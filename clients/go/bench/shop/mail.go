package main

import (
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"net/http"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/semelhttp"
)

type Item struct {
	SKU      string `json:"sku"`
	Quantity int    `json:"quantity"`
}

type Order struct {
	ID    string `json:"id"`
	Items []Item `json:"items"`
}

func (o Order) rows() iter.Seq2[Item, error] {
	return func(yield func(Item, error) bool) {
		for _, item := range o.Items {
			if !yield(item, nil) {
				return
			}
		}
	}
}

type mailRoute func(ctx context.Context, order Order, key string) (int, error)

func (send mailRoute) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var order Order
	if json.NewDecoder(r.Body).Decode(&order) != nil {
		http.Error(w, "send an order as JSON", http.StatusBadRequest)
	} else if mail, err := send(r.Context(), order, r.Header.Get("Idempotency-Key")); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	} else {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"mail":%d}`, mail)
	}
}

func sendMail(ctx context.Context, order Order, _ string) (int, error) {
	return post(ctx, "/mails", order.ID, "")
}

func oneStep(ctx context.Context, order Order) (int, error) {
	return semel.Once(ctx, "mail", func(ctx context.Context) (int, error) { return sendMail(ctx, order, "") })
}

func manySteps(ctx context.Context, order Order) (int, error) {
	for _, item := range order.Items {
		if _, err := semel.Once(ctx, item.SKU, func(context.Context) (any, error) { return nil, nil }); err != nil {
			return 0, err
		}
	}
	return oneStep(ctx, order)
}

func each(ctx context.Context, order Order) (int, error) {
	_, err := semel.Each(ctx, "items", order.rows(), semel.EachParams[Item]{
		ID:    func(item Item) string { return item.SKU },
		Apply: func(context.Context, Item, string) error { return nil },
	})
	if err != nil {
		return 0, err
	}
	return oneStep(ctx, order)
}

// handleMails sends one mail through each way into Semel. benches/checkout/features.py describes the routes.
func handleMails() {
	client := must(semel.New(semel.Config{}))
	protect := semelhttp.Middleware(client, semelhttp.Options{
		Principal:  func(*http.Request) string { return "anonymous" },
		RequireKey: true,
	})
	http.Handle("POST /plain", mailRoute(sendMail))
	http.Handle("POST /middleware", protect(mailRoute(sendMail)))
	http.Handle("POST /run", mailRoute(func(ctx context.Context, order Order, key string) (int, error) {
		params := semel.Params{Operation: "run", Key: key, Request: order}
		result, err := semel.Run(ctx, client, params, func(ctx context.Context, _ *semel.Claim) (int, error) {
			return sendMail(ctx, order, key)
		})
		return result.Value, err
	}))
	http.Handle("POST /import", mailRoute(func(ctx context.Context, order Order, key string) (int, error) {
		_, err := semel.Import(ctx, client, order.rows(), semel.ImportParams[Item]{
			Params: func(item Item) semel.Params {
				return semel.Params{Operation: "row", Key: order.ID + " " + item.SKU, Request: item}
			},
			Apply: func(context.Context, *semel.Claim, Item) error { return nil },
		})
		if err != nil {
			return 0, err
		}
		return sendMail(ctx, order, key)
	}))
	for name, body := range map[string]func(context.Context, Order) (int, error){
		"durable": oneStep, "steps": manySteps, "each": each,
	} {
		function := must(semel.NewDurable(client, name, body))
		http.Handle("POST /"+name, mailRoute(func(ctx context.Context, order Order, key string) (int, error) {
			return function.Call(ctx, semel.Caller{Key: key, Principal: "anonymous"}, order)
		}))
	}
	client.StartWorker()
}
