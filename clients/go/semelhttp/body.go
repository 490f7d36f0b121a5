package semelhttp

import (
	"errors"
	"io"
	"net/http"
	"os"
	"sync/atomic"

	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/introspect"
)

const (
	// Parsing takes several times a body's memory, so only a few large or compressed bodies are parsed at once.
	largeBodyBytes = 256 << 10
	maxLargeBodies = 2
)

var (
	largeBodies = make(chan struct{}, maxLargeBodies) // a semaphore

	errBudgetSpent  = errors.New("too many request bodies are buffered")
	errBodyConsumed = errors.New("the request body was already read")
)

// A bodyBudget bounds the request bodies that are in memory. It counts bytes as they arrive, so that a Content-Length
// alone reserves nothing.
type bodyBudget struct {
	perRequest, total int64
	used              atomic.Int64
}

// read buffers a request's body. The caller must free its length.
func (b *bodyBudget) read(w http.ResponseWriter, r *http.Request) ([]byte, error) {
	if r.ContentLength > b.perRequest {
		return nil, &http.MaxBytesError{Limit: b.perRequest}
	}
	if r.Body == nil {
		return nil, nil
	}
	from := introspect.SourceOf(r.Body)
	body, err := b.readAll(w, r.Body)
	switch lost := err == nil && from.LostBytes(int64(len(body)), r.ContentLength); {
	case err != nil:
	case r.MultipartForm != nil && (lost || len(body) == 0):
		b.free(len(body))
		upload, out := io.Pipe()
		defer upload.Close()
		go func() { out.CloseWithError(encodeUpload(out, r)) }()
		body, err = b.readAll(w, upload)
	case len(r.PostForm) > 0 && len(body) == 0:
		body = []byte(r.PostForm.Encode())
		b.used.Add(int64(len(body)))
	case lost:
		err = errBodyConsumed
	}
	if err != nil {
		b.free(len(body))
		return nil, err
	}
	return body, nil
}

func (b *bodyBudget) readAll(w http.ResponseWriter, body io.ReadCloser) ([]byte, error) {
	return io.ReadAll(io.TeeReader(http.MaxBytesReader(w, body, b.perRequest), b))
}

// Write charges bytes to the budget.
func (b *bodyBudget) Write(p []byte) (int, error) {
	if b.used.Add(int64(len(p))) > b.total {
		return len(p), errBudgetSpent
	}
	return len(p), nil
}

func (b *bodyBudget) free(bytes int) { b.used.Add(-int64(bytes)) }

// awaitTurn comes before a body is parsed.
func awaitTurn(headers contract.Headers, raw []byte) (done func()) {
	if len(raw) < largeBodyBytes && len(headers.Codings()) == 0 {
		return func() {}
	}
	largeBodies <- struct{}{}
	return func() { <-largeBodies }
}

// parse calls a function with the decompressed body, which it must not keep.
func (b *bodyBudget) parse(headers contract.Headers, raw []byte, use func(contract.Body) *problem) *problem {
	defer awaitTurn(headers, raw)()
	body, p := contract.DecodeBody(headers, raw, b.perRequest)
	if p != nil {
		return p
	}
	return use(body)
}

func bodyProblem(err error) *problem {
	var tooLarge *http.MaxBytesError
	switch {
	case err == nil:
		return nil
	case errors.As(err, &tooLarge):
		return contract.ProblemBodyTooLarge.With(tooLarge.Limit)
	case errors.Is(err, errBudgetSpent):
		return contract.ProblemBufferFull.New()
	case errors.Is(err, errBodyConsumed):
		return misconfigured("other middleware read the request body first; it must restore r.Body, or run later")
	case errors.Is(err, os.ErrDeadlineExceeded):
		return contract.ProblemBodyTimeout.New()
	default:
		return contract.ProblemBodyIncomplete.New()
	}
}
