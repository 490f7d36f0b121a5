// Package adapter splits the middleware in two for a web framework. The inner half claims the key next to the handler,
// after authentication. The outer half records the response after error handlers and transactions have finished it.
package adapter

import (
	"context"
	"errors"
	"net/http"
	"sync"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/semelhttp"
)

// Key is the name of the Exchange among a framework's request values.
const Key = "semel.exchange"

// A Middleware is the result of semelhttp.New.
type Middleware = func(http.Handler) http.Handler

// New is semelhttp.New with a principal that reads the framework's request context.
func New[C any](
	client *semel.Client, principal func(C) string, options semelhttp.Options, more []semelhttp.Option,
) (Middleware, error) {
	switch {
	case client == nil:
		return nil, errors.New("semel: the client is nil")
	case principal != nil && options.Principal != nil:
		return nil, errors.New("semel: give the principal either as an argument or in Options")
	case principal != nil:
		options.Principal = func(r *http.Request) string { return principal(r.Context().Value(call.FrameworkKey{}).(C)) }
	}
	return semelhttp.New(client, options, more...)
}

// An Exchange links the two halves for one request. The framework writes its response to Writer.
type Exchange struct {
	client http.ResponseWriter
	// encoding is the Content-Encoding that middleware outside both halves has announced.
	encoding []string

	mu                         sync.Mutex // A time-out middleware runs the halves in different goroutines.
	diverted                   http.ResponseWriter
	observer                   *call.Observer
	entered, running, finished bool
	returned                   error
	resume                     func()
}

// Start begins the outer half.
func Start(client http.ResponseWriter) *Exchange {
	return &Exchange{client: client, encoding: client.Header()["Content-Encoding"]}
}

// Writer returns where the response goes: to the client, or diverted to the recorder, or nowhere after a replay.
func (x *Exchange) Writer() (w http.ResponseWriter, diverted bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.diverted == nil {
		return x.client, false
	}
	return x.diverted, true
}

// Serve is the inner half. It calls the handler and returns 0, or else answers the request and returns the status.
func (x *Exchange) Serve(wrap Middleware, framework any, r *http.Request, handler func(*http.Request)) (status int) {
	r, status = x.claim(wrap, r.WithContext(context.WithValue(r.Context(), call.FrameworkKey{}, framework)))
	if r == nil {
		return status
	}
	returned := false
	defer func() {
		x.mu.Lock()
		defer x.mu.Unlock()
		if x.running = false; !returned {
			x.observer.Failed(false, false)
		}
	}()
	handler(r)
	returned = true
	return 0
}

// claim runs the middleware up to its call of the handler, where it pauses until Finish.
func (x *Exchange) claim(wrap Middleware, r *http.Request) (granted *http.Request, status int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.finished {
		return nil, http.StatusServiceUnavailable
	}
	if x.entered {
		panic("semel: the request reached a second protected handler; protect each route only once")
	}
	x.entered = true

	// Compression between the halves may have announced itself. It is part of the record, and a replay bypasses it.
	announced := x.client.Header()["Content-Encoding"]
	setEncoding(x.client, x.encoding)
	out := &StatusWriter{ResponseWriter: x.client}
	x.resume = call.UntilPaused(func(pause func()) {
		wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if setEncoding(w, announced); w != out {
				x.diverted = w
			}
			granted, x.observer, x.running = r, call.ObserverFrom(r.Context()), true
			pause()
		})).ServeHTTP(out, r)
	})
	if granted == nil {
		x.diverted = discard{}
	}
	return granted, out.Status
}

// Failed notes an error. A deliberate one is the framework's own way to answer with a status.
func (x *Exchange) Failed(err error, deliberate bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.observer.Failed(semel.IsNoEffect(err), deliberate)
}

// Returned notes an error, unless it is nil or the last one on its way out. It returns the error without an outermost
// NoEffect, since error handlers often do not unwrap.
func (x *Exchange) Returned(err error, deliberate bool) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	if err == nil || errors.Is(err, x.returned) {
		return err
	}
	x.observer.Failed(semel.IsNoEffect(err), deliberate)
	if inner := errors.Unwrap(err); semel.IsNoEffect(err) && !semel.IsNoEffect(inner) {
		err = inner
	}
	x.returned = err
	return err
}

// Began notes whether the handler has begun a response, which middleware between the halves may be holding back.
func (x *Exchange) Began(written bool, status int) {
	if written && status < http.StatusBadRequest {
		x.observer.Note(func(f *call.Findings) { f.Succeeding = true })
	}
}

// Finish ends the outer half: it records the response and sends it. If the request is not answered yet, as during a
// panic, the attempt fails, and the response is left to middleware further out.
func (x *Exchange) Finish(answered bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.finished = true
	x.observer.Note(func(f *call.Findings) { f.Unanswered, f.Running = !answered, f.Running || x.running })
	if x.diverted != nil {
		x.diverted = discard{}
	}
	if x.resume != nil {
		x.resume()
	}
}

func setEncoding(w http.ResponseWriter, encoding []string) {
	if w.Header().Del("Content-Encoding"); encoding != nil {
		w.Header()["Content-Encoding"] = encoding
	}
}
