package semelhttp

import (
	"errors"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/introspect"
)

// A recorder holds a response back until it is recorded. If the handler flushes, or the body outgrows the limit, it
// streams instead, and only the end of the response is held back.
type recorder struct {
	client   http.ResponseWriter
	limit    int
	onStream func() // may change the headers before they are sent
	observer call.Observer

	outer  http.Header // set by outer middleware, which sets them again on a replay
	header http.Header // the handler's own copy
	sent   http.Header // as they were at WriteHeader

	status     int
	body       []byte
	streaming  bool
	overflowed bool
	recovered  bool // the head was written during a panic
	detached   bool // the attempt ended without a response, and later writes go to the client
}

func newRecorder(w http.ResponseWriter, limit int) *recorder {
	return &recorder{client: w, limit: limit, outer: w.Header().Clone(), header: w.Header().Clone()}
}

func (r *recorder) Header() http.Header { return r.header }

func (r *recorder) WriteHeader(status int) {
	if r.detached {
		r.client.WriteHeader(status)
		return
	}
	timeoutHandler, panicking := introspect.Origin()
	switch {
	case r.status != 0:
		if panicking && !r.recovered || status >= 400 && r.status < 400 {
			r.observer.Note(func(f *call.Findings) { f.Cut = true })
		}
	case status >= 200:
		r.header.Del(contract.HeaderReplayed)
		r.status, r.sent, r.recovered = status, r.header.Clone(), panicking
		r.observer.Note(func(f *call.Findings) {
			f.Succeeding, f.Raised = f.Succeeding || status < 400, f.Raised || panicking
			f.Running = f.Running || timeoutHandler && status == http.StatusServiceUnavailable
		})
		if contract.IsStream(status, lowerCase(r.sent)) {
			r.stream()
		}
	}
}

// isShort reports whether the body ends before its Content-Length.
func (r *recorder) isShort() bool {
	length, _ := strconv.Atoi(r.header.Get("Content-Length"))
	return len(r.body) < length && !r.overflowed && !slices.Contains(contract.StatusWithoutBody, r.status)
}

// detach lets outer code write the response later.
func (r *recorder) detach() { r.detached, r.header = true, r.client.Header() }

// breakOff keeps a stream from ending normally, even if recovery middleware swallows [http.ErrAbortHandler].
func (r *recorder) breakOff() {
	for w := r.client; w != nil && http.NewResponseController(w).SetWriteDeadline(time.Unix(1, 0)) != nil; {
		w = introspect.EmbeddedWriter(w)
	}
}

// Write hides a disconnected client from the handler, so that the whole response is recorded for the retry.
func (r *recorder) Write(p []byte) (int, error) {
	if r.detached {
		return r.client.Write(p)
	}
	r.WriteHeader(http.StatusOK)
	if r.overflowed || len(r.body)+len(p) > r.limit {
		r.stream()
		r.overflowed, r.body = true, nil
		return r.client.Write(p)
	}
	if r.body = append(r.body, p...); r.streaming {
		_, _ = r.client.Write(p)
	}
	return len(p), nil
}

func (r *recorder) Flush() {
	r.WriteHeader(http.StatusOK)
	// A response without a body would be complete as soon as its header is sent.
	if !r.detached && !slices.Contains(contract.StatusWithoutBody, r.status) {
		r.stream()
		_ = http.NewResponseController(r.client).Flush()
	}
}

// SetWriteDeadline serves http.ResponseController. There is no Unwrap, because a hijacked connection cannot be recorded.
func (r *recorder) SetWriteDeadline(deadline time.Time) error {
	if err := http.NewResponseController(r.client).SetWriteDeadline(deadline); errors.Is(err, http.ErrNotSupported) {
		return err
	}
	return nil // Like Write, it hides a disconnected client.
}

func (r *recorder) stream() {
	if !r.streaming {
		r.streaming = true
		r.onStream()
		r.sent.Del("Content-Length") // With a length, the client would not wait for the end.
		r.send()
	}
}

func (r *recorder) send() {
	clear(r.client.Header())
	maps.Copy(r.client.Header(), r.sent)
	r.client.WriteHeader(r.status)
	_, _ = r.client.Write(r.body)
}

func (r *recorder) finish() {
	if !r.streaming {
		r.send()
	}
	// What the handler set after WriteHeader are trailers.
	for name, values := range r.header {
		if _, sent := r.sent[name]; !sent && name != "Content-Length" {
			r.client.Header()[name] = values
		}
	}
}

// ownHeaders returns the headers without those that outer middleware sets again on a replay.
func (r *recorder) ownHeaders() contract.Headers {
	own := maps.Clone(r.sent)
	maps.DeleteFunc(own, func(name string, values []string) bool {
		return name != "Content-Type" && slices.Equal(values, r.outer[name])
	})
	return lowerCase(own)
}
