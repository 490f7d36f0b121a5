package semel_test

// The driver's commands "steps" and "finish".

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	semel "github.com/semel-db/semel/clients/go"
)

type planItem struct {
	Kind, Name, Then string
	IDs              []string
	Value            any
	Optional, Catch  bool
	Inside           *planItem
}

var errThrown = errors.New("the provider timed out")

func (item planItem) take(ctx context.Context, id string) (any, error) {
	effect := func(ctx context.Context, key string) (any, error) {
		emit(event{"event": "handler", "id": id, "step": item.Name, "key": key})
		if item.Inside != nil {
			if _, err := item.Inside.take(ctx, id); err != nil {
				return nil, err
			}
		}
		return item.Value, map[string]error{"throw": errThrown, "no_effect": semel.NoEffect(errors.New("nothing was sent"))}[item.Then]
	}
	var options []semel.StepOption
	for _, part := range item.IDs {
		options = append(options, semel.StepID(part))
	}
	if item.Optional {
		options = append(options, semel.Optional())
	}
	switch item.Kind {
	case "once":
		return semel.Once(ctx, item.Name, func(ctx context.Context) (any, error) { return effect(ctx, "") }, options...)
	case "resend":
		return semel.Resend(ctx, item.Name, time.Hour, effect, options...)
	default:
		return nil, errThrown
	}
}

func followPlan(ctx context.Context, client *semel.Client, c command, params semel.Params) event {
	var handlerCtx context.Context
	var handlerErr error
	handler := func(ctx context.Context) (results []any, _ error) {
		handlerCtx, results = ctx, []any{}
		for _, item := range c.Plan {
			if value, err := item.take(ctx, c.ID); err == nil {
				results = append(results, value)
			} else if !item.Catch {
				handlerErr = err
				return nil, err
			}
		}
		return results, nil
	}
	if c.Op == "finish" {
		kept := []json.RawMessage{}
		count, err := semel.FinishNow(ctx, client, c.Operation, func(ctx context.Context, left *semel.Abandoned) ([]any, error) {
			kept = append(kept, left.Request)
			return handler(ctx)
		})
		if err != nil {
			return planFailure(err, nil)
		}
		return event{"result": "finished", "value": count, "kept": kept}
	}
	result, err := semel.RunSteps(ctx, client, params, handler)
	if err != nil {
		return planFailure(err, handlerErr)
	}
	done := event{"result": map[bool]string{false: "ran", true: "replayed"}[result.Replayed], "value": result.Value}
	if c.Afterwards != nil {
		if _, err := c.Afterwards.take(context.WithoutCancel(handlerCtx), c.ID); semel.ErrorCode(err) == semel.CodeMisconfigured {
			done["afterwards"] = "error"
		}
	}
	return done
}

// planFailure names the cause of a handler's failure, which other languages let through and Go wraps.
func planFailure(err, handlerErr error) event {
	var failure *semel.Error
	errors.As(err, &failure)
	done := event{"detail": err.Error(), "step": failure.Step().Operation}
	for handlerErr != nil && failure.Code == semel.CodeIndeterminate && errors.As(failure.Err, &failure) {
	}
	switch {
	case errors.Is(err, errThrown):
		done["result"] = "threw"
	case failure.Code == semel.CodeMisconfigured, failure.Code == semel.CodeInvalidArgument:
		done["result"] = "error"
	default:
		done["result"] = failure.Code
	}
	return done
}
