package transport

// One HTTP request and its response.

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"sync/atomic"
	"time"
)

const maxAnswerBytes = 32 << 20

var errNoAnswer = errors.New("timed out waiting for an answer")

// A target is what calls must have in common to share a request.
type target struct {
	endpoint, token string
	cluster         string
	forward         bool
}

func (t target) header(contentType string) http.Header {
	header := http.Header{"Content-Type": {contentType}}
	if !t.forward {
		header["Semel-No-Forward"] = []string{"1"}
	}
	if t.cluster != "" {
		header["Semel-Expect-Cluster"] = []string{t.cluster}
	}
	if t.token != "" {
		header["Authorization"] = []string{t.token}
	}
	return header
}

// An outgoing is one attempt of a call.
type outgoing struct {
	target
	verb                    string
	traceparent, tracestate string
	request                 any
	body                    []byte
	deadline                time.Time
}

// A Claim is a request whose time limits the transport must know.
type Claim interface {
	IsLongPoll() bool
	SetTTL(time.Duration)
}

// isLongPoll reports whether the call is a claim for a key that was just seen in progress.
func (o *outgoing) isLongPoll() bool {
	claim, ok := o.request.(Claim)
	return ok && claim.IsLongPoll()
}

// updateTTL tells the server how much time a delayed claim has left.
func (o *outgoing) updateTTL() (err error) {
	if claim, ok := o.request.(Claim); ok {
		claim.SetTTL(max(time.Millisecond, time.Until(o.deadline)))
		o.body, err = encodeCall(o.verb, claim)
	}
	return err
}

func (o *outgoing) sendAlone(ctx context.Context, roundTripper http.RoundTripper) reply {
	ctx, cancel := context.WithDeadlineCause(ctx, o.deadline, errNoAnswer)
	defer cancel()
	header := o.header("application/json")
	if o.traceparent != "" {
		header.Set("Traceparent", o.traceparent)
	}
	if o.tracestate != "" {
		header.Set("Tracestate", o.tracestate)
	}
	return exchange(ctx, roundTripper, o.endpoint+"/v1/"+o.verb, header, o.body)
}

// A reply is a response or a network error. Several calls may read the same header and body.
type reply struct {
	status int
	header http.Header
	body   []byte

	err error
	// unsent means that the call had no effect.
	unsent bool
	// held means that the call ended while the client held it, which says nothing about the node.
	held bool
}

// isRefusal reports whether the reply is an error from a node, and not from something in front of it.
func (r reply) isRefusal() bool {
	var p Problem
	return json.Unmarshal(r.body, &p) == nil && p.Code != "" && p.Effect != ""
}

func exchange(ctx context.Context, roundTripper http.RoundTripper, url string, header http.Header, body []byte) reply {
	var connecting atomic.Bool
	request, err := http.NewRequestWithContext(watchConnecting(ctx, &connecting), http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return reply{err: err, unsent: true}
	}
	request.Header = header
	response, err := roundTripper.RoundTrip(request)
	if err != nil {
		return reply{err: err, unsent: neverSent(err) || connecting.Load()}
	}
	defer response.Body.Close()
	if body, err = io.ReadAll(http.MaxBytesReader(nil, response.Body, maxAnswerBytes)); err != nil {
		return reply{err: err}
	}
	return reply{status: response.StatusCode, header: response.Header, body: body}
}

func isTemporaryStatus(status int) bool {
	return status >= 500 || status == http.StatusRequestTimeout || status == http.StatusTooManyRequests
}

// watchConnecting sets connecting while a request waits for its first connection. The error of a timeout does not say.
func watchConnecting(ctx context.Context, connecting *atomic.Bool) context.Context {
	var connected atomic.Bool
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn: func(string) { connecting.Store(!connected.Load()) },
		GotConn: func(httptrace.GotConnInfo) {
			connected.Store(true)
			connecting.Store(false)
		},
	})
}

func neverSent(err error) bool {
	var network *net.OpError
	var certificate *tls.CertificateVerificationError
	return errors.As(err, &network) && network.Op == "dial" || errors.As(err, &certificate)
}
