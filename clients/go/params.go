package semel

import (
	"cmp"
	"fmt"
	"log/slog"
	"reflect"
	"time"

	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/jsonvalue"
	"github.com/semel-db/semel/clients/go/internal/stored"
)

// Params describes a request that must take effect at most once. Operation and Key are required.
type Params struct {
	// Operation names the kind of request, such as "charge": up to 128 printable ASCII characters.
	Operation string
	// Key is the idempotency key, the same in every retry: up to 255 printable ASCII characters.
	Key string
	// Principal is the user or account that the key belongs to. Each principal has its own keys.
	Principal string
	// Tenant overrides the client's tenant.
	Tenant string

	// Request tells a retry from a different request under the same key. It is encoded with encoding/json, and only its
	// fingerprint is sent, unless [Recovery.KeepRequest] is set. Wrap JSON text in a json.RawMessage. If Request is always
	// nil, the key alone counts. A value that JSON would lose, such as an unexported field's, is refused. A struct
	// may gain a field between a request and its retry, as long as that field has its zero value.
	Request any
	// Ignore lists JSON pointers to parts of Request that may differ in a retry, such as "/sent_at".
	Ignore []string
	// Fingerprints replaces Request and Ignore. With [Recovery.KeepRequest], Request is then only kept.
	Fingerprints []fingerprint.Fingerprint

	// Wait is how long to wait for another attempt that holds the key, before returning [CodeInProgress].
	Wait time.Duration
	// Lease is how long the key stays held after this process dies. It is renewed while the handler runs. It and the
	// windows default to the server's policy.
	Lease time.Duration
	// ReplayWindow is how long the value is replayed, and EvidenceWindow how long the key cannot run again.
	ReplayWindow, EvidenceWindow time.Duration
	// FirstSentAt is when the request was first made. One older than the evidence window gets [CodeExpired].
	FirstSentAt time.Time
	// Labels are shown to resolvers and operators, and "semel find" searches their values. There can be 16.
	Labels map[string]string
}

// String names the record and leaves out the request, which may hold personal data.
func (p Params) String() string { return fmt.Sprintf("%s %q", p.Operation, p.Key) }

// LogValue is [Params.String] for log/slog.
func (p Params) LogValue() slog.Value { return slog.StringValue(p.String()) }

// OnFailure says what a retry does after an attempt has failed or crashed. The store decides, and lets a retry run only
// if it has the same value as the failed attempt.
type OnFailure string

const (
	// OnFailureHold blocks the key until it is resolved. It is safe for any effect.
	OnFailureHold OnFailure = "hold"
	// OnFailureResend runs a retry at once, even beside the failed attempt. The handler must pass the downstream key to a
	// provider that remembers it for [Recovery.ResendFor].
	OnFailureResend OnFailure = "resend"
	// OnFailureRetry is for effects that are harmless to repeat, but not to overlap. A retry runs at once after an error
	// or a panic, and the policy's effect_ms_max after a crash or a cancellation.
	OnFailureRetry OnFailure = "retry"
	// OnFailureReceipt runs a retry at once, which reads the receipt first. Only semelsql.Run can declare it.
	OnFailureReceipt OnFailure = "receipt"
)

// MayRunAgain reports whether a retry can run without a resolver. The store still holds the key once the resend window
// or the policy's attempts_max runs out.
func (f OnFailure) MayRunAgain() bool { return f != "" && f != OnFailureHold }

// ID returns the name of the request's record.
func (p Params) ID() RecordID {
	return RecordID{Tenant: p.Tenant, Principal: p.Principal, Operation: p.Operation, Key: p.Key}
}

// identify returns the request's fingerprints, and its JSON if that is to be kept.
func (p Params) identify(keep bool) (fingerprints []fingerprint.Fingerprint, kept string, err error) {
	text, err := jsonvalue.Marshal(p.Request)
	if err == nil {
		err = cmp.Or(jsonvalue.CheckRequest(reflect.TypeOf(p.Request)), jsonvalue.CheckWhole(p.Request))
	}
	if err != nil {
		return nil, "", invalid("cannot encode the request: %v", err)
	}
	if keep && p.Request != nil {
		if len(text) > contract.LimitKeptRequestBytes {
			const format = "the request takes %d bytes as JSON, and KeepRequest allows %d; send a smaller one"
			return nil, "", invalid(format, len(text), contract.LimitKeptRequestBytes)
		}
		kept = string(text)
	}
	switch {
	case len(p.Fingerprints) == 0:
		body, err := fingerprint.JSON(text, p.Ignore...)
		if err != nil {
			return nil, "", invalid("cannot fingerprint the request: %v", err)
		}
		fingerprints = append(fingerprints, body.Fingerprint)
		if filled := jsonvalue.WithoutZeroFields(p.Request, text); filled != nil {
			if len(filled) < len(text) {
				body, err = fingerprint.JSON(filled, p.Ignore...)
			}
			if err == nil {
				fingerprints = append(fingerprints, fingerprint.Fingerprint{Scheme: stored.FilledScheme, Digest: body.Digest})
			}
		}
		return fingerprints, kept, nil
	case p.Request != nil && !keep, len(p.Ignore) > 0:
		return nil, "", invalid("set either Fingerprints, or Request and Ignore")
	case p.Request == nil && keep:
		return nil, "", misconfigured("KeepRequest needs Params.Request beside Fingerprints, as the value to keep")
	}
	return p.Fingerprints, kept, nil
}

// checkDurations catches a number of seconds written without its unit, which would make a key expire at once.
func checkDurations(durations ...time.Duration) error {
	for _, d := range durations {
		if d != 0 && d < call.MinDuration {
			return invalid("the duration %v is too short; write it with a unit, such as 30*time.Second", d)
		}
	}
	return nil
}
