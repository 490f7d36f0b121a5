package semel

import (
	"encoding/json"
	"errors"
	"log/slog"
	"slices"

	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/jsonvalue"
)

const maxDeclinedBytes = 16 << 10

// Declined returns a final refusal, such as a declined card, for a step or its durable function to return. It is stored like a
// result, so every attempt gets it again, and a transaction undoes its writes. It is the only error of a step after
// which a durable function can go on.
//
// The data is stored as JSON, and [HTTPAnswer] shows it to the caller. It becomes null if it cannot be encoded in 16 KiB.
func Declined(data any) error {
	text, err := jsonvalue.Marshal(data)
	if err != nil || len(text) > maxDeclinedBytes {
		slog.Error("semel: Declined leaves out its data, which must be JSON of up to 16 KiB", "bytes", len(text), "error", err)
		text = nil
	}
	return declined(text)
}

func declined(body []byte) error {
	return &Error{Code: CodeDeclined, Message: "the request was declined", data: string(jsonvalue.Lenient(body))}
}

// IsDeclined reports whether err is or wraps a refusal from [Declined]. Joined errors count only if all are refusals.
func IsDeclined(err error) bool {
	for ; err != nil; err = errors.Unwrap(err) {
		switch e := err.(type) {
		case *Error:
			return e.Code == CodeDeclined
		case interface{ Unwrap() []error }:
			return len(e.Unwrap()) > 0 && !slices.ContainsFunc(e.Unwrap(), func(one error) bool { return !IsDeclined(one) })
		}
	}
	return false
}

// DeclinedData returns the data of a refusal. It reports false for any other error, and for data that is not a T.
func DeclinedData[T any](err error) (data T, ok bool) {
	ok = IsDeclined(err) && json.Unmarshal([]byte(details(err).data), &data) == nil
	return data, ok
}

func refusalOutcome(data string) Outcome {
	return Outcome{Status: call.DeclinedStatus, Headers: call.DeclinedHeaders(), ContentType: "application/json", Body: []byte(data)}
}

func (o Outcome) isRefusal() bool {
	_, found := o.Headers[call.DeclinedHeader]
	return found
}
