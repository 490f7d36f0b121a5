package semel

import (
	"context"

	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/attempt"
	"github.com/semel-db/semel/clients/go/internal/attempt/protocol"
	"github.com/semel-db/semel/clients/go/internal/stored"
)

// A Claim is a handler's hold on a key. It is valid until the handler returns.
type Claim struct {
	// ID names the record. After a rename it can be a former name.
	ID RecordID
	// DownstreamKey is the idempotency key to pass to a provider. It is the same in every attempt.
	DownstreamKey string
	// Fence is a fencing token: it is larger than that of every earlier attempt.
	Fence uint64
	// Attempt counts from 1.
	Attempt int
	// OnFailure is what the client or the policy declared, if either did.
	OnFailure OnFailure
	// Recovering reports that an earlier attempt may have taken effect. It is known only if OnFailure is set.
	Recovering bool
	// Fingerprints are those of the request.
	Fingerprints []fingerprint.Fingerprint
	// Checkpoint is the last recovery point of an earlier attempt, or nil.
	Checkpoint *Checkpoint

	attempt *plainAttempt
}

// newClaim starts the lease of a grant. The clock was read before the claim was sent.
func newClaim(ctx context.Context, client *Client, request claimRequest, answer *claimAnswer, clock attempt.Clock) *Claim {
	p := &plainAttempt{owner: newOwner(ctx, client, request, answer), isNested: answer.Nested, isKeyless: answer.isKeyless}
	terms := protocol.Grant{IsPlain: true, IsStaged: request.Staged, HasResult: answer.Nested || answer.isKeyless}
	p.driver = client.store.NewDriver(context.Background(), p, terms, clock)
	p.driver.Start()
	return &Claim{
		ID:            answer.record(request),
		DownstreamKey: answer.DownstreamKey,
		Fence:         answer.Fence,
		Attempt:       answer.Attempt,
		OnFailure:     answer.OnFailure,
		Recovering:    answer.Recovering,
		Fingerprints:  request.known,
		Checkpoint:    answer.Checkpoint,
		attempt:       p,
	}
}

// DownstreamUUID returns the downstream key as a UUID, for providers that limit a key's length. A handler that makes
// several calls names a step for each; otherwise step is "".
func (c *Claim) DownstreamUUID(step string) string {
	return stored.DownstreamUUID(c.DownstreamKey, step)
}

// Check returns an error with [CodeLeaseLapsed] if it is too late to start an effect. The handler's context is then
// canceled too, but Check also notices at once that the process was paused or the machine suspended.
//
// Behind semel proxy, which holds the lease, Check asks the store, and the context is not canceled.
func (c *Claim) Check() error {
	switch p := c.attempt; {
	case p != nil && p.isNested:
		record, err := p.owner.client.Get(p.owner.Ctx, p.owner.id())
		if err != nil || record.State != StateInProgress || record.Fence != p.owner.Fence {
			return leaseLapsed(err)
		}
	case p == nil || p.hasLapsed.Load() || !p.driver.IsLive(protocol.Call):
		return leaseLapsed(nil)
	}
	return nil
}

// SaveCheckpoint stores a recovery point for resolvers and later attempts.
func (c *Claim) SaveCheckpoint(ctx context.Context, name string, data []byte) error {
	own := c.attempt.owner
	if c.attempt.isKeyless {
		return nil
	}
	request := struct {
		Record RecordID `json:"record"`
		Fence  uint64   `json:"fence,string"`
		Checkpoint
	}{own.id(), own.Fence, Checkpoint{Name: name, Data: data}}
	return own.client.call(ctx, "checkpoint", request, nil)
}

// Label adds a label to the outcome, such as an order's number, by which "semel find" finds the request.
//
// An effect may have happened by now, so it never fails. A name is cut to 64 bytes and a value to 256. A label is logged
// and left out if it is empty, if there are 16 already, if its name is method, path, request_id or alias_of, or if semel
// proxy records the outcome. A nil claim ignores labels.
func (c *Claim) Label(name, value string) {
	if c != nil && c.attempt != nil {
		c.attempt.Label(name, value)
	}
}
