package semel

import (
	"context"
	"crypto/sha256"
	"fmt"

	"github.com/semel-db/semel/clients/go/internal/call"
)

// doKeyless runs a semelhttp.Step of a request without a key, which like its request needs no store. Only this process
// can repeat such a step, so its memory or the receipt prevents a second effect.
func (c *Client) doKeyless(
	ctx context.Context, request claimRequest, step *call.KeylessStep, handler func(context.Context, *Claim) (Outcome, error),
) (none Result[Outcome], err error) {
	if outcome, ok := step.Outcome.Load().(Outcome); ok {
		return Result[Outcome]{Value: outcome, Replayed: true}, nil
	}
	claim := newClaim(ctx, c, request, &claimAnswer{
		Fence: 1, Attempt: 1, OnFailure: request.OnFailure, Recovering: step.Taken.Swap(true), isKeyless: true,
		DownstreamKey: fmt.Sprintf("%x", sha256.Sum256([]byte(request.Record.Key))),
	}, c.store.Clock())
	failure := &Error{Code: CodeIndeterminate, Message: "the step may have taken effect", MayRunAgain: claim.OnFailure.MayRunAgain()}
	if claim.Recovering && !failure.MayRunAgain {
		return none, failure
	}
	outcome, err := handler(ctx, claim)
	if err == nil {
		step.Outcome.Store(outcome)
		return Result[Outcome]{Value: outcome}, nil
	}
	if failure.Err = err; IsNoEffect(err) {
		step.Taken.Store(claim.Recovering)
		failure = &Error{Code: CodeNoEffect, Message: "the handler failed without effect", StillOpen: claim.Recovering, Err: err}
	}
	return none, failure
}
