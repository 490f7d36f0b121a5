package semel

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"time"
)

// Recovery holds the settings of [Client.WithRecovery].
type Recovery struct {
	_ struct{} // Rules out unkeyed literals, so that fields can be added.

	// OnFailure defaults to the policy's, and then to [OnFailureHold].
	OnFailure OnFailure
	// ResendFor must be less than the time for which the provider remembers a key. [OnFailureResend] requires it.
	ResendFor time.Duration
	// Service says whose resolver may settle the keys. It defaults to the parent client's, and so to SEMEL_SERVICE.
	Service string
	// KeepRequest stores [Params.Request], or the middleware's HTTP request, for the resolver. It can take 64 KiB as
	// JSON, is encrypted like an outcome, and is deleted when the key is completed or freed.
	KeepRequest bool
	// KeepHeaders are the headers that the middleware keeps besides Content-Type and Content-Encoding.
	KeepHeaders []string
	// Adopt lets [Client.Settle] take keys that have no service, and semelsql free a key that has no receipt and declared
	// no OnFailure. Set it only if all such keys are this service's and, for semelsql, wrote receipts to this table.
	Adopt bool
}

// WithRecovery returns a client whose claims have these settings, wherever it is used: in [Run], [Consume], [Import] or
// the middleware. Derive one for each kind of effect at start-up. It shares c's connections, so closing c is enough.
func (c *Client) WithRecovery(recovery Recovery) (*Client, error) {
	recovery.OnFailure = OnFailure(strings.ToLower(strings.TrimSpace(string(recovery.OnFailure))))
	recovery.Service = cmp.Or(strings.TrimSpace(recovery.Service), c.Recovery().Service)
	recovery.KeepHeaders = slices.Clone(recovery.KeepHeaders)
	if err := recovery.check(); err != nil {
		return nil, err
	}
	derived := *c
	derived.recovery = &recovery
	return &derived, nil
}

// withMethod returns a client for a claim under an exact name, which keeps only the settings that say whose it is.
func (c *Client) withMethod(method Recovery) *Client {
	method.Service, method.Adopt = c.recovery.Service, c.recovery.Adopt
	derived := *c
	derived.recovery, derived.renames, derived.createdAt = &method, nil, time.Time{}
	return &derived
}

// Recovery returns a copy of the client's settings. A nil client has none.
func (c *Client) Recovery() Recovery {
	if c == nil || c.recovery == nil {
		return Recovery{}
	}
	recovery := *c.recovery
	recovery.KeepHeaders = slices.Clone(recovery.KeepHeaders)
	return recovery
}

var serviceName = regexp.MustCompile(`^[!-)+-~]{0,128}$`)

// check rejects settings that are wrong under any policy.
func (r Recovery) check() error {
	const example = "for a provider that remembers keys for a day, " +
		"set OnFailure: semel.OnFailureResend, ResendFor: 23 * time.Hour"
	switch r.OnFailure {
	case "":
	case OnFailureHold, OnFailureRetry:
		if r.ResendFor != 0 {
			return misconfigured("ResendFor does not apply to OnFailure %q; %s", r.OnFailure, example)
		}
	case OnFailureResend:
		if r.ResendFor == 0 {
			return misconfigured("OnFailureResend needs ResendFor; %s", example)
		}
	case OnFailureReceipt:
		return misconfigured("remove OnFailureReceipt and use semelsql.Run, which writes the receipt and declares it")
	default:
		return misconfigured(`OnFailure must be "hold", "resend" or "retry", not %q`, r.OnFailure)
	}
	switch {
	case r.ResendFor != 0 && r.ResendFor < time.Second:
		return misconfigured("ResendFor is only %v; %s", r.ResendFor, example)
	case !serviceName.MatchString(r.Service):
		const format = "Service (SEMEL_SERVICE) must be 1 to 128 printable ASCII characters without spaces or *, not %q"
		return misconfigured(format, r.Service)
	case len(r.KeepHeaders) > 0 && !r.KeepRequest:
		return misconfigured("KeepHeaders needs KeepRequest: true")
	}
	return nil
}
