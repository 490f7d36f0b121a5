package semel

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/transport"
)

const findHeld = "find it with `semel list --needs-person`"

// A Code classifies an [Error]. Besides the constants here it can be any error code of the HTTP API, such as
// "forbidden" or "quota_exceeded".
type Code string

const (
	// CodeConflict means that the key was used with a different request, which may have taken effect. A retry must
	// send that request unchanged, and keep its key.
	CodeConflict Code = "conflict"
	// CodeInProgress means that another attempt holds the key, or that the next one has to wait.
	CodeInProgress Code = "in_progress"
	// CodeIndeterminate means that the effect may have happened. Unless [Error.MayRunAgain] is set, the key is blocked
	// until it is resolved.
	CodeIndeterminate Code = "indeterminate"
	// CodeExpired means that the key is too old to replay, or that it was cancelled, in which case [Error.Reason] is
	// "cancelled" and its request has not run. It does not run from now on.
	CodeExpired Code = "expired"
	// CodeNotStored means that an earlier attempt completed, but its value was not kept or does not fit the result type.
	CodeNotStored Code = "not_stored"
	// CodeNoEffect means that the handler returned [NoEffect]. The key is free, unless [Error.StillOpen] is set.
	CodeNoEffect Code = "no_effect"
	// CodeUnrecorded means that the handler succeeded, but its value is not recorded yet. The result holds the value.
	// The client keeps reporting it in the background, so a retry gets the replay once the store is back.
	CodeUnrecorded Code = "unrecorded"
	// CodeUnavailable means that the store could not be reached in time. No handler took effect in this call.
	CodeUnavailable Code = "unavailable"
	// CodeCanceled means that the context ended before the handler started.
	CodeCanceled Code = "canceled"
	// CodeLeaseLapsed means that this attempt no longer holds the key, and must not start an effect.
	CodeLeaseLapsed Code = "lease_lapsed"
	// CodeClusterChanged means that another cluster answered, for example one restored from a backup.
	CodeClusterChanged Code = "cluster_changed"
	// CodeInvalidArgument means that a setting or parameter is wrong.
	CodeInvalidArgument Code = "invalid_argument"
	// CodeMisconfigured means that a [Recovery] or [Rename] setting is wrong, that a step is misplaced, or that the
	// server is too old.
	CodeMisconfigured Code = "misconfigured"
	// CodeNotFound means that there is no such record.
	CodeNotFound Code = "not_found"
	// CodeTooLate means that [Client.Cancel] changed nothing, because a request has or may have taken effect.
	CodeTooLate Code = "too_late"
	// CodeDeclined is the code of [Declined].
	CodeDeclined Code = "declined"
	// CodePending means that a call of a durable function may have taken effect, and has not finished. A retry with the
	// same key finishes it, as does a worker if the store has the call, unless [Error.Held] says that it needs a person.
	CodePending Code = "pending"
	// CodeLater is the code of [Later].
	CodeLater Code = "later"
	// CodeNeedsPerson is the code of [NeedsPerson].
	CodeNeedsPerson Code = "needs_person"

	// codeOtherKey wraps an answer about another key, such as an inner call's, which a caller would take for that of its own.
	codeOtherKey    Code = "other_key"
	codeOwnerMayAct Code = "owner_may_act"
)

const reasonCancelled = "cancelled"

func wasCancelled(err error) bool {
	e := details(err)
	return e.Code == CodeExpired && e.Reason == reasonCancelled
}

// An Activity tells the open calls of a durable function apart.
type Activity string

const (
	// ActivityQueued means that no attempt is running, and that a worker will take the call.
	ActivityQueued Activity = "queued"
	// ActivityRunning means that an attempt is running.
	ActivityRunning Activity = "running"
	// ActivityWaiting means that a step has returned [Later].
	ActivityWaiting Activity = "waiting"
	// ActivityHeld means that the call needs a person.
	ActivityHeld Activity = "held"
)

// Error is the error type of this package.
type Error struct {
	Code    Code
	Message string
	// RetryAfter is how long the server suggests waiting, or zero.
	RetryAfter time.Duration
	// Since is when the record entered its state, and Reason is why it is indeterminate or expired. Both may be zero.
	Since  time.Time
	Reason string
	// MayHaveApplied reports that the failed call may still have changed the record, because an answer was lost.
	MayHaveApplied bool
	// MayRunAgain, with [CodeIndeterminate], reports that this attempt failed and [OnFailure] lets a retry run.
	MayRunAgain bool
	// StillOpen, with [CodeNoEffect], reports that an earlier attempt may have taken effect. The same request can be
	// retried, and a different one conflicts.
	StillOpen bool
	// Err is the cause, such as the handler's error or the context's.
	Err error

	hidesCause   bool
	retryable    bool
	isTemporary  bool // the store may still take a report that failed like this
	record, step RecordID
	held         string
	isAccepted   bool
	waiting      waiting
	stepItems    *[]stepItems
	data         string // of a refusal or of Later, as JSON
	answer       string // the row of contract.CallAnswers, if the code does not tell
	activity     Activity
}

// Record names the record that answered the claim, or that this attempt left open. After [Client.WithRename] it can have
// a former operation. It is zero for other errors.
func (e *Error) Record() RecordID { return e.record }

// Held says why [OnFailure] did not let a retry of an indeterminate key run: "method_changed", "attempts_max",
// "resend_window", "other_service", "other_name" or "step". For a durable call it can also be "diverged", "stopped", "overdue",
// "restored", "code" or "contradicted". Otherwise it is empty.
func (e *Error) Held() string { return e.held }

// Step names the step that must be resolved if [Error.Held] is "step". Otherwise it is zero.
func (e *Error) Step() RecordID { return e.step }

// Accepted, with [CodePending], reports that the store has promised to finish or hold the call, even if nobody retries.
func (e *Error) Accepted() bool { return e.isAccepted }

// Activity, with [CodePending], says whether the call is queued, running, waiting or held. It is empty if the store has not said.
func (e *Error) Activity() Activity { return e.activity }

// WaitsUntil, with [CodePending], is when a call that waits after [Later] goes on without a wake. Otherwise it is zero.
func (e *Error) WaitsUntil() time.Time { return e.waiting.Until }

func (e *Error) Error() string {
	if e.Err == nil {
		return "semel: " + e.Message
	}
	return "semel: " + e.Message + ": " + e.Err.Error()
}

// Unwrap returns Err, unless that has ended an attempt at a call that is still pending. A caller who matched the function's
// own error, such as "sold out", would take it for the result, although a step may have charged and a worker goes on.
func (e *Error) Unwrap() error {
	if e.hidesCause {
		return nil
	}
	return e.Err
}

// ErrorCode returns the code of the outermost [Error] in err's chain, or "" if there is none.
//
// There are no sentinels for [errors.Is], because it would also match the error of a call nested inside the handler,
// which says nothing about the outer key.
func ErrorCode(err error) Code { return details(err).Code }

// details returns the outermost Error in err's chain, or the zero Error.
func details(err error) Error {
	if e, ok := errors.AsType[*Error](err); ok {
		return *e
	}
	return Error{}
}

func invalid(format string, args ...any) error {
	return &Error{Code: CodeInvalidArgument, Message: fmt.Sprintf(format, args...)}
}

func misconfigured(format string, args ...any) error {
	return &Error{Code: CodeMisconfigured, Message: fmt.Sprintf(format, args...)}
}

// storeError turns an error of the transport into an [Error], and returns any other as it is.
func storeError(err error) error {
	e, ok := err.(*transport.Error)
	if !ok {
		return err
	}
	return &Error{
		Code: Code(e.Code), Message: e.Message, RetryAfter: e.RetryAfter, MayHaveApplied: e.MayHaveApplied, Err: e.Err,
		retryable: e.Retryable, isTemporary: transport.IsTemporary(e),
	}
}

func isTemporary(err error) bool { return details(err).isTemporary }

func unavailable(cause error) error { return storeError(transport.Unavailable(cause)) }

func canceled(ctx context.Context) error { return storeError(transport.Canceled(ctx)) }

// NoEffect marks a handler's error as proof that nothing happened and nothing still can, which frees the key for a
// retry. A refused connection is such proof; a timeout is not. NoEffect(nil) is nil.
func NoEffect(err error) error { return NoEffectRetryAfter(err, 0) }

// NoEffectRetryAfter is [NoEffect] for a provider's Retry-After. No worker tries a durable function's step again before then.
func NoEffectRetryAfter(err error, delay time.Duration) error {
	if err == nil {
		return nil
	}
	if inner, ok := errors.AsType[noEffect](err); ok && delay == 0 {
		delay = inner.retryAfter
	}
	return noEffect{err, delay}
}

type noEffect struct {
	error
	retryAfter time.Duration
}

func (e noEffect) Unwrap() error { return e.error }

// IsNoEffect looks for the mark of [NoEffect]. It stops at a nested call's Error and at joined errors, where the mark
// covers only part of the handler's work.
func IsNoEffect(err error) bool {
	for ; err != nil; err = errors.Unwrap(err) {
		switch err.(type) {
		case noEffect:
			return true
		case *Error:
			return false
		}
	}
	return false
}

// describe returns what is stored about a handler's error. Its text may quote the request, so that is left out by default.
func describe(err error, withText bool) string {
	if withText {
		return fmt.Sprint(err)
	}
	if reason, ok := errors.AsType[call.Reason](err); ok {
		return string(reason)
	}
	if ErrorCode(err) == CodeNeedsPerson {
		return details(err).Reason
	}
	return cmp.Or(kindsOf(err), "an error whose text is not stored; see the application's log, or set WithFailureText")
}

// fixedErrors have a text that never changes, and stand for what other languages have a class for.
var fixedErrors = []error{
	context.Canceled, context.DeadlineExceeded, io.EOF, io.ErrUnexpectedEOF, net.ErrClosed, os.ErrDeadlineExceeded,
	os.ErrNotExist, os.ErrPermission,
}

// kindsOf names an error and its causes, as in "*url.Error: *net.OpError: *os.SyscallError: connection refused". It leaves
// out the types of [errors.New], [errors.Join] and [fmt.Errorf], which say nothing.
func kindsOf(err error) string {
	const causesMax = 16 // A joined error may have thousands.
	var kinds []string
	for pending, seen := []error{err}, 0; len(pending) > 0 && seen < causesMax; seen++ {
		err, pending = pending[0], pending[1:]
		name := fmt.Sprintf("%T", err)
		_, isErrno := err.(syscall.Errno)
		_, isMark := err.(noEffect)
		switch {
		case isErrno, slices.Contains(fixedErrors, err):
			kinds = append(kinds, err.Error())
		case err != nil && !isMark && !strings.HasPrefix(name, "*errors.") && !strings.HasPrefix(name, "*fmt."):
			kinds = append(kinds, name)
		}
		pending = append(causesOf(err), pending...)
	}
	return strings.Join(slices.Compact(kinds), ": ")
}

func causesOf(err error) []error {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		return slices.Clone(joined.Unwrap())
	}
	if cause := errors.Unwrap(err); cause != nil {
		return []error{cause}
	}
	return nil
}

func leaseLapsed(cause error) error {
	return &Error{Code: CodeLeaseLapsed, Message: "the lease on the key has run out", Err: cause}
}

func failedWithoutEffect(cause error) error {
	return &Error{Code: CodeNoEffect, Message: "the handler failed without effect", Err: cause}
}
