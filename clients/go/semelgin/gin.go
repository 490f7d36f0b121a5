// Package semelgin protects gin routes with the Idempotency-Key header, by the rules of package semelhttp.
//
//	router.Use(semelgin.Record) // before your own middleware
//	once, err := semelgin.New(client, userID, semelhttp.Options{})
//	router.POST("/orders", login, once(createOrder))
package semelgin

import (
	"bytes"
	"errors"
	"io"
	"net/http"

	"github.com/gin-gonic/gin"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/adapter"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/semelhttp"
)

var errNoRecord = errors.New("semelgin: call router.Use(semelgin.Record) before adding a protected route")

// Protect wraps a route's handler. All middleware runs before it, so a replay is authorized like a first request.
type Protect func(gin.HandlerFunc) gin.HandlerFunc

// New returns a wrapper that runs a handler at most once for each key. Its routes answer 500 unless they are behind
// [Record]. The principal returns the authenticated user's stable id, as [semelhttp.Options.Principal] does. It can be nil
// only if the options say in another way how to tell callers apart, and what a 401 means: see [semelhttp.New].
//
// A handler frees its key with c.Error(semel.NoEffect(err)). Its claim is in c.Request.Context().
func New(
	client *semel.Client, principal func(*gin.Context) string, options semelhttp.Options, more ...semelhttp.Option,
) (Protect, error) {
	wrap, err := adapter.New(client, principal, options, more)
	if err != nil {
		return nil, err
	}
	return func(handler gin.HandlerFunc) gin.HandlerFunc {
		return func(c *gin.Context) { serve(c, wrap, handler) }
	}, nil
}

func serve(c *gin.Context, wrap adapter.Middleware, handler gin.HandlerFunc) {
	w, ok := c.Value(adapter.Key).(*writer)
	if !ok {
		_ = c.AbortWithError(http.StatusInternalServerError, errNoRecord)
		return
	}
	if body, ok := c.Value(gin.BodyBytesKey).([]byte); ok { // Middleware has used ShouldBindBodyWith.
		c.Request.Body = io.NopCloser(bytes.NewReader(body))
	}
	w.status, w.errorsSeen = w.Status(), len(c.Errors)
	status := w.exchange.Serve(wrap, c, c.Request, func(r *http.Request) {
		original := c.Request
		defer func() { c.Request = original }()
		c.Request = r
		c.Set(call.ContextName, r.Context())
		handler(c)
		w.noteErrors()
	})
	if status != 0 {
		w.status, w.size = status, 0
		c.Abort()
	}
}

// Record is the middleware that records the responses of protected routes. Add it before
// any middleware that turns errors into responses or commits a transaction.
//
// On any route, it answers an unhandled refusal or error of a durable function with [semelhttp.ServeError]. Unless the route
// holds a key of its own, it also answers an error of [semel.Run], for which gin would send an empty 200.
func Record(c *gin.Context) {
	if _, installed := c.Get(adapter.Key); installed {
		return
	}
	w := &writer{ResponseWriter: c.Writer, exchange: adapter.Start(c.Writer), context: c, size: notWritten}
	c.Set(adapter.Key, w)
	c.Writer = w
	answered := false
	defer func() {
		c.Writer = w.ResponseWriter
		w.exchange.Finish(answered)
	}()
	c.Next()
	if last := c.Errors.Last(); last != nil && w.answers(last.Err) && !w.Written() && w.Status() < http.StatusBadRequest {
		semelhttp.ServeError(w, c.Request, last.Err)
	}
	answered = w.end()
}
