package semel

import (
	"time"

	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/stored"
)

// A RecordID names a record. An empty Tenant is the client's.
type RecordID struct {
	Tenant    string `json:"tenant,omitempty"`
	Principal string `json:"principal,omitempty"`
	Operation string `json:"operation"`
	Key       string `json:"key"`
}

// State is the state of a record.
type State string

// The states of a record.
const (
	StateInProgress    State = "in_progress"
	StateIndeterminate State = "indeterminate"
	StateCompleted     State = "completed"
	StateExpired       State = "expired"
)

// A Record is what the store knows about a key, apart from its outcome.
type Record struct {
	ID    RecordID `json:"record"`
	State State    `json:"state"`
	// Version grows with every change of the record.
	Version uint64 `json:"version,string"`
	// Fence is that of the current or last attempt.
	Fence         uint64                    `json:"fence,string"`
	DownstreamKey string                    `json:"downstream_key"`
	Fingerprints  []fingerprint.Fingerprint `json:"fingerprints"`
	// Since is when the record entered its state, and Reason is why it is indeterminate.
	Since  time.Time         `json:"since"`
	Reason string            `json:"reason"`
	Labels map[string]string `json:"labels"`
	// Checkpoint is the last recovery point, or nil.
	Checkpoint *Checkpoint `json:"checkpoint"`
}

// DownstreamUUID returns what [Claim.DownstreamUUID] gave the handler.
func (r *Record) DownstreamUUID(step string) string {
	return stored.DownstreamUUID(r.DownstreamKey, step)
}

// RecordDetails is a record together with how it recovers.
type RecordDetails struct {
	_ struct{} // Rules out unkeyed literals, so that fields can be added.
	Record
	Service string `json:"service"`
	Attempt int    `json:"attempt"`
	// OnFailure is set while the record is open, if its claim or policy declared one.
	OnFailure OnFailure `json:"on_failure"`
	// Next is set if OnFailure is, and no attempt holds the key.
	Next   Next      `json:"next"`
	NextAt time.Time `json:"next_at"`
	// ResendUntil is when the window of [OnFailureResend] closes.
	ResendUntil time.Time `json:"resend_until"`
	// HasKeptRequest reports that [Client.KeptRequest] has something to return.
	HasKeptRequest bool `json:"has_kept_request"`
}

// Next says what an indeterminate record is waiting for.
type Next string

const (
	// NextRetry means that a retry runs from [RecordDetails.NextAt] on.
	NextRetry Next = "retry"
	// NextResolve means that the record needs a resolver or a person.
	NextResolve Next = "resolve"
)

// A Checkpoint is a recovery point that a handler saved with [Claim.SaveCheckpoint].
type Checkpoint struct {
	Name string `json:"name"`
	Data []byte `json:"data,omitempty"`
}

// ListParams filters [Client.List]. Empty fields match everything in the client's tenant.
type ListParams struct {
	Tenant    string `json:"tenant,omitempty"`
	Principal string `json:"principal,omitempty"`
	Operation string `json:"operation,omitempty"`
	State     State  `json:"state,omitempty"`
}
