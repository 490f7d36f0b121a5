// Package recipes serves a durable function as a gRPC method, without an interceptor.
package recipes

import (
	"context"
	"log"
	"time"

	"example.com/recipes/shoppb"
	semel "github.com/semel-db/semel/clients/go"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// A Payment is the durable function's input.
type Payment struct{ User, Card string }

// A Provider charges a card, and takes no idempotency key. It returns semel.Declined for a declined card.
type Provider func(context.Context, Payment) (charge string, err error)

// Shop implements the gRPC service.
type Shop struct {
	shoppb.UnimplementedShopServer
	pay *semel.Durable[Payment, string]
}

// NewShop registers the function and starts the worker.
func NewShop(client *semel.Client, charge Provider) (*Shop, error) {
	pay, err := semel.NewDurable(client, "pay", func(ctx context.Context, payment Payment) (string, error) {
		return semel.Once(ctx, "charge", func(ctx context.Context) (string, error) {
			ctx, cancel := context.WithTimeout(ctx, time.Minute)
			defer cancel()
			return charge(ctx, payment)
		})
	})
	client.StartWorker()
	return &Shop{pay: pay}, err
}

func (s *Shop) Pay(ctx context.Context, request *shoppb.PayRequest) (*shoppb.PayResponse, error) {
	user := currentUser(ctx)
	charge, err := s.pay.Call(ctx, semel.Caller{Key: request.RequestId, Principal: user}, Payment{user, request.Card})
	if err != nil {
		log.Print(err)
		code, message := semel.GRPCStatus(err)
		return nil, status.Error(codes.Code(code), message)
	}
	return &shoppb.PayResponse{Charge: charge}, nil
}

var sessions = map[string]string{"Bearer a": "user-a", "Bearer b": "user-b"}

// currentUser stands for your login. A call without a user is refused as Unauthenticated.
func currentUser(ctx context.Context) string {
	if tokens := metadata.ValueFromIncomingContext(ctx, "authorization"); len(tokens) == 1 {
		return sessions[tokens[0]]
	}
	return ""
}
