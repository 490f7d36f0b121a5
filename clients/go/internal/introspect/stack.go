// Package introspect has all the code that reads stacks, or fields by name. README.md says why each part remains.
package introspect

import (
	"bytes"
	"runtime"
	"strconv"
	"strings"
)

// GoroutineID returns the number in the header of this goroutine's stack trace, which is never 0.
func GoroutineID() uint64 {
	var header [32]byte
	text, _, _ := bytes.Cut(bytes.TrimPrefix(header[:runtime.Stack(header[:], false)], []byte("goroutine ")), []byte(" "))
	id, _ := strconv.ParseUint(string(text), 10, 64)
	if id == 0 {
		panic(unsupported("goroutines"))
	}
	return id
}

func callers(yield func(runtime.Frame) bool) {
	var counters []uintptr
	for size := 64; len(counters) == cap(counters); size *= 2 {
		counters = make([]uintptr, size)
		counters = counters[:runtime.Callers(2, counters)]
	}
	frames := runtime.CallersFrames(counters)
	for frame, more := frames.Next(); yield(frame) && more; {
		frame, more = frames.Next()
	}
}

// Origin reports whether the caller is http.TimeoutHandler, or a deferred function after a panic.
func Origin() (timeoutHandler, panicking bool) {
	for frame := range callers {
		timeoutHandler = timeoutHandler || frame.Function == "net/http.(*timeoutHandler).ServeHTTP"
		panicking = panicking || frame.Function == "runtime.gopanic"
	}
	return timeoutHandler, panicking
}

// InsideFramework reports whether the caller is middleware of echo or gin, which can answer after their handlers return.
// A whole http.Handler that is mounted with WrapHandler, WrapH or WrapF does not count.
func InsideFramework() bool {
	for frame := range callers {
		// A replaced module has other files, and an inlined closure has another name.
		if place := frame.File + frame.Function; strings.Contains(place, "labstack/echo") || strings.Contains(place, "gin-gonic/gin") {
			return !strings.Contains(frame.Function, ".WrapH") && !strings.Contains(frame.Function, ".WrapF")
		}
	}
	return false
}
