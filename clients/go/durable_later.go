package semel

// Outcomes that arrive later: waits, wakes and checks.

import (
	"cmp"
	"context"
	"encoding/json"
	"reflect"
	"time"

	"github.com/semel-db/semel/clients/go/internal/attempt/protocol"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/jsonvalue"
)

const (
	maxWait          = 28 * 24 * time.Hour
	maxWaitDataBytes = 16 << 10
	minCheckPause    = time.Second
)

// Later returns an error with which a step of a durable function ends the attempt without a failure. The step runs again
// after the delay, which may be up to 28 days, or after [Client.Wake].
//
// Return it from the function of [Retry] or [Resend], or from a [Check]. In [Once] it means "sent, outcome unknown", and
// needs a check. The source of [Each] yields it to pause.
//
// The caller gets [CodePending] with the data, which may be nil or up to 16 KiB of JSON; see [PendingData].
func Later(delay time.Duration, data any) error {
	text, err := jsonvalue.Marshal(data)
	switch {
	case delay > maxWait:
		return misconfigured("the delay of Later may be up to 28 days, not %v", delay)
	case err != nil || len(text) > maxWaitDataBytes:
		return misconfigured("the data of Later must be JSON of up to 16 KiB; pass an id or a URL")
	case string(text) == "null":
		text = nil
	}
	return &Error{Code: CodeLater, Message: "the step has no outcome yet", RetryAfter: max(delay, 0), data: string(text)}
}

// PendingData returns the data of the [Later] for which a call waits. It reports false if there is none, or it is not a T.
func PendingData[T any](err error) (data T, ok bool) {
	e := details(err)
	ok = e.Code == CodePending && json.Unmarshal([]byte(e.waiting.Data), &data) == nil
	return data, ok
}

// delayMillis rounds up.
func delayMillis(delay time.Duration) int64 {
	return int64(inUnits(min(delay, maxWait), time.Millisecond))
}

// Wake makes the waiting call of a key due now, and returns 1, or 0 if there is no such call. It carries no message, so a
// repeated or forged wake costs only a look at the provider. It releases no held call.
func (c *Client) Wake(ctx context.Context, key KeyParams) (woken int, err error) {
	request, err := c.keyRequest(key)
	if err != nil {
		return 0, err
	}
	return c.wake(ctx, request)
}

// WakeByLabel is [Client.Wake] for all calls that have a [Label].
func (c *Client) WakeByLabel(ctx context.Context, name, value string) (woken int, err error) {
	if name, value = cut(name, maxLabelNameBytes), cut(value, contract.LimitLabelBytes); name == "" || value == "" {
		return 0, nil // No call has an empty label.
	}
	return c.wake(ctx, struct {
		Tenant string            `json:"tenant,omitempty"`
		Labels map[string]string `json:"labels"`
	}{c.tenant, map[string]string{name: value}})
}

func (c *Client) wake(ctx context.Context, request any) (int, error) {
	var answer struct{ Woken int }
	err := c.call(ctx, "wake", request, &answer)
	return answer.Woken, err
}

// A Finding is the answer of a [Check]: [Found] or [NotFound]. The zero Finding settles nothing.
type Finding[T any] struct {
	verdict protocol.Finding
	result  T
}

// Found says that a step has taken effect, with the result that its function would have returned.
func Found[T any](result T) Finding[T] { return Finding[T]{protocol.Found, result} }

// NotFound says that the provider has no trace of a step's effect.
func NotFound[T any]() Finding[T] { return Finding[T]{verdict: protocol.NotFound} }

// Check lets a durable function ask the provider about a step of [Once] or [Resend] that may have acted, in place of a
// person. The next attempt calls find with the step's key. Besides a [Finding], it may return [Declined], [Later] or [NeedsPerson]. Any
// other error settles nothing.
//
// [Found] counts at once. [NotFound], after which the step runs again, and [Declined] count only settlesAfter after the
// failed attempt last may have acted. That time must cover the delay until the provider's look-up shows a request, plus
// the longest pause of your process. If it is too short, the effect can happen twice.
func Check[T any](find func(ctx context.Context, key string) (Finding[T], error), settlesAfter time.Duration) StepOption {
	c := &check{settlesAfter: settlesAfter, resultType: reflect.TypeFor[*T]()}
	if find != nil {
		c.ask = func(ctx context.Context, own *owner) (none Outcome, _ protocol.Finding, _ error) {
			switch found, err := find(ctx, own.DownstreamKey); {
			case IsDeclined(err):
				return refusalOutcome(details(err).data), protocol.FoundRefusal, nil
			case ErrorCode(err) == CodeLater:
				return none, protocol.AskLater, err
			case ErrorCode(err) == CodeNeedsPerson:
				return none, protocol.AskPerson, NeedsPerson(details(err).Reason)
			case err != nil:
				return none, protocol.Undecided, err
			case found.verdict == "":
				return none, protocol.Undecided, misconfigured("the check returned the zero Finding; return semel.Found or semel.NotFound")
			case found.verdict == protocol.Found:
				return own.storable(&typed[T]{found.result}), protocol.Found, nil
			}
			return none, protocol.NotFound, nil
		}
	}
	return func(s *stepSettings) { s.check = c }
}

type check struct {
	ask          func(context.Context, *owner) (Outcome, protocol.Finding, error)
	settlesAfter time.Duration
	resultType   reflect.Type // of a pointer to it
}

// fits finds a mistake before the effect, because a check runs rarely.
func (c *check) fits(s step) error {
	switch {
	case s.method.OnFailure != OnFailureHold && s.method.OnFailure != OnFailureResend:
		return misconfigured("the step %q never has an unknown outcome; give a Check only to Once or Resend", s.name)
	case c.ask == nil, c.resultType != reflect.TypeOf(s.result.pointer()):
		return misconfigured("the Check of the step %q needs a function that finds a %v", s.name, reflect.TypeOf(s.result.pointer()).Elem())
	case c.settlesAfter < call.MinDuration || c.settlesAfter > maxWait:
		return misconfigured("the Check of the step %q needs the time after which the provider's look-up is sure to show a request, "+
			"such as 5*time.Minute, of up to 28 days", s.name)
	}
	return nil
}

// checked tells the protocol what a check has found. It needs the lock.
func (a *durableAttempt) checked(l *lane, terms checkTerms, finding protocol.Finding, err error) {
	ms, unreadable := cmp.Or(terms.SettlesInMS, "0").Int64()
	left := time.Duration(ms) * time.Millisecond
	switch {
	case unreadable != nil:
		finding, err = protocol.Undecided, unreadable
	case finding == protocol.NotFound && terms.MaySend: // It waits only if its lease is spent.
		err = Later(0, nil)
	case left > 0 && (finding == protocol.NotFound || finding == protocol.FoundRefusal):
		// Each pause is as long as the time since the attempt, so an effect that shows soon is found soon.
		err = Later(min(left, max(minCheckPause, l.check.settlesAfter-left), maxWait), nil)
	}
	if later := details(err); finding != protocol.Undecided && later.Code == CodeLater {
		l.later, l.err = &later, err
	} else if finding == protocol.AskPerson {
		l.err = err
	} else if err != nil {
		l.err = &Error{Code: CodeIndeterminate, Message: "the step's check has settled nothing", Err: err, record: l.owner.id()}
	}
	a.driver.Protocol.Checked(l.id, finding, left == 0, terms.MaySend)
}
