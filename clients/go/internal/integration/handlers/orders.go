package main

// The function, which follows the runner's orders.

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/semelsql"
)

func (d *driver) function(ctx context.Context, in input) (string, error) {
	enter := event{"event": "enter", "argument": in.Argument}
	if value := contextOf(ctx); value != "" {
		enter["context"] = value
	}
	return d.follow(ctx, rand.Text(), enter)
}

func (d *driver) follow(ctx context.Context, lane string, next event) (_ string, lastErr error) {
	for {
		switch order := d.ask(lane, next); order.Do {
		case "step", "fork", "label", "block", "spawn", "added", "each":
			value, err := d.perform(ctx, order)
			next, lastErr = outcome(event{"event": "next"}, value, err), cmp.Or(err, lastErr)
		case "rethrow":
			return "", wrap(lastErr, order.Wrap)
		default:
			return obey(order)
		}
	}
}

func (d *driver) perform(ctx context.Context, order message) (_ string, err error) {
	switch order.Do {
	case "step":
		return d.step(ctx, order)
	case "each":
		return d.each(ctx, order)
	case "call":
		return d.durable.Call(ctx, semel.Caller{Key: order.Key, Principal: order.Principal}, input{order.Key})
	case "added":
		isAdded, err := semel.Added(ctx, order.Name, idOf(order)...)
		return map[bool]string{true: "yes", false: "no"}[isAdded], err
	case "label":
		semel.Label(ctx, order.Name, order.Value)
	case "spawn":
		go d.follow(ctx, order.Lane, event{"event": "next"})
	case "fork":
		var lanes sync.WaitGroup
		ids := must(decode[[]string](order.Lanes))
		failures := make([]error, len(ids))
		for i, lane := range ids {
			lanes.Go(func() { _, failures[i] = d.follow(ctx, lane, event{"event": "next"}) })
		}
		lanes.Wait()
		err = cmp.Or(failures...)
	case "together":
		err = d.together(ctx, order)
	default:
		if err = d.block(ctx, order.Orders); semel.IsDeclined(err) && order.Undo != nil {
			err = d.block(ctx, order.Undo)
		}
	}
	return "", err
}

func (d *driver) block(ctx context.Context, orders []message) error {
	for _, order := range orders {
		d.print(event{"id": order.ID, "event": "begin"})
		order.isInBlock = true
		value, err := d.perform(ctx, order)
		if d.print(outcome(event{"id": order.ID, "event": "next"}, value, err)); err != nil {
			return err
		}
	}
	return nil
}

func (d *driver) each(ctx context.Context, step message) (string, error) {
	source := func(yield func(string, error) bool) {
		for _, item := range step.Items {
			if !yield(item, nil) {
				return
			}
		}
		if step.PauseMS > 0 {
			yield("", semel.Later(millis(step.PauseMS), nil))
		}
	}
	params := semel.EachParams[string]{ID: strings.ToLower, Limit: step.Limit}
	params.Apply = func(ctx context.Context, item, key string) error {
		_, err := obey(d.ask(rand.Text(), event{"event": "act", "order": step.ID, "item": item, "key": key}))
		return cmp.Or(ctx.Err(), err)
	}
	if step.Resend {
		params.Within = time.Hour
	}
	counts, err := semel.Each(ctx, step.Name, source, params)
	return fmt.Sprintf("%d/%d", counts.Done, counts.Declined), err
}

func (d *driver) together(ctx context.Context, order message) error {
	lanes := must(decode[[][]message](order.Lanes))
	numbers := make([]int, len(lanes))
	for i := range numbers {
		numbers[i] = i
	}
	results, err := semel.Map(ctx, numbers, cmp.Or(order.Limit, len(lanes)), func(ctx context.Context, i int) (int, error) {
		return i, d.block(ctx, lanes[i])
	})
	for i := 0; i < len(results) && err == nil; i++ {
		d.print(event{"id": order.ID, "event": "result", "lane": results[i]})
		err = d.block(ctx, order.Then[i])
	}
	return err
}

func (d *driver) askProvider(ctx context.Context, step message, question event) (message, error) {
	lane := step.ID.(string)
	if step.isInBlock {
		lane, question["order"] = rand.Text(), step.ID
	}
	order := d.ask(lane, question)
	return order, ctx.Err()
}

func idOf(step message) []semel.StepOption {
	if step.Item == "" {
		return nil
	}
	return []semel.StepOption{semel.StepID(step.Item)}
}

func (d *driver) step(ctx context.Context, step message) (string, error) {
	options := idOf(step)
	if step.Optional {
		options = append(options, semel.Optional())
	}
	if step.SettlesAfterMS > 0 {
		options = append(options, semel.Check(d.check(step), millis(step.SettlesAfterMS)))
	}
	act := func(ctx context.Context, key any, tx semelsql.Tx) (string, error) {
		if err := d.block(ctx, step.Inside); err != nil {
			return "", err
		}
		order, err := d.askProvider(ctx, step, event{"event": "act", "key": key})
		if err == nil && tx != nil {
			_, err = tx.ExecContext(ctx, "INSERT INTO effects (value) VALUES ($1)", order.Value)
		}
		if err != nil {
			return "", err
		}
		return obey(order)
	}
	plain := func(ctx context.Context) (string, error) { return act(ctx, nil, nil) }
	switch {
	case step.Shape != "":
		return shapes[step.Shape](ctx, step.Name, plain)
	case step.Kind == "retry":
		return semel.Retry(ctx, step.Name, plain, options...)
	case step.Kind == "once":
		return semel.Once(ctx, step.Name, plain, options...)
	case step.Kind == "resend":
		send := func(ctx context.Context, key string) (string, error) { return act(ctx, key, nil) }
		return semel.Resend(ctx, step.Name, time.Hour, send, options...)
	}
	write := func(ctx context.Context, tx semelsql.Tx) (string, error) { return act(ctx, nil, tx) }
	return semelsql.Transaction(ctx, d.receipts, step.Name, write, options...)
}

func (d *driver) check(step message) func(context.Context, string) (semel.Finding[string], error) {
	return func(ctx context.Context, key string) (nothing semel.Finding[string], err error) {
		switch order, err := d.askProvider(ctx, step, event{"event": "check", "key": key}); {
		case err != nil:
			return nothing, err
		case order.Do == "found":
			return semel.Found(order.Value), nil
		case order.Do == "not_found":
			return semel.NotFound[string](), nil
		default:
			_, err = obey(order)
			return nothing, err
		}
	}
}

type (
	withID struct {
		ID string `json:"id"`
	}
	withCents[T any] struct {
		withID
		Cents T `json:"cents"`
	}
	withNote struct {
		withCents[int]
		Note *string `json:"note,omitempty"`
	}
	withTax struct {
		withCents[int]
		Tax int `json:"tax"`
	}
	withAmount struct {
		withID
		Amount int `json:"amount"`
	}
)

var shapes = map[string]func(context.Context, string, func(context.Context) (string, error)) (string, error){
	"base": shaped[withCents[int]], "optional": shaped[withNote], "required": shaped[withTax],
	"smaller": shaped[withID], "renamed": shaped[withAmount], "retyped": shaped[withCents[[]string]],
}

func shaped[T any](ctx context.Context, name string, act func(context.Context) (string, error)) (string, error) {
	value, err := semel.Retry(ctx, name, func(ctx context.Context) (none T, err error) {
		text, err := act(ctx)
		if err != nil {
			return none, err
		}
		return decode[T]([]byte(text))
	})
	return string(must(json.Marshal(value))), err
}

func decode[T any](text []byte) (value T, err error) {
	err = json.Unmarshal(text, &value)
	return value, err
}

func obey(order message) (string, error) {
	switch order.Do {
	case "return":
		return order.Value, nil
	case "decline":
		return "", wrap(semel.Declined(order.Value), order.Wrap)
	case "no_effect":
		return "", wrap(semel.NoEffectRetryAfter(errors.New(order.Value), millis(order.MS)), order.Wrap)
	case "later":
		var data any = order.Value
		for range order.Depth {
			data = []any{data}
		}
		return "", semel.Later(millis(order.MS), data)
	case "needs_person":
		return "", semel.NeedsPerson(order.Value)
	case "panic":
		panic(order.Value)
	}
	return "", errors.New(order.Value)
}

func wrap(err error, how string) error {
	switch how {
	case "cause":
		return fmt.Errorf("wrapped: %w", err)
	case "group":
		return errors.Join(err)
	}
	return err
}
