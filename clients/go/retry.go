package semel

import (
	"context"
	"math/rand/v2"
	"time"
)

const (
	minBackoff   = 20 * time.Millisecond
	maxBackoff   = 2 * time.Second
	maxRedirects = 4
)

// retry repeats attempt, with exponential backoff and jitter, until it succeeds, fails for good, or time runs out. Every
// attempt must carry the same attempt id, fence or request id, so that the server applies it once.
func retry(ctx context.Context, deadline time.Time, attempt func() *Error) error {
	backoff, redirects, mayHaveApplied := minBackoff, 0, false
	for ctx.Err() == nil {
		err := attempt()
		if err == nil {
			return nil
		}
		// An error describes the last attempt alone. Doubt about an earlier one remains.
		mayHaveApplied = mayHaveApplied || err.MayHaveApplied
		err.MayHaveApplied = mayHaveApplied
		pause := err.RetryAfter + rand.N(backoff)
		switch {
		case ctx.Err() != nil:
		case err.redirected && redirects < maxRedirects:
			redirects++
		case !err.retryable || err.isOlderNode || time.Until(deadline) < err.RetryAfter+2*minBackoff:
			return err
		case !err.skipsBackoff:
			sleep(ctx, min(pause, time.Until(deadline)-minBackoff))
			backoff = min(2*backoff, maxBackoff)
		}
	}
	err := canceled(ctx)
	err.MayHaveApplied = mayHaveApplied
	return err
}

func canceled(ctx context.Context) *Error {
	return &Error{Code: CodeCanceled, Message: "stopped waiting for the store", Err: ctx.Err()}
}

func sleep(ctx context.Context, duration time.Duration) {
	select {
	case <-time.After(duration):
	case <-ctx.Done():
	}
}

// untilByEitherClock also reads the wall clock, because the monotonic one may stop while the machine is suspended.
func untilByEitherClock(t time.Time) time.Duration { return min(time.Until(t), time.Until(t.Round(0))) }
