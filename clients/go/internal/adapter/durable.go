package adapter

import (
	"errors"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/call"
)

// Answers reports whether an adapter answers an unhandled error: a refusal, or Semel's own error from a durable function.
func Answers(err error) bool {
	for cause := err; cause != nil; cause = errors.Unwrap(cause) {
		if _, isMarked := cause.(call.Answerable); isMarked {
			return true
		} else if _, isOfAnotherCall := cause.(*semel.Error); isOfAnotherCall {
			break
		}
	}
	return semel.IsDeclined(err)
}
