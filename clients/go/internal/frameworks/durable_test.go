package frameworks

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/gin-gonic/gin"
	"github.com/labstack/echo/v4"
	echo5 "github.com/labstack/echo/v5"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelecho"
	"github.com/semel-db/semel/clients/go/semelecho5"
	"github.com/semel-db/semel/clients/go/semelgin"
	"github.com/semel-db/semel/clients/go/semeltest"
)

func TestRecordAnswersTheErrorsOfADurableFunction(t *testing.T) {
	f := test.Must(semel.NewDurable(semeltest.New(t).Client, "checkout", func(ctx context.Context, key string) (int, error) {
		return semel.Once(ctx, "charge", func(context.Context) (int, error) {
			return 0, map[string]error{"declined": semel.Declined("card"), "failed": io.EOF}[key]
		})
	}))
	call := func(r *http.Request) error {
		key := r.Header.Get("Idempotency-Key")
		_, err := f.Call(r.Context(), semel.Caller{Key: key, Principal: "ann"}, key)
		return err
	}
	g, e4, e5 := gin.New(), echo.New(), echo5.New()
	g.POST("/", semelgin.Record, func(c *gin.Context) { c.Error(call(c.Request)) })
	e4.POST("/", func(c echo.Context) error { return call(c.Request()) }, semelecho.Record)
	e5.POST("/", func(c *echo5.Context) error { return call(c.Request()) }, semelecho5.Record)
	for _, app := range []http.Handler{g, e4, e5} {
		s := serve(t, app)
		s.expect("400", "Idempotency-Key")
		s.expect("422", "Idempotency-Key: declined")
		s.expect("503", "Idempotency-Key: failed")
		page := s.expect("422", "Idempotency-Key: declined", "Content-Type: application/x-www-form-urlencoded", "Accept: text/html")
		test.Equal(t, strings.HasSuffix(page, "<p>declined: card"), true)
	}
}

func TestRecordStoresTheRefusalOfARoute(t *testing.T) {
	refusal, g := semel.Declined("card"), gin.New()
	once := test.Must(semelgin.New(semeltest.New(t).Client, nil, ownLogin, byToken))
	g.POST("/", semelgin.Record, once(func(c *gin.Context) { c.Error(refusal) }))
	for _, app := range []http.Handler{
		g,
		echoApp(semeltest.New(t).Client, []string{"record"}, failing(refusal)),
		echo5App(semeltest.New(t).Client, []string{"record"}, failing(refusal)),
	} {
		s := serve(t, app)
		test.Equal(t, s.expect("422"), s.expect("422 replay"))
	}
}

func TestRecordLeavesNoErrorOfRunAnEmptySuccess(t *testing.T) {
	client, g := semeltest.New(t).Client, gin.New()
	g.POST("/", semelgin.Record, func(c *gin.Context) {
		_, err := semel.Run(c, client, semel.Params{Operation: "refund", Key: "k", Request: 1}, func(context.Context, *semel.Claim) (int, error) {
			return 0, context.DeadlineExceeded
		})
		c.Error(err)
	})
	s := serve(t, g)
	s.expect("409")
	s.expect("409")
}
