package semel

// Calls that ask what became of a key, or cancel it. The server derives the names under which a route stores it.

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/semel-db/semel/clients/go/internal/contract"
)

// KeyParams names a key for [Client.Status] and [Client.Cancel]. Operation and Key are required. The store cannot tell a
// wrong name from an unused key, so give exactly what the request has.
type KeyParams struct {
	_ struct{} // Rules out unkeyed literals, so that fields can be added.

	// Operation is [Params.Operation]. For a route it is the middleware's operation if that has one, and otherwise the
	// method and the whole path as it was sent, with any prefix, such as "POST /api/orders/7/pay".
	Operation string
	// Key is the idempotency key. For a message or a row, it is the [MessageKey] of its id.
	Key string
	// Principal is [Params.Principal], or the id that a route's principal function returns.
	Principal string
	// Guest says that the request has no principal. Without it, an empty Principal is refused where all keys have one.
	Guest bool
	// Tenant overrides the client's tenant.
	Tenant string
	// Formerly lists earlier names of the operation, besides those that the client has from [Client.WithRename] and
	// [NewDurable]. There can be 4 in all.
	Formerly []string
}

// KeyState says what has become of a key.
type KeyState string

const (
	// KeyNotStarted means that nothing has happened. A request that arrives with the key will run.
	KeyNotStarted KeyState = "not_started"
	// KeyInProgress means that a request is running.
	KeyInProgress KeyState = "in_progress"
	// KeyIndeterminate means that a request may have taken effect.
	KeyIndeterminate KeyState = "indeterminate"
	// KeyCompleted means that a request has run.
	KeyCompleted KeyState = "completed"
	// KeyCancelled means that nothing has happened, and that no request with the key will run.
	KeyCancelled KeyState = "cancelled"
)

// KeyStatus is the answer of [Client.Status] and [Client.Cancel].
type KeyStatus struct {
	_ struct{} // Rules out unkeyed literals, so that fields can be added.

	State KeyState
	// Outcome is that of a completed key within its replay window, if the token has read_outcomes. Otherwise it is nil.
	Outcome *Outcome
	// Call describes an open call of a durable function. Otherwise it is nil.
	Call *CallStatus
}

// CallStatus describes an open call of a durable function.
type CallStatus struct {
	_ struct{} // Rules out unkeyed literals, so that fields can be added.

	Activity Activity
	// Held is like [Error.Held].
	Held string
	// WaitsUntil is when a waiting call goes on without a wake, and Data is that of its [Later], or nil.
	WaitsUntil time.Time
	Data       json.RawMessage
	// Steps are those that have started.
	Steps []StepStatus
}

// StepStatus is the state of one step.
type StepStatus struct {
	_ struct{} // Rules out unkeyed literals, so that fields can be added.

	Name  string
	State State
}

type keyRequest struct {
	Record   keyName  `json:"record"`
	Formerly []string `json:"formerly,omitempty"`
	Reason   string   `json:"reason,omitempty"`
	IsStored bool     `json:"stored_principal,omitempty"`
}

// A keyName is a RecordID whose principal can be empty as well as absent.
type keyName struct {
	RecordID
	Principal *string `json:"principal,omitempty"`
}

type keyAnswer struct {
	State  KeyState `json:"state"`
	Record struct {
		Outcome *Outcome `json:"outcome"`
		Held    string   `json:"held"`
		Waiting waiting  `json:"waiting"`
		Steps   []Record `json:"steps"`
	} `json:"record"`
	Activity Activity `json:"activity"`
}

func (a *keyAnswer) call() *CallStatus {
	if a.Activity == "" {
		return nil
	}
	status := &CallStatus{Activity: a.Activity, Held: a.Record.Held, WaitsUntil: a.Record.Waiting.Until}
	if data := a.Record.Waiting.Data; data != "" {
		status.Data = json.RawMessage(data)
	}
	for _, step := range a.Record.Steps {
		status.Steps = append(status.Steps, StepStatus{Name: step.ID.Operation, State: step.State})
	}
	return status
}

// Status tells what has become of a key, without running it.
func (c *Client) Status(ctx context.Context, key KeyParams) (KeyStatus, error) {
	return c.callWithKey(ctx, "key-status", key, "")
}

// Cancel makes sure that no request runs with a key for one evidence window, unless an effect has begun. The reason may
// be empty, and goes into the key's history.
//
// The error is nil only if the key is cancelled. With [CodeTooLate], the status tells what has happened instead. After
// any other error, also [CodeCanceled], the key may or may not be cancelled, and it is safe to call again.
func (c *Client) Cancel(ctx context.Context, key KeyParams, reason string) (KeyStatus, error) {
	status, err := c.callWithKey(ctx, "cancel", key, statement(reason))
	if err == nil && status.State != KeyCancelled {
		err = &Error{Code: CodeTooLate, Message: fmt.Sprintf("it is too late to cancel the key, whose state is %s", status.State)}
	}
	return status, err
}

func (c *Client) callWithKey(ctx context.Context, verb string, key KeyParams, reason string) (none KeyStatus, err error) {
	request, err := c.keyRequest(key)
	if err != nil {
		return none, err
	}
	request.Reason = reason
	var answer keyAnswer
	switch err := c.call(ctx, verb, request, &answer); {
	case err != nil:
		return none, err
	case !slices.Contains([]KeyState{KeyNotStarted, KeyInProgress, KeyCompleted, KeyCancelled}, answer.State):
		return KeyStatus{State: KeyIndeterminate, Call: answer.call()}, nil
	}
	status := KeyStatus{State: answer.State, Call: answer.call()}
	if outcome := answer.Record.Outcome; outcome != nil && outcome.Headers[notStoredHeader] == "" {
		status.Outcome = outcome
	}
	return status, nil
}

func (c *Client) keyRequest(key KeyParams) (request keyRequest, err error) {
	switch {
	case key.Operation == "" || key.Key == "":
		return request, invalid("Operation and Key are required")
	case key.Guest && key.Principal != "":
		return request, invalid("set either Principal or Guest")
	}
	given := slices.Concat([]string{key.Operation}, key.Formerly, c.worker.namesOf(key.Operation),
		c.Formerly(key.Operation), c.Formerly(contract.Stored(key.Operation)))
	operations, err := contract.Spellings(given)
	if err != nil {
		return request, invalid("%v", err)
	}
	request.Record.RecordID = RecordID{Tenant: cmp.Or(key.Tenant, c.tenant), Operation: operations[0], Key: key.Key}
	request.Formerly = operations[1:]
	if len(operations) == 1 && len(given) > 1 { // That tells the store that the name is not misspelled.
		request.Formerly = operations
	}
	if !utf8.ValidString(key.Principal) { // JSON would change it, so the server would derive another digest.
		key.Principal, request.IsStored = contract.HashPrincipal(key.Principal), true
	}
	if key.Principal != "" || key.Guest {
		request.Record.Principal = &key.Principal
	}
	return request, nil
}
