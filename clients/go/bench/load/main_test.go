package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
)

func TestABrokenCheckoutGetsNoResult(t *testing.T) {
	for want, shop := range map[string]struct {
		status, replayedOrder int
		mails                 []int
		hasStray              bool
	}{
		"<nil>":                 {200, 1, []int{3}, false},
		"answered 503":          {503, 1, []int{3}, false},
		"not a replay":          {200, 4, []int{3}, false},
		"had the mails []":      {200, 1, nil, false},
		"had the mails [4]":     {200, 1, []int{4}, false},
		"had the mails [3 4]":   {200, 1, []int{3, 4}, false},
		"belong to no checkout": {200, 1, []int{3}, true},
	} {
		t.Run(want, func(t *testing.T) {
			keys := make(chan string, 2)
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				order := []int{1, shop.replayedOrder}[len(keys)]
				keys <- r.Header.Get("Idempotency-Key")
				w.WriteHeader(shop.status)
				fmt.Fprintf(w, `{"order":%d,"charge":2,"mail":3}`, order)
			}))
			defer server.Close()
			target := &url.URL{Host: server.Listener.Addr().String(), Path: "/"}
			_, err := measure(route{target, "", []string{"order", "charge", "mail"}, true}, 1, 0, func() (effects, error) {
				key := <-keys
				found := effects{"order " + key: {1}, "charge " + key: {2}, "mail " + key: shop.mails}
				if shop.hasStray {
					found["mail other"] = []int{4}
				}
				return found, nil
			})
			if !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("the error is %v", err)
			}
		})
	}
}
