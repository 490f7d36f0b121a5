// Handlers is the driver for generated handlers, which conformance/handlers.md describes. It only follows orders.
package main

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"log"
	"os"
	"strconv"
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
	Optional, Resend             bool
	Items                        []string
	Wrap, Shape, Lane, Context   string
	Lanes                        json.RawMessage // ids for a fork, and lists of orders for together
	Orders, Undo, Inside         []message
	Then                         [][]message
	Depth                        int
	Limit                        int
	Labels                       map[string]string
	MS                           int64
	PauseMS                      int64 `json:"pause_ms"`
	WaitMS                       int64 `json:"wait_ms"`
	SettlesAfterMS               int64 `json:"settles_after_ms"`

	isInBlock bool
}

type input struct {
	Argument string `json:"argument"`
}

type contextKey struct{}

func contextOf(ctx context.Context) string {
	value, _ := ctx.Value(contextKey{}).(string)
	return value
}

func withContext(ctx context.Context, value string) (context.Context, error) {
	return context.WithValue(ctx, contextKey{}, value), nil
}

type event map[string]any

type driver struct {
	client   *semel.Client
	receipts *semelsql.Receipts
	durable  *semel.Durable[input, string]
	lanes    sync.Map // from an id to the channel for its next order
	calls    sync.Map // from an id to its context.CancelFunc
	output   sync.Mutex
}

func main() {
	d := &driver{client: must(semel.New(semel.Config{Timeout: deadline, RecordTimeout: deadline}, semel.WithCallContext(contextOf, withContext)))}
	d.receipts = &semelsql.Receipts{Client: d.client, DB: must(sql.Open("pgx", os.Getenv("SEMEL_TEST_POSTGRES")))}
	d.receipts.DB.SetMaxOpenConns(poolSize)
	d.receipts.DB.SetMaxIdleConns(poolSize)
	d.durable = must(semel.NewDurable(d.client, "durable", d.function, "earlier"))
	d.print(event{"event": "ready", "hang_up": true, "supports": []string{"map", "calls", "later", "endings", "record", "context", "added", "holds", "each"}})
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
	ctx, cancel := context.WithCancel(must(withContext(context.Background(), m.Context)))
	d.calls.Store(m.ID, cancel)
	go func() {
		defer d.calls.Delete(m.ID)
		value, err := d.command(ctx, m)
		if errors.Is(err, ctx.Err()) {
			err = ctx.Err() // The protocol reports a cancellation as an error.
		}
		done := event{"event": "done", "id": m.ID}
		if err != nil {
			_, done["headers"], _ = semel.HTTPAnswer(err)
		}
		d.print(outcome(done, value, err))
	}()
}

func (d *driver) command(ctx context.Context, m message) (value string, err error) {
	caller := semel.Caller{Key: m.Key, Principal: m.Principal}
	key := semel.KeyParams{Operation: "durable", Key: m.Key, Principal: m.Principal}
	switch m.Op {
	case "durable":
		return d.durable.Call(ctx, caller, input{m.Argument})
	case "start":
		err = d.durable.Start(ctx, caller, input{m.Argument})
	case "result":
		return d.durable.Result(ctx, caller, millis(m.WaitMS))
	case "status":
		status, err := d.client.Status(ctx, key)
		return string(cmp.Or(status.Call, &semel.CallStatus{}).Activity), err
	case "wake":
		for name, value := range m.Labels {
			woken, err := d.client.WakeByLabel(ctx, name, value)
			return strconv.Itoa(woken), err
		}
		woken, err := d.client.Wake(ctx, key)
		return strconv.Itoa(woken), err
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

func outcome(e event, value string, err error) event {
	switch data, isDeclined := semel.DeclinedData[string](err); {
	case err == nil:
		e["result"], e["value"] = "ok", value
	case isDeclined:
		e["result"], e["value"] = "declined", data
	case semel.ErrorCode(err) == semel.CodePending:
		var pending *semel.Error
		errors.As(err, &pending)
		e["result"], e["value"], e["accepted"] = "pending", err.Error(), pending.Accepted()
		e["data"], _ = semel.PendingData[any](err)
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

func millis(ms int64) time.Duration { return time.Duration(ms) * time.Millisecond }
