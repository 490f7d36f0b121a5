package transport

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// A BatchResult is the answer to one item of a batch.
type BatchResult[Answer any] struct {
	// Claim is the answer if the item is a claim.
	Claim *Answer
	Err   error
}

// A BatchCall is one item of a batch.
type BatchCall struct {
	Verb    string
	Request any
}

func (c BatchCall) MarshalJSON() ([]byte, error) {
	body, err := encodeCall(c.Verb, c.Request)
	return fmt.Appendf(nil, `{"%s":%s}`, c.Verb, body), err
}

// Batch makes the calls together, and retries those that failed temporarily.
func Batch[Answer any](ctx context.Context, t *Transport, timeout time.Duration, requests []BatchCall) []BatchResult[Answer] {
	if len(requests) == 0 {
		return nil
	}
	results := make([]BatchResult[Answer], len(requests))
	pending := make([]int, len(requests))
	for i := range pending {
		pending[i] = i
	}
	deadline := time.Now().Add(timeout)
	err := Retry(ctx, deadline, func() (temporary *Error) {
		items := make([]BatchCall, len(pending))
		for i, index := range pending {
			items[i] = requests[index]
		}
		var answer struct {
			Items []struct {
				Claim   Answer   `json:"claim"`
				Refused *Problem `json:"refused"`
			} `json:"items"`
		}
		limit := min(AttemptTimeout, time.Until(deadline))
		if err := t.Post(ctx, limit, "batch", map[string]any{"items": items}, &answer); err != nil {
			return err
		}
		if len(answer.Items) != len(pending) {
			return Unavailable(errors.New("the answer to a batch has the wrong length"))
		}
		var again []int
		for i, item := range answer.Items {
			if item.Refused == nil {
				results[pending[i]].Claim = &item.Claim
			} else if err := item.Refused.Err(); !err.Retryable {
				results[pending[i]].Err = err
			} else if again = append(again, pending[i]); temporary == nil || err.MayHaveApplied {
				temporary = err
			}
		}
		if pending = again; temporary != nil && temporary.Code == codeUnavailable {
			endpoint, _ := t.nodes.pick()
			t.nodes.leave(endpoint, true)
		}
		return temporary
	})
	for _, index := range pending {
		results[index].Err = err
	}
	return results
}
