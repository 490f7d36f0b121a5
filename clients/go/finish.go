package semel

import (
	"context"
	"encoding/json"
	"reflect"
	"slices"
	"time"

	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/jsonvalue"
)

// abandonedAfter is for how long a caller's own retries go first.
const abandonedAfter = time.Minute

// Abandoned is a request that stopped between its steps, as [Recovery.KeepRequest] has kept it.
type Abandoned struct {
	_ struct{} // Rules out unkeyed literals, so that fields can be added.

	ID RecordID
	// Principal is [Params.Principal], or the id that a route's principal function returned.
	Principal string
	// Request is [Params.Request]. For a route it has "method", "url" and "headers", and Body is the body as it was sent.
	Request json.RawMessage
	Body    []byte
}

func abandoned(record *recordAnswer) *Abandoned {
	left := &Abandoned{ID: record.ID, Principal: record.ID.Principal, Request: record.request()}
	var route struct {
		Method, Principal string
		Body              []byte
		Authenticated     *bool
	}
	if json.Unmarshal(left.Request, &route) == nil && route.Authenticated != nil && route.Method != "" &&
		route.Method == record.Labels["method"] {
		left.Principal, left.Body = route.Principal, route.Body
	}
	return left
}

// Finish makes one pass over the requests of an operation that stopped between their steps a minute or more ago, and
// returns how many it has finished. Call it every minute or so, from any number of processes.
//
// The handler runs the same steps as the first one did. Its value is what a late retry gets: as JSON with status 200, or
// as it is if it is an [Outcome]. Its error is logged, and the next pass tries again.
//
// The requests need [Recovery.KeepRequest] and the client's service. The token needs the permissions reconcile and
// read_outcomes.
func Finish[T any](
	ctx context.Context, client *Client, operation string, handler func(context.Context, *Abandoned) (T, error),
) (finished int, err error) {
	return finishOlder(ctx, client, operation, abandonedAfter, handler)
}

func finishOlder[T any](
	ctx context.Context, client *Client, operation string, age time.Duration, handler func(context.Context, *Abandoned) (T, error),
) (finished int, err error) {
	if operation == "" {
		return 0, invalid(`Finish needs an operation, such as "POST /checkout"`)
	}
	if err := jsonvalue.CheckResult(reflect.TypeFor[T]()); err != nil {
		return 0, invalid("cannot store the handler's result type: %v", err)
	}
	client = client.withMethod(Recovery{})
	query := listQuery{
		ListParams: ListParams{Operation: operation, State: StateIndeterminate},
		Services:   []string{client.recovery.Service}, OlderThanMS: age.Milliseconds(),
	}
	for record, err := range list[recordAnswer](ctx, client, query) {
		if err != nil {
			return finished, err
		}
		if !record.HasSteps || !record.HasKeptRequest || record.Next != NextRetry {
			continue
		}
		if done, err := finishOne(ctx, client, record.ID, handler); err != nil {
			return finished, err
		} else if done {
			finished++
		}
	}
	return finished, nil
}

// finishOne returns an error only if the pass cannot go on.
func finishOne[T any](
	ctx context.Context, client *Client, id RecordID, handler func(context.Context, *Abandoned) (T, error),
) (done bool, err error) {
	record, err := get[recordAnswer](ctx, client, getRequest{Record: id, WithOutcome: true})
	if ErrorCode(err) == CodeNotFound {
		return false, nil
	}
	// Without a step, nothing shows that the handler has accepted the request: its caller may have been refused.
	if err != nil || len(record.Steps) == 0 || record.KeptRequest == "" {
		return false, err
	}
	params := Params{Tenant: id.Tenant, Principal: id.Principal, Operation: id.Operation, Key: id.Key, Fingerprints: record.Fingerprints}
	var granted *Claim
	_, err = client.Do(call.With(ctx, call.Options{Steps: true}), params, func(ctx context.Context, claim *Claim) (Outcome, error) {
		if granted = claim; !claim.Recovering {
			return Outcome{}, NoEffect(call.Reason("the request was freed before it could be finished"))
		}
		value, err := handler(ctx, abandoned(record))
		if outcome, isRaw := any(value).(Outcome); isRaw || err != nil {
			return outcome, err
		}
		return outcomeOf(claim, &value), nil
	})
	if granted != nil {
		if err != nil && granted.Recovering {
			granted.warn("could not finish a request; the next pass tries again", "error", err)
		}
		return err == nil, nil
	}
	if slices.Contains([]Code{CodeInProgress, CodeIndeterminate, CodeConflict, CodeExpired, CodeNotStored}, ErrorCode(err)) {
		return false, nil
	}
	return false, err
}
