package semel_test

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"net/http"
	"os"
	"time"

	semel "github.com/semel-db/semel/clients/go"
)

// A Message is a delivery of your broker.
type Message interface {
	ID() string // set by the producer
	Body() json.RawMessage
	// KeepAlive fails if the broker is about to take the delivery back, and that cannot be put off.
	KeepAlive() error
	Ack() error
	Retry(after time.Duration) error
	DeadLetter(reason error) error
}

// These stand for the application's own code.
var (
	shopClient    *semel.Client
	deliveries    chan Message
	ship          func(context.Context, *semel.Claim) error
	searchCharges func(ctx context.Context, key string) (id string, err error)
	sendCharge    func(ctx context.Context, key string, request json.RawMessage) (id string, err error)
)

// Only a failed handler should use up a delivery. Give the queue a dead-letter queue. Without one, keep a held message
// waiting as well.
func ExampleConsume() {
	handle := func(ctx context.Context, m Message) error {
		params := semel.Params{Operation: "ship", Key: m.ID(), Request: m.Body()}
		for pause := time.Second; ; pause = min(2*pause, 8*time.Second) {
			failed := false
			decision := semel.Consume(ctx, shopClient, params, func(ctx context.Context, claim *semel.Claim) error {
				err := ship(ctx, claim)
				failed = err != nil
				return err
			})
			var failure *semel.Error
			isHeld := errors.As(decision.Err, &failure) && failure.Code == semel.CodeIndeterminate && !failure.MayRunAgain
			switch {
			case decision.Action == semel.ActionAck:
				return m.Ack()
			case decision.Action == semel.ActionDeadLetter, isHeld:
				return m.DeadLetter(decision.Err) // Publish a held message again once its key is resolved.
			case failed, m.KeepAlive() != nil:
				return m.Retry(decision.Delay)
			}
			select {
			case <-time.After(pause):
			case <-ctx.Done():
				return m.Retry(0)
			}
		}
	}
	for m := range deliveries {
		if err := handle(context.Background(), m); err != nil {
			log.Print(err)
		}
	}
}

// VerdictNoEffect lets the request run again, so it needs a look-up that cannot lag behind the provider's writes.
func ExampleNewResolverHandler() {
	handler, err := semel.NewResolverHandler(func(ctx context.Context, record *semel.Record) (semel.Resolution, error) {
		if record.ID.Operation != "charge" {
			return semel.Resolution{Verdict: semel.VerdictUnknown}, nil
		}
		id, err := searchCharges(ctx, record.DownstreamKey)
		if err != nil {
			return semel.Resolution{}, err // asked again later
		}
		if id == "" { // A search may not show a recent charge yet.
			return semel.Resolution{Verdict: semel.VerdictUnknown}, nil
		}
		outcome, err := semel.JSONOutcome(id)
		return semel.Resolution{Verdict: semel.VerdictCompleted, Evidence: "found " + id, Outcome: &outcome}, err
	}, semel.ResolverConfig{Secret: os.Getenv("RESOLVER_SECRET")})
	if err != nil {
		log.Fatal(err)
	}
	http.Handle("POST /resolve", handler)
}

// Under OnFailureResend with KeepRequest, a resolver can finish a request that nobody retries. The reconciler needs the
// read_outcomes permission, and the keys' service in --service.
func ExampleQuestionFromContext() {
	resend := func(ctx context.Context, record *semel.Record) (semel.Resolution, error) {
		question := semel.QuestionFromContext(ctx)
		if record.ID.Operation != "charge" || question.Request == nil || question.ResendLeft() == 0 {
			return semel.Resolution{Verdict: semel.VerdictUnknown}, nil
		}
		id, err := sendCharge(ctx, record.DownstreamKey, question.Request)
		if err != nil {
			return semel.Resolution{}, err
		}
		outcome, err := semel.JSONOutcome(id)
		return semel.Resolution{Verdict: semel.VerdictCompleted, Evidence: "sent again", Outcome: &outcome}, err
	}
	handler, err := semel.NewResolverHandler(resend, semel.ResolverConfig{Secret: os.Getenv("RESOLVER_SECRET")})
	if err != nil {
		log.Fatal(err)
	}
	http.Handle("POST /resolve", handler)
}
