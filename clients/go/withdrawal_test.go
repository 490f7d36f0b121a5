package semel_test

import (
	"context"
	"net"
	"net/http"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/test"
)

func TestUnansweredClaimThatNeverConnectedIsNotQueued(t *testing.T) {
	var events eventLog
	neverConnect := func(pool http.RoundTripper) http.RoundTripper {
		pool.(*http.Transport).DialContext = func(context.Context, string, string) (net.Conn, error) {
			<-t.Context().Done()
			return nil, net.ErrClosed
		}
		return pool
	}
	client := test.Client(t, semel.Config{WrapTransport: neverConnect, Timeout: time.Second}, events.of(semel.EventReport))
	_, err := client.Do(call.With(t.Context(), call.Options{HTTP: &call.HTTP{}}), test.Params(), nil)
	test.Equal(t, err.(*semel.Error).MayHaveApplied, false)
	test.Equal(t, len(events.lines), 0)
}
