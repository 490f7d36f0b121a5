package semel

import (
	"reflect"
	"time"

	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/jsonvalue"
)

const (
	// valueHeader makes the Python decorator replay an outcome as a plain value.
	valueHeader = "semel-python-value"
	// notStoredHeader marks a completed key whose body could not be kept. The proxy uses it too.
	notStoredHeader = "semel-not-stored"
	// maxOutcomeBytes is the most that any policy can allow.
	maxOutcomeBytes = 3 << 20
)

// An Outcome is the stored result of an operation. It is replayed byte for byte.
type Outcome struct {
	// Status is a status in the caller's own protocol, such as HTTP.
	Status int `json:"status"`
	// Headers holds at most 64 entries and 16 KiB. Names are stored in lower case.
	Headers     map[string]string `json:"headers,omitempty"`
	ContentType string            `json:"content_type,omitempty"`
	Body        []byte            `json:"body,omitempty"`
	// ValidUntil is when replays become [Result.Stale]. The zero time means never.
	ValidUntil time.Time `json:"valid_until,omitzero"`
}

func (o Outcome) size() int {
	size := len(o.ContentType) + len(o.Body)
	for name, value := range o.Headers {
		size += len(name) + len(value)
	}
	return size
}

// A Result is the value of an operation, from this attempt or an earlier one.
type Result[T any] struct {
	Value T
	// Replayed reports that the value is an earlier attempt's, and the handler was not called.
	Replayed bool
	// CompletedAt is when a replayed value was recorded.
	CompletedAt time.Time
	// Stale reports that a replayed outcome is past its [Outcome.ValidUntil].
	Stale bool
}

// JSONOutcome returns the outcome that [Run] stores for a value.
func JSONOutcome(value any) (Outcome, error) {
	body, err := jsonvalue.Marshal(value)
	if err != nil {
		return Outcome{}, invalid("the value is not JSON-serializable: %v", err)
	}
	return jsonOutcome(body), nil
}

func jsonOutcome(body []byte) Outcome {
	return Outcome{Status: 200, Headers: map[string]string{valueHeader: "1"}, ContentType: "application/json", Body: body}
}

// NotStored returns an outcome that completes a key without a value. Retries get [CodeNotStored].
func NotStored() Outcome {
	return Outcome{Status: 200, Headers: map[string]string{notStoredHeader: "true"}}
}

// storeOutcome calls store with the outcome, or with NotStored if the server does not accept it. A finished effect must
// not stay in doubt because of its value.
func storeOutcome(outcome Outcome, store func(*Outcome) error) (dropped bool, err error) {
	if len(outcome.Body) <= maxOutcomeBytes {
		err := store(&outcome)
		if code := ErrorCode(storeError(err)); code != "outcome_too_large" && code != "request_too_large" && code != CodeInvalidArgument {
			return false, err
		}
	}
	marker := outcome.withoutValue()
	return true, store(&marker)
}

func (o Outcome) withoutValue() Outcome {
	marker := NotStored()
	marker.Status = int(int32(o.Status))
	if o.isRefusal() {
		marker.Headers[call.DeclinedHeader] = "true"
	}
	return marker
}

// Decode reads the JSON body of a result of [Client.Do]. A stored refusal is an error, as from [Declined].
func Decode[T any](raw Result[Outcome]) (Result[T], error) {
	result := Result[T]{Replayed: raw.Replayed, CompletedAt: raw.CompletedAt, Stale: raw.Stale}
	err := raw.Value.decode(&result.Value)
	if ErrorCode(err) == CodeNotStored {
		return Result[T]{}, err
	}
	return result, err
}

// decode overwrites what a pointer points to. After an error that is zero.
func (o Outcome) decode(pointer any) error {
	value := reflect.ValueOf(pointer).Elem()
	if value.SetZero(); o.isRefusal() {
		return declined(o.Body)
	}
	if o.Headers[notStoredHeader] != "" {
		return &Error{Code: CodeNotStored, Message: notStoredMessage}
	}
	if err := jsonvalue.Decode(o.Body, o.Headers, pointer); err != nil {
		value.SetZero()
		const message = "the operation has completed, but its stored value does not fit the result type"
		return &Error{Code: CodeNotStored, Message: message, Err: err}
	}
	return nil
}

func encode[T any](value *T, isDurable bool) (Outcome, error) {
	outcome, err := JSONOutcome(value)
	if err == nil {
		err = jsonvalue.CheckStored(value, outcome.Body, outcome.Headers, isDurable)
	}
	return outcome, err
}
