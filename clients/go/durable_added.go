package semel

import (
	"cmp"
	"context"

	"github.com/semel-db/semel/clients/go/internal/attempt/protocol"
	"github.com/semel-db/semel/clients/go/internal/call"
)

var addedRejections = map[string]string{
	"closed":     "Added(%q) comes after its function has ended",
	"beside":     "Added(%q) is asked inside or beside a step, or in Map; ask before those start",
	"asked":      "Added(%q) is asked twice, or after its step; ask once, and keep the answer in a variable",
	"unexpected": "%q comes before the step for which Added was true; begin that one next",
	"restored": "Added(%q) has no answer, because a restore may have lost steps of this call; " +
		"check which it has run, and then continue the call",
}

// Added reports whether this call takes a step that a deploy has inserted. It is false for a call that has passed the step's
// place, which would otherwise be held. Give it the step's name and [StepID].
//
// Ask once for each step, while no step runs, and after true begin that step next. An error ends the attempt, even if the
// function ignores it. Added stores nothing, so it can be removed once the older calls have ended.
func Added(ctx context.Context, name string, options ...StepOption) (bool, error) {
	a, ok := call.Value(ctx, call.StepsKey{}).(*durableAttempt)
	if !ok {
		return false, call.Refuse(ctx, name, misconfigured(call.NoSteps, name))
	}
	settings, err := step{name: name, options: options, method: Recovery{OnFailure: OnFailureRetry}}.settings()
	if err != nil {
		return false, a.Refuse(name, err)
	}
	id, from := stepID(a.stepRecord(name, settings.ids)), placeOf(ctx)
	reply := a.driver.Tell(func() {
		isFirstFailure := a.driver.Protocol.Failure == ""
		why := a.driver.Protocol.Added(id, from.attempt == a && from.inProtocol().IsBeside)
		if why != "" {
			err = misconfigured(addedRejections[why], name)
		}
		if isFirstFailure && a.driver.Protocol.Failure == protocol.CauseMisuse {
			a.ownFailure, a.ownFailedStep = err, name
		}
	})
	return reply == "yes", err
}

// NeedsPerson returns an error for a step or a [Check] that cannot decide, as after a payment of the wrong amount. The call is
// held at once, until a person resolves the step or continues the call. The reason is stored for them.
func NeedsPerson(reason string) error {
	reason = cmp.Or(statement(reason), "no reason was given")
	return &Error{Code: CodeNeedsPerson, Message: reason, Reason: reason}
}
