package semelhttp

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semeltest"
)

func always(text string) func(*http.Request) string {
	return func(*http.Request) string { return text }
}

func TestCancelReachesEveryNameOfARoute(t *testing.T) {
	type key = semel.KeyParams
	user, long := Options{Principal: always("7")}, strings.Repeat("Ab", 100)
	for name, c := range map[string]struct {
		options Options
		more    []Option
		path    string
		key     key
	}{
		"no principal":          {more: []Option{byToken}},
		"shared":                {options: Options{Shared: true, ReleaseStatuses: []int{401}}},
		"user":                  {options: user, key: key{Principal: "7"}},
		"readable user":         {options: user, more: []Option{WithHashPrincipal(false)}, key: key{Principal: "7"}},
		"long user":             {options: Options{Principal: always("é" + long)}, key: key{Principal: "é" + long}},
		"binary user":           {options: Options{Principal: always("\xff\x00")}, key: key{Principal: "\xff\x00"}},
		"placeholder":           {options: Options{Principal: always("anonymous")}, key: key{Principal: "anonymous"}},
		"guest":                 {options: Options{Principal: always("")}, key: key{Guest: true}},
		"upgrade done":          {options: user, more: []Option{WithUpgrade("done")}, key: key{Principal: "7"}},
		"tenant":                {more: []Option{byToken, WithTenant(always("acme"))}, key: key{Tenant: "acme"}},
		"folded path":           {more: []Option{byToken}, path: "/api/Orders/007/caf%C3%A9/?x=1"},
		"long path":             {more: []Option{byToken}, path: "/api/" + long},
		"operation":             {options: Options{Operation: "pay"}, more: []Option{byToken}, key: key{Operation: "pay"}},
		"pattern as operation":  {options: Options{Operation: "POST /Orders/{id}"}, more: []Option{byToken}, key: key{Operation: "POST /Orders/{id}"}},
		"long operation":        {more: []Option{byToken, WithOperation(always("é" + long))}, key: key{Operation: "é" + long}},
		"long route operation":  {more: []Option{byToken, WithOperation(always("POST /" + long))}, key: key{Operation: "POST /" + long}},
		"only the former name":  {options: Options{Operation: "pay"}, more: []Option{byToken, WithFormerly("old")}, key: key{Operation: "old"}},
		"key from a query":      {more: []Option{byToken, WithKeyFrom(FromQuery("key"))}, path: "/api/orders?key=KEY"},
		"with duplicate window": {options: user, more: []Option{WithDuplicateWindow(time.Minute)}, key: key{Principal: "7"}},
	} {
		t.Run(name, func(t *testing.T) {
			client, s := semeltest.New(t).Client, &service{}
			c.options.Logger = test.Quiet
			protect := test.Must(New(client, c.options, c.more...))
			s.Server = httptest.NewServer(http.StripPrefix("/api", protect(http.HandlerFunc(unique))))
			defer s.Close()
			if c.path == "" {
				c.path = "/api/orders"
			}
			if c.key.Operation == "" {
				c.key.Operation = "POST " + c.path
			}
			post := func() response { return s.post(request{path: strings.Replace(c.path, "KEY", s.key, 1), body: s.key}) }

			s.key, c.key.Key = "ran", "ran"
			first := post()
			status, err := client.Cancel(t.Context(), c.key, "")
			test.HasCode(t, err, semel.CodeTooLate)
			test.Equal(t, status.Outcome != nil && string(status.Outcome.Body) == first.body, true)

			s.key, c.key.Key = "late", "late"
			test.Must(client.Cancel(t.Context(), c.key, ""))
			late := post()
			test.Equal(t, late.summary, "410 key_expired")
			test.Equal(t, strings.Contains(late.body, "was cancelled"), true)
		})
	}
}
