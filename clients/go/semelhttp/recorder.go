package semelhttp

import (
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	semel "github.com/semel-db/semel/clients/go"
)

// A recorder holds a response back until it is recorded. If the handler flushes, or the body outgrows the limit, it
// streams instead, and only the end of the response is held back.
type recorder struct {
	client    http.ResponseWriter
	limit     int
	onFailure semel.OnFailure

	outer  http.Header // set by outer middleware, which sets them again on a replay
	header http.Header // the handler's own copy
	sent   http.Header // as they were at WriteHeader

	status     int
	body       []byte
	streaming  bool
	overflowed bool
	timedOut   bool // the status may come from a time-out that left the handler running
}

func newRecorder(w http.ResponseWriter, limit int, onFailure semel.OnFailure) *recorder {
	return &recorder{client: w, limit: limit, onFailure: onFailure, outer: w.Header().Clone(), header: w.Header().Clone()}
}

func (r *recorder) Header() http.Header { return r.header }

func (r *recorder) WriteHeader(status int) {
	if r.status == 0 && status >= 200 {
		r.status, r.sent = status, r.header.Clone()
		r.timedOut = status == http.StatusServiceUnavailable && calledByTimeoutHandler()
	}
}

// Write hides a disconnected client from the handler, so that the whole response is recorded for the retry.
func (r *recorder) Write(p []byte) (int, error) {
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
	if r.status != http.StatusNoContent && r.status != http.StatusNotModified {
		r.stream()
		_ = http.NewResponseController(r.client).Flush()
	}
}

// SetWriteDeadline serves http.ResponseController. There is no Unwrap, because a hijacked connection cannot be recorded.
func (r *recorder) SetWriteDeadline(deadline time.Time) error {
	return http.NewResponseController(r.client).SetWriteDeadline(deadline)
}

func (r *recorder) stream() {
	if !r.streaming {
		r.streaming = true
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

// inviteRetry makes SDKs retry a failure, unless the handler has given its own advice.
func (r *recorder) inviteRetry() {
	if !r.streaming && r.sent.Get("Stripe-Should-Retry") == "" && r.sent.Get("X-Should-Retry") == "" {
		setShouldRetry(r.sent, true)
		expose(r.sent, "Stripe-Should-Retry, X-Should-Retry")
	}
}

// finish ends the response. A client never gets a whole response that should have been recorded and was not.
func (r *recorder) finish(deliver bool) {
	switch {
	case !deliver && r.streaming:
		panic(http.ErrAbortHandler)
	case !deliver:
		writeOutcomeLost(r.client, r.onFailure, "The request was processed, but its response could not be recorded.")
		return
	case !r.streaming:
		r.send()
	}
	// What the handler set after WriteHeader are trailers.
	for name, values := range r.header {
		if _, sent := r.sent[name]; !sent && name != "Content-Length" {
			r.client.Header()[name] = values
		}
	}
}

func (r *recorder) outcome(extraHeaders []string, origin string) semel.Outcome {
	if r.overflowed {
		outcome := semel.NotStored()
		outcome.Status = r.status
		return outcome
	}
	headers := map[string]string{}
	for name, values := range r.sent {
		recorded := containsFold(recordedHeaders, name) || containsFold(corsHeaders, name) || containsFold(extraHeaders, name)
		if recorded && !slices.Equal(values, r.outer[name]) {
			headers[strings.ToLower(name)] = strings.ReplaceAll(strings.Join(values, ", "), "\t", " ")
		}
	}
	if origin != "" {
		headers[originHeader] = origin
	}
	return semel.Outcome{Status: r.status, Headers: headers, ContentType: r.sent.Get("Content-Type"), Body: r.body}
}
