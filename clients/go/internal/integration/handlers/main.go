// Handlers is the driver for generated handlers, which conformance/handlers.md describes. It only follows orders.
package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
	"encoding/json"
	"errors"
	"log"
	"os"
	"sync"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/semelsql"
)

const (
	deadline = 30 * time.Second
	poolSize = 8
)

// A message is a command or an order.
type message struct {
	ID, Call                     any
	Op, Key, Principal, Argument string
	Do, Kind, Name, Item, Value  string
	Optional                     bool
	Lanes                        []string
}

type event map[string]any

type driver struct {
	client   *semel.Client
	receipts *semelsql.Receipts
	durable  *semel.Durable[string, string]
	lanes    sync.Map // from an id to the channel for its next order
	calls    sync.Map // from an id to its context.CancelFunc
	output   sync.Mutex
}

func main() {
	d := &driver{client: must(semel.New(semel.Config{Timeout: deadline, RecordTimeout: deadline}))}
	d.receipts = &semelsql.Receipts{Client: d.client, DB: must(sql.Open("pgx", os.Getenv("SEMEL_TEST_POSTGRES")))}
	d.receipts.DB.SetMaxOpenConns(poolSize)
	d.receipts.DB.SetMaxIdleConns(poolSize)
	d.durable = must(semel.NewDurable(d.client, "durable", d.function))
	d.print(event{"event": "ready", "hang_up": true})
	for input := json.NewDecoder(os.Stdin); input.More(); {
		var m message
		if err := input.Decode(&m); err != nil {
			log.Fatal(err)
		}
		if m.Op != "" {
			d.start(m)
		} else if lane, ok := d.lanes.LoadAndDelete(m.ID); ok {
			lane.(chan message) <- m
		}
	}
}

func (d *driver) start(m message) {
	ctx, cancel := context.WithCancel(context.Background())
	d.calls.Store(m.ID, cancel)
	go func() {
		defer d.calls.Delete(m.ID)
		value, err := d.command(ctx, m)
		if errors.Is(err, ctx.Err()) {
			err = ctx.Err() // The protocol reports a cancellation as an error.
		}
		d.print(outcome(event{"event": "done", "id": m.ID}, value, err))
	}()
}

func (d *driver) command(ctx context.Context, m message) (value string, err error) {
	switch m.Op {
	case "durable":
		return d.durable.Call(ctx, semel.Caller{Key: m.Key, Principal: m.Principal}, m.Argument)
	case "steps":
		result, err := semel.RunSteps(ctx, d.client, semel.Params{Operation: "steps", Key: m.Key, Request: m.Argument},
			func(ctx context.Context) (string, error) { return d.function(ctx, m.Argument) })
		return result.Value, err
	case "hang_up":
		if cancel, ok := d.calls.Load(m.Call); ok {
			cancel.(context.CancelFunc)()
		}
	case "work":
		d.client.StartWorker()
	case "pass":
		_, err = d.client.FinishDue(ctx)
	case "register":
		_, err = semel.NewDurable(d.client, "durable", d.function)
	default:
		log.Fatal("unknown command ", m.Op)
	}
	return "", err
}

func (d *driver) function(ctx context.Context, argument string) (string, error) {
	return d.follow(ctx, rand.Text(), event{"event": "enter", "argument": argument})
}

func (d *driver) follow(ctx context.Context, lane string, next event) (_ string, lastErr error) {
	for {
		var value string
		var err error
		switch order := d.ask(lane, next); order.Do {
		case "step":
			value, err = d.step(ctx, lane, order)
		case "fork":
			var lanes sync.WaitGroup
			failures := make([]error, len(order.Lanes))
			for i, lane := range order.Lanes {
				lanes.Go(func() { _, failures[i] = d.follow(ctx, lane, event{"event": "next"}) })
			}
			lanes.Wait()
			err = cmp.Or(failures...)
		case "label":
			semel.Label(ctx, order.Name, order.Value)
		case "rethrow":
			return "", lastErr
		default:
			return obey(order)
		}
		next, lastErr = outcome(event{"event": "next"}, value, err), cmp.Or(err, lastErr)
	}
}

func (d *driver) step(ctx context.Context, lane string, step message) (string, error) {
	var options []semel.StepOption
	if step.Item != "" {
		options = append(options, semel.StepID(step.Item))
	}
	if step.Optional {
		options = append(options, semel.Optional())
	}
	act := func(ctx context.Context, key any, tx semelsql.Tx) (string, error) {
		order := d.ask(lane, event{"event": "act", "key": key})
		err := ctx.Err()
		if err == nil && tx != nil {
			_, err = tx.ExecContext(ctx, "INSERT INTO effects (value) VALUES ($1)", order.Value)
		}
		if err != nil {
			return "", err
		}
		return obey(order)
	}
	plain := func(ctx context.Context) (string, error) { return act(ctx, nil, nil) }
	switch step.Kind {
	case "retry":
		return semel.Retry(ctx, step.Name, plain, options...)
	case "once":
		return semel.Once(ctx, step.Name, plain, options...)
	case "resend":
		send := func(ctx context.Context, key string) (string, error) { return act(ctx, key, nil) }
		return semel.Resend(ctx, step.Name, time.Hour, send, options...)
	}
	write := func(ctx context.Context, tx semelsql.Tx) (string, error) { return act(ctx, nil, tx) }
	return semelsql.Transaction(ctx, d.receipts, step.Name, write, options...)
}

func obey(order message) (string, error) {
	switch order.Do {
	case "return":
		return order.Value, nil
	case "decline":
		return "", semel.Declined(order.Value)
	case "no_effect":
		return "", semel.NoEffect(errors.New(order.Value))
	}
	return "", errors.New(order.Value)
}

func outcome(e event, value string, err error) event {
	switch data, isDeclined := semel.DeclinedData[string](err); {
	case err == nil:
		e["result"], e["value"] = "ok", value
	case isDeclined:
		e["result"], e["value"] = "declined", data
	case semel.ErrorCode(err) == semel.CodePending:
		e["result"], e["value"] = "pending", err.Error()
	default:
		e["result"], e["value"] = "error", err.Error()
	}
	return e
}

func (d *driver) ask(lane string, question event) message {
	order := make(chan message, 1)
	d.lanes.Store(lane, order)
	question["id"] = lane
	d.print(question)
	return <-order
}

func (d *driver) print(e event) {
	d.output.Lock()
	defer d.output.Unlock()
	must(os.Stdout.Write(append(must(json.Marshal(e)), '\n')))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
