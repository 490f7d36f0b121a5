package contract

import (
	"cmp"
	"fmt"
	"strings"
	"time"
)

var (
	expiredTexts = map[string]ProblemText{"too_old": ProblemTooOld, "forgotten": ProblemForgotten, "cancelled": ProblemCancelled}
	heldTexts    = map[string]string{
		"method_changed": HeldMethodChanged, "attempts_max": HeldAttemptsMax,
		"resend_window": HeldResendWindow, "other_service": HeldOtherService, "other_name": HeldOtherName,
	}
)

// HeldText explains the "held" of an indeterminate answer. It is empty for an unknown one.
func HeldText(held string) string { return heldTexts[held] }

// HeldStepText explains that a step holds its request.
func HeldStepText(name string) string { return strings.ReplaceAll(HeldStep, "{value}", name) }

// An Answer says why a claim was not granted.
type Answer struct {
	// Kind is the store's answer or error code, or "setting_refused". Any other is an outage.
	Kind    string
	Outcome *Outcome
	// Reason is the "reason" of an expired key, the "held" of an indeterminate one, or an error's detail.
	Reason       string
	RetryAfterMs *int64
	// AgeMs is for how long the key has been in progress.
	AgeMs int64
	// Step is the name of the step that holds the request.
	Step string
}

// Respond returns the replay or error for an answer.
func (s *Settings) Respond(r *Request, scope Scope, a Answer) (response Response) {
	var problem *Problem
	if a.Outcome != nil {
		response, problem = a.Outcome.replay(r)
	} else {
		problem = a.problem(s.bindsCredentials(scope))
	}
	switch {
	case problem == nil:
	case s.isWebhook() && problem.ProblemText != ProblemTooOld && (problem.Code == ProblemExpired.Code || problem.Code == ProblemNotStored.Code):
		// A sender takes anything but a 2xx for a failed delivery, and may disable the endpoint. An event that is too old
		// may never have run, so it is not acknowledged.
		response = Response{Status: 200, Headers: map[string]string{}}
		if problem.ProblemText != ProblemCancelled {
			response.Headers[HeaderReplayed] = "true"
		}
	default:
		if response = s.Render(r, problem); response.Status != ProblemInProgress.Status {
			return response
		}
	}
	if wait, _ := s.preferredWait(r); wait >= time.Second {
		response.Headers["preference-applied"] = fmt.Sprintf("wait=%d", wait/time.Second)
	}
	return response
}

func (a Answer) problem(bindsCredentials bool) *Problem {
	after := *cmp.Or(a.RetryAfterMs, new(int64))
	switch a.Kind {
	case "conflict":
		if bindsCredentials {
			return ProblemReusedOrOtherCaller.New()
		}
		return ProblemReused.New()
	case "in_progress":
		// Half the age, so that retries back off without overshooting a short request.
		hint := min(max(a.AgeMs/2, 0), LimitRetryHintMs)
		if a.RetryAfterMs != nil {
			hint = min(hint, after)
		}
		return &Problem{ProblemText: ProblemInProgress, RetryAfterMs: hint}
	case "indeterminate":
		text := ProblemIndeterminate
		if a.Step != "" {
			text.Detail = HeldStepText(a.Step)
		} else if held := HeldText(a.Reason); held != "" {
			text.Detail += "; " + held
		}
		return &Problem{ProblemText: text, RetryAfterMs: cmp.Or(after, DefaultIndeterminateRetryAfterMs), NeedsOperator: true}
	case "invalid_argument", "quota_exceeded", "rate_limited":
		code := errorCode(a.Kind)
		return &Problem{ProblemText: ProblemText{code.Name, code.Status, code.Effect, a.Reason}, RetryAfterMs: after}
	case "completed":
		return ProblemNotStored.New()
	case "expired":
		return cmp.Or(expiredTexts[a.Reason], ProblemExpired).New()
	case "setting_refused":
		return ProblemSettingRefused.With(a.Reason)
	}
	return ProblemStoreDown.New()
}
