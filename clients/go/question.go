package semel

import (
	"context"
	"encoding/json"
	"time"
)

// A Question is everything that a [Resolver] is told about a key.
type Question struct {
	Record
	Service string `json:"service"`
	// OnFailure is empty if neither the claim nor the policy declared one.
	OnFailure OnFailure `json:"on_failure"`
	Attempt   int       `json:"attempt"`
	// Request is what [Recovery.KeepRequest] stored. It is nil if there is none, or the reconciler's token lacks the
	// read_outcomes permission.
	Request json.RawMessage `json:"request"`

	resendUntil       time.Time
	wantsReceiptFence bool
}

// ResendLeft returns for how much longer the resolver may start to send the request again, with the same downstream key.
// At zero it must not.
func (q Question) ResendLeft() time.Duration { return max(0, untilByEitherClock(q.resendUntil)) }

type questionKey struct{}

// QuestionFromContext returns the question of a resolver that [NewResolverHandler] or [Client.Settle] called. Elsewhere
// it returns the zero Question.
func QuestionFromContext(ctx context.Context) Question {
	question, _ := ctx.Value(questionKey{}).(Question)
	return question
}

func questionOf(a *recordAnswer) Question {
	return Question{
		Record: a.Record, Service: a.Service, OnFailure: a.OnFailure, Attempt: a.Attempt, Request: a.request(),
		wantsReceiptFence: a.WantsReceiptFence,
	}
}

func parseQuestion(body []byte, receivedAt time.Time) (Question, bool) {
	var wire struct {
		Question
		ResendMSLeft      uint32 `json:"resend_ms_left"`
		WantsReceiptFence bool   `json:"wants_receipt_fence"`
	}
	wire.State = StateIndeterminate
	err := json.Unmarshal(body, &wire)
	if string(wire.Request) == "null" {
		wire.Request = nil
	}
	wire.resendUntil = receivedAt.Add(millis(wire.ResendMSLeft))
	wire.wantsReceiptFence = wire.WantsReceiptFence
	return wire.Question, err == nil && wire.ID.Key != "" && wire.DownstreamKey != "" && wire.Version != 0
}

// untilByEitherClock also reads the wall clock, because the monotonic one may stop while the machine is suspended.
func untilByEitherClock(t time.Time) time.Duration { return min(time.Until(t), time.Until(t.Round(0))) }
