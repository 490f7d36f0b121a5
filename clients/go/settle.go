package semel

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/semel-db/semel/clients/go/internal/call"
)

const (
	// investigationLease is how long Settle keeps other reconcilers away from a key.
	investigationLease = 15 * time.Second
	actor              = "semel-go"
)

type reconcileRequest struct {
	Record   RecordID `json:"record"`
	Version  uint64   `json:"version,string"`
	Actor    string   `json:"actor"`
	Services []string `json:"services,omitempty"`
	LeaseMS  uint32   `json:"lease_ms,omitempty"`
}

type resolveRequest struct {
	reconcileRequest
	resolverAnswer
	RequestID    string    `json:"request_id"`
	CheckAgainAt time.Time `json:"check_again_at,omitzero"`
}

// Settle asks a resolver about one indeterminate key and records its verdict. It needs the reconcile permission. A key
// of another [Recovery.Service] is refused with the code "wrong_state". The resolver must not resend the request.
//
// [VerdictNoEffect] counts only if the last attempt could no longer act when the resolver was asked. Otherwise the error
// has the code "owner_may_act" and says when to try again.
func (c *Client) Settle(ctx context.Context, id RecordID, resolver Resolver) (Verdict, error) {
	id.Tenant = cmp.Or(id.Tenant, c.tenant)
	ctx, options := call.Take(ctx)
	record, err := get[recordAnswer](ctx, c, getRequest{Record: id})
	if err != nil {
		return VerdictUnknown, err
	}
	by := reconcileRequest{Record: id, Version: record.Version, Actor: actor, Services: c.services(options)}
	if err := c.investigate(ctx, by, record); err != nil {
		return VerdictUnknown, err
	}
	by.Version = record.Version
	request := resolveRequest{reconcileRequest: by}
	resolve := func(outcome *Outcome) error {
		request.Outcome, request.RequestID = outcome, newUUID()
		return c.call(ctx, "resolve", request, nil)
	}
	resolution, err := resolver.ask(ctx, questionOf(record))
	request.resolverAnswer = resolution
	switch resolution.Verdict {
	case VerdictCompleted:
		_, err = storeOutcome(*resolution.Outcome, resolve)
	case VerdictNoEffect:
		if wait := millis(record.OwnerMayActMS); wait > 0 && resolution.Basis != call.BasisReceipt {
			err = &Error{Code: codeOwnerMayAct, Message: "the last attempt could still take effect", RetryAfter: wait}
		} else {
			err = resolve(nil)
		}
	}
	if resolution.Verdict == VerdictUnknown || ErrorCode(err) == codeOwnerMayAct {
		// End the investigation, so that other reconcilers need not wait for its lease.
		request.Resolution = Resolution{Verdict: VerdictUnknown, Evidence: "the resolver could not settle the key yet"}
		request.Basis = ""
		request.CheckAgainAt = time.Now().Add(time.Second).UTC().Truncate(time.Millisecond)
		err = errors.Join(err, resolve(nil))
	}
	if err != nil {
		return VerdictUnknown, err
	}
	return resolution.Verdict, nil
}

// investigate takes a record that nobody is investigating. The server sees all callers with one token as one actor, so
// without this check concurrent retries would keep invalidating each other's version.
func (c *Client) investigate(ctx context.Context, request reconcileRequest, record *recordAnswer) error {
	if record.Investigation != nil {
		return &Error{Code: "wrong_state", Message: "another reconciler is investigating the key"}
	}
	request.LeaseMS = inUnits(investigationLease, time.Millisecond)
	return c.call(ctx, "investigate", request, record)
}

// services returns the services whose records this client may settle. The store enforces the list.
func (c *Client) services(options call.Options) []string {
	switch own := c.recovery.Service; {
	case own != "" && (c.recovery.Adopt || options.Receipt):
		return []string{own, ""}
	case own != "":
		return []string{own}
	default:
		return []string{"", "proxy:*"}
	}
}
