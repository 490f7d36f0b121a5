package frameworks

import (
	"net/http"
	"strings"
	"testing"

	"github.com/gin-gonic/gin"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelgin"
	"github.com/semel-db/semel/clients/go/semelhttp"
	"github.com/semel-db/semel/clients/go/semeltest"
)

func TestCancelReachesAnAdaptersRoute(t *testing.T) {
	text := func(text string) func(*http.Request) string { return func(*http.Request) string { return text } }
	for framework, app := range apps {
		for name, c := range map[string]struct {
			option semelhttp.Option
			key    semel.KeyParams
		}{
			"user":      {semelhttp.WithHashPrincipal(true), semel.KeyParams{Operation: "POST /api/", Principal: "a"}},
			"guest":     {semelhttp.WithHashPrincipal(true), semel.KeyParams{Operation: "POST /api/", Guest: true}},
			"readable":  {semelhttp.WithHashPrincipal(false), semel.KeyParams{Operation: "POST /api/", Principal: "a"}},
			"tenant":    {semelhttp.WithTenant(text("acme")), semel.KeyParams{Operation: "POST /api/", Principal: "a", Tenant: "acme"}},
			"operation": {semelhttp.WithOperation(text("pay")), semel.KeyParams{Operation: "pay", Principal: "a"}},
		} {
			t.Run(framework+" "+name, func(t *testing.T) {
				client, login := semeltest.New(t).Client, "Authorization: a1"
				if c.key.Guest {
					login = "Authorization"
				}
				s := serve(t, http.StripPrefix("/api", app(client, []string{"recover", "record"}, created, c.option)))
				s.url += "/api/"
				s.expect("201", login)
				c.key.Key = "k"
				_, err := client.Cancel(t.Context(), c.key, "")
				test.HasCode(t, err, semel.CodeTooLate)
				c.key.Key = "late"
				test.Must(client.Cancel(t.Context(), c.key, ""))
				test.Equal(t, strings.Contains(s.expect("410", login, "Idempotency-Key: late"), "was cancelled"), true)
			})
		}
	}
}

func TestLabelFindsTheClaimInAGinContext(t *testing.T) {
	client := test.Store(t).Client
	router := gin.New()
	router.Use(semelgin.Record)
	router.POST("/", test.Must(semelgin.New(client, nil, ownLogin, byToken))(func(c *gin.Context) {
		semel.Label(c, "order", "A-1007")
		c.String(200, "paid")
	}))
	s := serve(t, router)
	s.expect("200", "Idempotency-Key")
	s.expect("200")
	test.Equal(t, test.Must(client.Get(t.Context(), semel.RecordID{Operation: "POST /", Key: "k"})).Labels["order"], "A-1007")
}
