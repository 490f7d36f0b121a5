package semelhttp

// What a response's status says about the effect. The table is in docs/reference/proxy.md.

import (
	"fmt"
	"net/http"
	"runtime"
	"slices"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/call"
)

// maxWriterDepth bounds the stack frames between a time-out handler and the recorder.
const maxWriterDepth = 32

var releaseStatuses = []int{307, 308, 401, 403, 407, 421, 425, 429}

// statusError returns the handler's error that a response stands for, or nil if it is to be recorded.
func statusError(response *recorder, request http.Header, release []int) error {
	status := response.status
	switch failure := fmt.Errorf("it answered HTTP %d", status); {
	case slices.Contains(release, status):
		return semel.NoEffect(failure)
	case status == 408, status == 502, status == 504, status >= 520, response.timedOut:
		return fmt.Errorf("%w, and %w", failure, call.ErrMayStillRun)
	// A Connect server also answers 429 after the handler ran, if the reply is too large.
	case status >= 500, status == 429 && request["Connect-Protocol-Version"] != nil:
		return failure
	case slices.Contains(releaseStatuses, status), status >= 400 && asksForRetry(response.sent):
		return semel.NoEffect(failure)
	default:
		return nil
	}
}

// calledByTimeoutHandler reports whether [http.TimeoutHandler] is writing the response. It leaves its handler running,
// and nothing in its 503 tells it from the handler's own.
func calledByTimeoutHandler() bool {
	var callers [maxWriterDepth]uintptr
	frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers[:])])
	for {
		frame, more := frames.Next()
		if found := frame.Function == "net/http.(*timeoutHandler).ServeHTTP"; found || !more {
			return found
		}
	}
}
