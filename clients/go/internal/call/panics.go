package call

import (
	"log/slog"
	"runtime/debug"
)

// ErrPanicked stands for a panic, or a call of runtime.Goexit.
const ErrPanicked Reason = "it panicked"

// Contain runs a task, and logs its panic as net/http does. Otherwise one bad call would kill each worker in turn.
func Contain(logger *slog.Logger, task func() error) error {
	ended := make(chan error)
	go func() {
		var err error = ErrPanicked
		defer func() { ended <- err }()
		defer Recover(logger)
		err = task()
	}()
	return <-ended
}

// Recover stops a panic and logs it. It must be deferred directly.
func Recover(logger *slog.Logger) {
	if cause := recover(); cause != nil {
		logger.Error("semel: a durable function panicked", "panic", cause, "stack", string(debug.Stack()))
	}
}
