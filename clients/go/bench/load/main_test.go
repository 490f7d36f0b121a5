package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
)

func TestABrokenRouteGetsNoResult(t *testing.T) {
	for want, respond := range map[string]func(w http.ResponseWriter, order int64){
		"answered 503":  func(w http.ResponseWriter, _ int64) { w.WriteHeader(http.StatusServiceUnavailable) },
		"not a replay":  func(w http.ResponseWriter, order int64) { fmt.Fprint(w, order) },
		"had 6 effects": func(w http.ResponseWriter, _ int64) { fmt.Fprint(w, "always the same") },
	} {
		t.Run(want, func(t *testing.T) {
			var effects atomic.Int64
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/effects" {
					fmt.Fprint(w, effects.Load())
				} else {
					respond(w, effects.Add(effectsPerCheckout))
				}
			}))
			defer server.Close()
			if _, err := measure(server.Listener.Addr().String(), "claim", 1, 0); !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("the error is %v", err)
			}
		})
	}
}
