package transport

import (
	"context"
	"math/rand/v2"
	"time"
)

const (
	// MinBackoff is the first pause between two attempts.
	MinBackoff   = 20 * time.Millisecond
	maxBackoff   = 2 * time.Second
	maxRedirects = 4
)

// Retry repeats attempt, with exponential backoff and jitter, until it succeeds, fails for good, or time runs out. Every
// attempt must carry the same attempt id, fence or request id, so that the server applies it once.
func Retry(ctx context.Context, deadline time.Time, attempt func() *Error) error {
	backoff, redirects, mayHaveApplied := MinBackoff, 0, false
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
		case !err.Retryable || err.isOlderNode || time.Until(deadline) < err.RetryAfter+2*MinBackoff:
			return err
		case !err.skipsBackoff:
			Sleep(ctx, min(pause, time.Until(deadline)-MinBackoff))
			backoff = min(2*backoff, maxBackoff)
		}
	}
	err := Canceled(ctx)
	err.MayHaveApplied = mayHaveApplied
	return err
}

// Sleep ends early with its context.
func Sleep(ctx context.Context, duration time.Duration) {
	select {
	case <-time.After(duration):
	case <-ctx.Done():
	}
}
