// Package semelecho5 protects echo v5 routes with the Idempotency-Key header, by the rules of package semelhttp.
//
//	e.Use(semelecho5.Record) // before your own middleware
//	once, err := semelecho5.New(client, userID, semelhttp.Options{})
//	e.POST("/orders", once(createOrder), login)
package semelecho5

import (
	"errors"
	"net/http"

	"github.com/labstack/echo/v5"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/adapter"
	"github.com/semel-db/semel/clients/go/semelhttp"
)

var errNoRecord = errors.New("semelecho5: a protected route needs e.Use(semelecho5.Record)")

// Protect wraps a route's handler. All middleware runs before it, so a replay is authorized like a first request.
type Protect func(echo.HandlerFunc) echo.HandlerFunc

// New returns a wrapper that runs a handler at most once for each key. Its routes answer 500 unless they are behind
// [Record]. The principal returns the authenticated user's stable id, as [semelhttp.Options.Principal] does. It can be nil
// only if the options say in another way how to tell callers apart, and what a 401 means: see [semelhttp.New].
//
// A handler frees its key by returning semel.NoEffect(err). Its claim is in c.Request().Context().
func New(
	client *semel.Client, principal func(*echo.Context) string, options semelhttp.Options, more ...semelhttp.Option,
) (Protect, error) {
	wrap, err := adapter.New(client, principal, options, more)
	if err != nil {
		return nil, err
	}
	return func(handler echo.HandlerFunc) echo.HandlerFunc {
		return func(c *echo.Context) error { return serve(c, wrap, handler) }
	}, nil
}

func serve(c *echo.Context, wrap adapter.Middleware, handler echo.HandlerFunc) (err error) {
	x, ok := c.Get(adapter.Key).(*adapter.Exchange)
	if !ok {
		return errNoRecord
	}
	status := x.Serve(wrap, c, c.Request(), func(r *http.Request) {
		defer c.SetRequest(c.Request())
		c.SetRequest(r)
		w := &adapter.StatusWriter{ResponseWriter: c.Response()}
		defer c.SetResponse(c.Response())
		if _, diverted := x.Writer(); diverted {
			c.SetResponse(w)
		}
		defer func() { x.Began(w.Status != 0, w.Status) }()
		err = handler(c)
	})
	if status != 0 {
		c.Response().WriteHeader(status) // for loggers; the client has its answer
	}
	return x.Returned(err, isHTTPError(err))
}

func isHTTPError(err error) bool { return echo.StatusCode(err) != 0 }

// Record is the middleware that records the responses of protected routes. It calls the
// HTTPErrorHandler for them. Add it before any middleware that looks at errors or commits a transaction.
//
// On any route, it answers an unhandled refusal or error of a durable function with [semelhttp.ServeError].
func Record(next echo.HandlerFunc) echo.HandlerFunc {
	return func(c *echo.Context) (err error) {
		if c.Get(adapter.Key) != nil {
			return next(c)
		}
		client, x, answered := c.Response(), adapter.Start(c.Response()), false
		c.Set(adapter.Key, x)
		response := echo.NewResponse(adapter.Switch{Exchange: x}, c.Logger())
		c.SetResponse(response)
		defer func() {
			if _, diverted := x.Writer(); diverted {
				c.SetResponse(client)
			}
			x.Finish(answered)
		}()
		err = next(c)
		if adapter.Answers(err) && !isHTTPError(err) && !response.Committed {
			semelhttp.ServeError(c.Response(), c.Request(), err)
			err = nil
		}
		if _, diverted := x.Writer(); diverted && err != nil {
			c.Echo().HTTPErrorHandler(c, x.Returned(err, isHTTPError(err)))
			err = nil
		}
		answered = true
		return err
	}
}
