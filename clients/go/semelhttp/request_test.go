package semelhttp

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
)

func TestOuterMiddlewareSeesTheRoute(t *testing.T) {
	client, mux := test.Client(t, semel.Config{}), http.NewServeMux()
	mux.HandleFunc("POST /orders/{id}", unique)
	for name, protect := range map[string]func(http.Handler) http.Handler{
		"Middleware": Middleware(client, Options{}, byToken), "New": test.Must(New(client, Options{}, byToken)),
	} {
		for _, c := range []struct {
			next http.Handler
			key  string
		}{{mux, ""}, {mux, "first"}, {mux, "first"}, {http.HandlerFunc(mux.ServeHTTP), "wrapped"}} {
			r := httptest.NewRequest("POST", "/orders/"+name, nil)
			if c.key != "" {
				r.Header.Set("Idempotency-Key", c.key)
			}
			protect(c.next).ServeHTTP(httptest.NewRecorder(), r)
			test.Equal(t, name+c.key+r.Pattern, name+c.key+"POST /orders/{id}")
		}
	}
}

func TestStepOfARequestWithoutAKey(t *testing.T) {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /orders/{id}", func(w http.ResponseWriter, r *http.Request) {
		r.ParseForm()
		io.WriteString(w, Step(r.Context(), "order").Key)
	})
	keys := map[string]bool{}
	for range 2 {
		w, r := httptest.NewRecorder(), httptest.NewRequest("POST", "/orders/7?item=tea", nil)
		ctx := r.Context()
		Middleware(test.Client(t, semel.Config{}), Options{}, byToken)(mux).ServeHTTP(w, r)
		keys[w.Body.String()] = true
		test.Equal(t, []any{r.PathValue("id"), r.Form.Get("item"), r.Context()}, []any{"7", "tea", ctx})
	}
	test.Equal(t, len(keys), 2)
}
