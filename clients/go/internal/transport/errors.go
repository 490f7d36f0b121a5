package transport

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"time"
)

// The codes that this package gives or acts on. Any other is the HTTP API's, and is passed on.
const (
	codeUnavailable     = "unavailable"
	codeClusterChanged  = "cluster_changed"
	codeInvalidArgument = "invalid_argument"
)

// An Error is a failed call. The client turns it into its own, which has the same code.
type Error struct {
	Code, Message string
	RetryAfter    time.Duration
	// MayHaveApplied reports that the call may still have changed the record, because an answer was lost.
	MayHaveApplied bool
	Retryable      bool
	Err            error

	redirected, skipsBackoff bool
	isOlderNode              bool // another node may serve this SDK, but waiting does not help
	sign                     sign
}

// A sign is what a failed attempt shows about the store. The zero value is nothing, as after a redirect or a cancellation.
type sign int

const (
	storeUp sign = iota + 1
	storeDown
)

func (e *Error) Error() string {
	if e.Err == nil {
		return e.Message
	}
	return e.Message + ": " + e.Err.Error()
}

func (e *Error) Unwrap() error { return e.Err }

// CodeOf returns "" unless err is an [Error].
func CodeOf(err error) string {
	if e, ok := err.(*Error); ok {
		return e.Code
	}
	return ""
}

// IsTemporary reports whether the store may still take a report that failed with err.
func IsTemporary(err error) bool {
	e, ok := err.(*Error)
	return ok && (e.Retryable || slices.Contains([]string{codeUnavailable, codeClusterChanged, "internal", "unauthenticated", "forbidden"}, e.Code))
}

// Unavailable returns the error of a call that has no answer.
func Unavailable(cause error) *Error {
	return &Error{Code: codeUnavailable, Message: "the store is unavailable", Err: cause, MayHaveApplied: true, Retryable: true}
}

// Canceled returns the error of a call whose context has ended.
func Canceled(ctx context.Context) *Error {
	return &Error{Code: "canceled", Message: "stopped waiting for the store", Err: ctx.Err()}
}

func invalid(format string, args ...any) error {
	return &Error{Code: codeInvalidArgument, Message: fmt.Sprintf(format, args...)}
}

// A Problem is the HTTP API's error.
type Problem struct {
	Code         string `json:"code"`
	Detail       string `json:"detail"`
	Retryable    bool   `json:"retryable"`
	Effect       string `json:"effect"`
	RetryAfterMS uint32 `json:"retry_after_ms"`
	Leader       *struct {
		Endpoint string `json:"endpoint"`
	} `json:"leader"`
}

// The server calls these invalid arguments too, but they are no fault of the request at hand.
var (
	refusedSetting = regexp.MustCompile(`\b(on_failure|resend_for_s)\b`)
	refusedLevel   = regexp.MustCompile(`^(items\[\d+\]\.claim\.)?needs_level\b`)
)

// Err returns the error of a call that was refused like this.
func (p *Problem) Err() *Error {
	if p.Code == codeInvalidArgument && refusedLevel.MatchString(p.Detail) {
		const message = "this node is older than the SDK; upgrade the nodes before the SDKs"
		return &Error{Code: codeUnavailable, Message: message, Retryable: true, isOlderNode: true}
	}
	err := &Error{
		Code:           p.Code,
		Message:        fmt.Sprintf("%s (%s)", p.Detail, p.Code),
		RetryAfter:     time.Duration(p.RetryAfterMS) * time.Millisecond,
		MayHaveApplied: p.Effect != "none",
		// By the time the owner can no longer act, a verdict's evidence is old and must be gathered again.
		Retryable: p.Retryable && p.Code != "owner_may_act",
	}
	switch p.Code {
	case codeUnavailable, "result_unknown":
		err.Code, err.Message = codeUnavailable, "the store is unavailable: "+p.Detail
	case codeInvalidArgument:
		if refusedSetting.MatchString(p.Detail) {
			err.Code, err.Message = "misconfigured", p.Detail
		}
	}
	return err
}
