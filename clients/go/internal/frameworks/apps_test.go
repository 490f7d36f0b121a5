package frameworks

import (
	"errors"
	"io"
	"net/http"

	"github.com/gin-contrib/gzip"
	"github.com/gin-gonic/gin"
	"github.com/labstack/echo/v4"
	"github.com/labstack/echo/v4/middleware"
	echo5 "github.com/labstack/echo/v5"
	middleware5 "github.com/labstack/echo/v5/middleware"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelecho"
	"github.com/semel-db/semel/clients/go/semelecho5"
	"github.com/semel-db/semel/clients/go/semelgin"
	"github.com/semel-db/semel/clients/go/semelhttp"
)

// One application in each framework: a login, an error handler, and a transaction that fails if a header says so.

type handler func(http.ResponseWriter, *http.Request) error

type app func(client *semel.Client, order []string, handle handler, more ...semelhttp.Option) http.Handler

// A statusError is the application's own error, which its error handler knows.
type statusError int

func (statusError) Error() string { return "declined" }

func statusOf(err error) int {
	status := statusError(500)
	errors.As(err, &status)
	return int(status)
}

var (
	apps  = map[string]app{"gin": ginApp, "echo": echoApp, "echo5": echo5App}
	users = map[string]string{"a1": "a", "a2": "a", "b1": "b", "": ""}
	quiet = semelhttp.Options{Logger: test.Quiet}
	// ownLogin is for a route without a principal, whose only 401 is its login's.
	ownLogin = semelhttp.Options{ReleaseStatuses: []int{401}, Logger: test.Quiet}
	byToken  = semelhttp.WithCredentialHeaders("Authorization")
)

func loginAndCommit(r *http.Request, next func(user string) error) error {
	user, ok := users[r.Header.Get("Authorization")]
	if !ok || r.Header.Get("Fault") == "revoked" {
		return statusError(401)
	}
	if err := next(user); err != nil || r.Header.Get("Fault") != "commit" {
		return err
	}
	return errors.New("the commit failed")
}

func ginApp(client *semel.Client, order []string, handle handler, more ...semelhttp.Option) http.Handler {
	router := gin.New()
	for _, name := range order {
		router.Use(map[string]gin.HandlerFunc{"recover": gin.RecoveryWithWriter(nil), "gzip": gzip.Gzip(1), "record": semelgin.Record}[name])
	}
	router.Use(func(c *gin.Context) {
		if c.Next(); len(c.Errors) > 0 && !c.Writer.Written() {
			c.JSON(statusOf(c.Errors.Last()), c.Errors.Last().Error())
		}
	}, func(c *gin.Context) {
		if err := loginAndCommit(c.Request, func(user string) error { c.Set("user", user); c.Next(); return nil }); err != nil {
			c.Error(err)
			c.Abort()
		}
	})
	once := test.Must(semelgin.New(client, func(c *gin.Context) string { return c.GetString("user") }, quiet, more...))
	router.POST("/", once(func(c *gin.Context) {
		if err := handle(c.Writer, c.Request); err != nil {
			c.Error(err)
		}
	}))
	return router
}

func echoApp(client *semel.Client, order []string, handle handler, more ...semelhttp.Option) http.Handler {
	e := echo.New()
	e.Logger.SetOutput(io.Discard)
	for _, name := range order {
		e.Use(map[string]echo.MiddlewareFunc{"recover": middleware.Recover(), "gzip": middleware.Gzip(), "record": semelecho.Record}[name])
	}
	e.HTTPErrorHandler = func(err error, c echo.Context) { e.DefaultHTTPErrorHandler(echo.NewHTTPError(statusOf(err)), c) }
	once := test.Must(semelecho.New(client, func(c echo.Context) string { return c.Get("user").(string) }, quiet, more...))
	e.POST("/", once(func(c echo.Context) error { return handle(c.Response(), c.Request()) }), func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c echo.Context) error {
			return loginAndCommit(c.Request(), func(user string) error { c.Set("user", user); return next(c) })
		}
	})
	return e
}

func echo5App(client *semel.Client, order []string, handle handler, more ...semelhttp.Option) http.Handler {
	e := echo5.New()
	for _, name := range order {
		e.Use(map[string]echo5.MiddlewareFunc{"recover": middleware5.Recover(), "gzip": middleware5.Gzip(), "record": semelecho5.Record}[name])
	}
	e.HTTPErrorHandler = func(c *echo5.Context, err error) {
		echo5.DefaultHTTPErrorHandler(false)(c, echo5.NewHTTPError(statusOf(err), ""))
	}
	once := test.Must(semelecho5.New(client, func(c *echo5.Context) string { return c.Get("user").(string) }, quiet, more...))
	e.POST("/", once(func(c *echo5.Context) error { return handle(c.Response(), c.Request()) }), func(next echo5.HandlerFunc) echo5.HandlerFunc {
		return func(c *echo5.Context) error {
			return loginAndCommit(c.Request(), func(user string) error { c.Set("user", user); return next(c) })
		}
	})
	return e
}
