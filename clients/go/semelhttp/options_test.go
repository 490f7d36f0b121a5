package semelhttp

import (
	"fmt"
	"math"
	"net/http"
	"testing"
	"time"

	"github.com/semel-db/semel/clients/go/internal/test"
)

func TestErrorsNameTheOption(t *testing.T) {
	for want, option := range map[string]Option{
		"WithDuplicateWindow: expected 1 to":            WithDuplicateWindow(10),
		"WithKeepAnonymous: needs Recovery.KeepRequest": WithKeepAnonymous(true),
		"WithKeyFrom: expected 1 to 8":                  WithKeyFrom(),
		"WithKeyFrom: a source needs a name":            WithKeyFrom(KeySource{}),
		`"stripe-webhook"`:                              WithPreset(""),
		"WithSubscriberHeaders: needs WithPreset":       WithSubscriberHeaders("a"),
		"WithUpgrade":                                   WithUpgrade("rolling"),
		"ReleaseStatuses: []int{400, 404}":              WithPreset("stripe-webhook"),
		"an Option is nil":                              nil,
	} {
		_, err := New(nil, Options{}, option)
		test.Mentions(t, err, want)
	}
	for want, options := range map[string]Options{
		`WithCredentialHeaders("Authorization")`: {RequireKey: true},
		"ReleaseStatuses: []int{401}":            {Shared: true},
		"with a unit":                            {ReplayWindow: 3600},
		"either Shared or Principal":             {Shared: true, Principal: (*http.Request).UserAgent},
	} {
		_, err := New(nil, options)
		test.Mentions(t, err, want)
	}
}

func TestOptionsBeyondTheirLimitsStopStartUp(t *testing.T) {
	for name, options := range map[string]Options{
		"MaxResponseBytes":   {MaxResponseBytes: math.MaxInt},
		"MaxBodyBytes":       {MaxBodyBytes: math.MaxInt64},
		"MaxWait":            {MaxWait: time.Hour, Wait: -1},
		"FingerprintHeaders": {FingerprintHeaders: []string{""}},
	} {
		_, err := New(nil, options)
		test.Mentions(t, err, name)
		func() {
			defer func() { test.Mentions(t, fmt.Errorf("%v", recover()), name) }()
			Middleware(nil, options)
		}()
	}
}
