package recipes

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"example.com/recipes/shoppb"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/semeltest"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const patience = time.Minute

// serve starts a shop on loopback. The function that it returns pays there, and returns the charge or the status code.
func serve(
	t *testing.T, client *semel.Client, provider Provider, options ...grpc.ServerOption,
) func(ctx context.Context, user, key, card string) string {
	listener, server := must(net.Listen("tcp", "127.0.0.1:0")), grpc.NewServer(options...)
	shoppb.RegisterShopServer(server, must(NewShop(client, provider)))
	go server.Serve(listener)
	conn := must(grpc.NewClient(listener.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials())))
	t.Cleanup(func() { conn.Close(); server.Stop() })
	return func(ctx context.Context, user, key, card string) string {
		ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+user)
		response, err := shoppb.NewShopClient(conn).Pay(ctx, &shoppb.PayRequest{RequestId: key, Card: card})
		if err != nil {
			return status.Code(err).String()
		}
		return response.Charge
	}
}

func TestRetriesGetTheFirstAnswer(t *testing.T) {
	var calls atomic.Int64
	pay := serve(t, semeltest.New(t).Client, func(_ context.Context, p Payment) (string, error) {
		failures := map[string]error{"declined": semel.Declined("card_declined"), "slow": errors.New("timed out")}
		return fmt.Sprint("ch_", calls.Add(1)), failures[p.Card]
	})
	for _, c := range []struct{ user, key, card, want string }{
		{"a", "1", "visa", "ch_1"}, {"b", "1", "visa", "ch_2"}, {"a", "1", "amex", "AlreadyExists"},
		{"a", "2", "declined", "FailedPrecondition"}, {"a", "3", "slow", "Unavailable"},
		{"a", "", "visa", "InvalidArgument"}, {"nobody", "1", "visa", "Unauthenticated"},
	} {
		for range 2 {
			equal(t, pay(t.Context(), c.user, c.key, c.card), c.want)
		}
	}
	equal(t, calls.Load(), 4)
}

func TestCallerHangsUpDuringTheCharge(t *testing.T) {
	var calls atomic.Int64
	client := semeltest.New(t).Client
	caller, hangUp := context.WithCancel(t.Context())
	method, noteReturn := context.WithTimeout(t.Context(), patience)
	pay := serve(t, client, func(ctx context.Context, _ Payment) (string, error) {
		hangUp()
		<-method.Done()
		return fmt.Sprint("ch_", calls.Add(1)), ctx.Err()
	}, grpc.UnaryInterceptor(func(ctx context.Context, request any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
		defer noteReturn()
		return handle(ctx, request)
	}))
	equal(t, pay(caller, "a", "1", "visa"), "Canceled")

	key, deadline := semel.KeyParams{Operation: "pay", Key: "1", Principal: "user-a"}, time.Now().Add(patience)
	for must(client.Status(t.Context(), key)).State == semel.KeyInProgress && time.Now().Before(deadline) {
		time.Sleep(20 * time.Millisecond)
	}
	equal(t, must(client.Status(t.Context(), key)).State, semel.KeyCompleted)
	equal(t, method.Err(), context.Canceled)
	equal(t, pay(t.Context(), "a", "1", "visa"), "ch_1")
	equal(t, calls.Load(), 1)
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func equal[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("got %v, want %v", got, want)
	}
}
