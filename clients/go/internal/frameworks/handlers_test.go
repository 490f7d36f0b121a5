package frameworks

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gin-gonic/gin"
	"github.com/labstack/echo/v4"
	echo5 "github.com/labstack/echo/v5"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelecho"
	"github.com/semel-db/semel/clients/go/semelecho5"
	"github.com/semel-db/semel/clients/go/semelgin"
	"github.com/semel-db/semel/clients/go/semelhttp"
	"github.com/semel-db/semel/clients/go/semeltest"
)

// What handlers, and the middleware before them, do with a request and its response.

// streamUntilError sends events as a careful handler does, which stops at the first sign that its client has left.
func streamUntilError(w http.ResponseWriter, r *http.Request, left <-chan struct{}) error {
	w.Header().Set("Content-Type", "text/event-stream")
	control := http.NewResponseController(w)
	for i := range 6 {
		_, err := fmt.Fprintf(w, "data: %d\n\n", i)
		if err = errors.Join(err, control.Flush(), r.Context().Err()); err != nil {
			return err
		}
		if i > 0 {
			<-left
			time.Sleep(5 * time.Millisecond)
		}
		if err := control.SetWriteDeadline(time.Now().Add(time.Minute)); err != nil && !errors.Is(err, http.ErrNotSupported) {
			return err
		}
	}
	return nil
}

func TestEventsOutlastTheirClient(t *testing.T) {
	check := func(t *testing.T, start func(handler) *site) {
		left, ended := make(chan struct{}), make(chan error, 1)
		s := start(func(w http.ResponseWriter, r *http.Request) error {
			err := streamUntilError(w, r, left)
			ended <- err
			return err
		})
		test.Must(s.open()).Body.Close()
		close(left)
		test.NoError(t, <-ended)
		test.Equal(t, strings.Count(s.expect("200 replay"), "data:"), 6)
	}
	inEachApp(t, check)
	check(t, func(h handler) *site {
		plain := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { semelhttp.ReportError(r.Context(), h(w, r)) })
		return serve(t, semelhttp.Middleware(semeltest.New(t).Client, ownLogin, byToken)(plain))
	})
}

func TestPanicOfACommitIsNoSuccess(t *testing.T) {
	router, once := gin.New(), test.Must(semelgin.New(semeltest.New(t).Client, nil, ownLogin, byToken))
	commit := func(c *gin.Context) { c.Next(); panic("the commit failed") }
	router.POST("/", semelgin.Record, gin.RecoveryWithWriter(nil), commit, once(func(c *gin.Context) { c.JSON(201, gin.H{"id": 7}) }))
	s := serve(t, router)
	s.expect("502")
	s.expect("409")
}

// A route answers with what read returns. Before the claim, check reads the request too, and may reject it.
func inEachRoute(t *testing.T, check, read func(*http.Request) string, try func(*site)) {
	g, e4, e5 := gin.New(), echo.New(), echo5.New()
	g.POST("/", semelgin.Record, func(c *gin.Context) {
		if check(c.Request) == "" {
			c.AbortWithStatus(400)
		}
	}, test.Must(semelgin.New(semeltest.New(t).Client, nil, ownLogin, byToken))(func(c *gin.Context) { c.String(201, read(c.Request)) }))
	once4 := test.Must(semelecho.New(semeltest.New(t).Client, nil, ownLogin, byToken))(func(c echo.Context) error { return c.String(201, read(c.Request())) })
	e4.POST("/", func(c echo.Context) error {
		if check(c.Request()) == "" {
			return echo.ErrBadRequest
		}
		return once4(c)
	}, semelecho.Record)
	once5 := test.Must(semelecho5.New(semeltest.New(t).Client, nil, ownLogin, byToken))(func(c *echo5.Context) error { return c.String(201, read(c.Request())) })
	e5.POST("/", func(c *echo5.Context) error {
		if check(c.Request()) == "" {
			return echo5.ErrBadRequest
		}
		return once5(c)
	}, semelecho5.Record)
	for _, h := range []http.Handler{g, e4, e5} {
		try(serve(t, h))
	}
}

func TestBodyThatMiddlewareHasParsedAndChecked(t *testing.T) {
	amount := func(r *http.Request) string { return r.FormValue("amount") }
	upload := func(boundary, amount string) (string, string) {
		const part = "--%[1]s\r\nContent-Disposition: form-data; name="
		const format = part + "f; filename=f\r\n\r\nscan\r\n" + part + "amount\r\n\r\n%[2]s\r\n" + part + "empty; filename=\"\"\r\n\r\n\r\n--%[1]s--\r\n"
		return "multipart/form-data; boundary=" + boundary, fmt.Sprintf(format, boundary, amount)
	}
	form := func(_, amount string) (string, string) {
		return "application/x-www-form-urlencoded", "z=1&amount=" + amount
	}
	for _, encode := range []func(string, string) (string, string){upload, form} {
		inEachRoute(t, amount, amount, func(s *site) {
			for _, c := range [][3]string{{"a", "", "400"}, {"a", "5", "201"}, {"a", "5", "201 replay"}, {"b", "5", "201 replay"}, {"a", "6", "422"}} {
				var contentType string
				contentType, s.body = encode(c[0], c[1])
				if body := s.expect(c[2], "Content-Type: "+contentType); strings.HasPrefix(c[2], "201") {
					test.Equal(t, body, "5")
				}
			}
		})
	}
}

func TestNoEffectInsideAFrameworksError(t *testing.T) {
	refused := semel.NoEffect(io.EOF)
	for _, err := range []error{echo.NewHTTPError(503, refused), echo.NewHTTPError(503).SetInternal(refused)} {
		e := echo.New()
		e.POST("/", test.Must(semelecho.New(semeltest.New(t).Client, nil, ownLogin, byToken))(func(echo.Context) error { return err }), semelecho.Record)
		s := serve(t, e)
		test.Equal(t, s.expect("503"), s.expect("503"))
	}
	e := echo5.New()
	e.POST("/", test.Must(semelecho5.New(semeltest.New(t).Client, nil, ownLogin, byToken))(func(*echo5.Context) error {
		return echo5.ErrServiceUnavailable.Wrap(refused)
	}), semelecho5.Record)
	for _, s := range []*site{serve(t, e), ginRoute(t, func(c *gin.Context) { c.AbortWithError(503, &gin.Error{Err: refused}) })} {
		test.Equal(t, s.expect("503"), s.expect("503"))
	}
}

func TestClaimReachesAnotherGoroutine(t *testing.T) {
	ginRoute(t, func(c *gin.Context) {
		found := make(chan bool)
		for _, ctx := range []context.Context{c, c.Copy(), context.WithoutCancel(c.Copy()), c.Request.Context()} {
			go func() { _, ok := semelhttp.ClaimFromContext(ctx); found <- ok }()
			test.Equal(t, <-found, true)
		}
	}).expect("200")
}
