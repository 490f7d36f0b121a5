package semel

import (
	"time"

	"github.com/semel-db/semel/clients/go/internal/stored"
)

const minRedeliveryDelay = time.Second

// An Action is what to tell a message broker.
type Action string

const (
	// ActionAck means that the message has taken effect, now or earlier, or that it was declined or cancelled.
	ActionAck Action = "ack"
	// ActionRetry means that the message should be handled again after [Decision.Delay]. Unless its handler has failed, keep
	// the delivery and call again, as the example of [Consume] shows. A broker counts each redelivery, and at its limit may drop the message.
	ActionRetry Action = "retry"
	// ActionDeadLetter means that no redelivery can succeed.
	ActionDeadLetter Action = "dead_letter"
)

// A Decision says what to do with a message.
type Decision struct {
	Action Action
	Delay  time.Duration
	// Err is the reason. It can be set with ActionAck too, for example to [CodeExpired].
	Err error
}

// MessageKey returns the key for the id of a message or a row, as every Semel client derives it. An id of up to 255
// printable ASCII characters is its own key, and any other is hashed. Write integers in decimal and UUIDs in lower case.
func MessageKey[ID ~string | ~[]byte](id ID) string {
	return stored.MessageKey(string(id))
}

// Decide maps the error of [Durable.Call], [Run], [Client.Do] or semelsql.Run to a decision.
//
// An indeterminate key is retried, because [OnFailure] may let it run again, or a resolver may free it.
// [CodeMisconfigured] is retried too, because the message is not at fault.
func Decide(err error) Decision {
	switch e := details(err); {
	case err == nil, completedEarlier(err), wasCancelled(err), IsDeclined(err):
		return Decision{Action: ActionAck, Err: err}
	case e.Code == CodeConflict, e.Code == CodeExpired, e.Code == CodeInvalidArgument:
		return Decision{Action: ActionDeadLetter, Err: err}
	default:
		return Decision{Action: ActionRetry, Delay: max(e.RetryAfter, minRedeliveryDelay), Err: err}
	}
}

// completedEarlier reports whether err proves an effect whose value is gone. A request that is "too_old" may never
// have run.
func completedEarlier(err error) bool {
	e := details(err)
	return e.Code == CodeNotStored || e.Code == CodeExpired && e.Reason != "too_old" && e.Reason != reasonCancelled
}
