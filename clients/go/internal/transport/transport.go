// Package transport carries calls of the HTTP API to a cluster, with retries, failover and shared requests. It knows nothing
// of keys or attempts.
package transport

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"time"
)

const (
	// DefaultTimeout bounds a call with its retries, and AttemptTimeout one request.
	DefaultTimeout, AttemptTimeout = 15 * time.Second, 5 * time.Second

	connectTimeout     = 3 * time.Second
	idleTimeout        = time.Minute
	maxIdleConnections = 256
)

// Config has the client's settings for the transport, with their defaults filled in.
type Config struct {
	Endpoint, Token, ClusterID                       string
	CAFile, CertFile, KeyFile                        string
	TLSConfig                                        *tls.Config
	InsecurePlaintext, ShareRequests, FollowRestores bool
	Timeout                                          time.Duration
	WrapTransport                                    func(http.RoundTripper) http.RoundTripper
	Logger                                           *slog.Logger

	// Trace returns a call's W3C trace context, which must be well-formed.
	Trace func(context.Context) (traceparent, tracestate string)
	// Observe is told of each attempt of a call. The result is "ok" or an error code.
	Observe func(ctx context.Context, verb, result string, since time.Time)
}

// A Transport is safe for concurrent use.
type Transport struct {
	pool     *http.Transport
	sharing  *sharing
	nodes    *nodes
	outage   *outage
	token    *tokenSource
	cluster  clusterPin
	config   Config
	answered chan struct{}
}

// New checks the configuration. It connects when it is first used.
func New(config Config) (*Transport, error) {
	tlsConfig, err := loadTLS(config)
	if err != nil {
		return nil, err
	}
	// HTTP/1.1, so that waiting claims cannot use up the streams that their owner needs to complete.
	t := &Transport{pool: &http.Transport{
		DialContext:         (&net.Dialer{Timeout: connectTimeout}).DialContext,
		TLSClientConfig:     tlsConfig,
		TLSHandshakeTimeout: AttemptTimeout,
		MaxIdleConnsPerHost: maxIdleConnections,
		IdleConnTimeout:     idleTimeout,
		DisableCompression:  true,
	}}
	var roundTripper http.RoundTripper = t.pool
	if config.WrapTransport != nil {
		roundTripper = config.WrapTransport(t.pool)
	}
	t.sharing = newSharing(roundTripper, config.ShareRequests)
	if config.TLSConfig == nil && config.CAFile != "" {
		t.pool.DialTLSContext = (&reloadingDialer{config: tlsConfig, caFile: config.CAFile}).dial
	}
	t.config, t.answered = config, make(chan struct{}, 1)
	t.cluster = clusterPin{
		followRestores: config.FollowRestores, logger: config.Logger,
		pinned: clusterIdentity{id: config.ClusterID},
	}
	if t.token, err = newTokenSource(config.Token); err != nil {
		return nil, err
	}
	scheme := "http"
	if tlsConfig != nil {
		scheme = "https"
	}
	if t.nodes, err = newNodes(config.Endpoint, scheme, config.InsecurePlaintext || config.Token == ""); err != nil {
		return nil, err
	}
	t.outage = newOutage(config.Timeout, len(t.nodes.endpoints))
	return t, nil
}

// Close closes the idle connections.
func (t *Transport) Close() { t.pool.CloseIdleConnections() }

// Cluster names the cluster whose answers are accepted. It is "" until one has answered.
func (t *Transport) Cluster() string { return t.cluster.expectation() }

// An OwnerAnswer answers a call that carries a fence. A 200 without a state is not from a node.
type OwnerAnswer struct {
	State   string `json:"state"`
	LeaseMS int64  `json:"lease_ms"`
}

func (a *OwnerAnswer) hasState() bool { return a.State != "" }

// Call makes a call with retries. The answer may be nil.
func (t *Transport) Call(ctx context.Context, timeout time.Duration, verb string, request, answer any) error {
	deadline := time.Now().Add(timeout)
	return Retry(ctx, deadline, func() *Error {
		return t.Post(ctx, min(AttemptTimeout, time.Until(deadline)), verb, request, answer)
	})
}

// claimStart opens every claim with the feature level whose rules this SDK relies on, so that an older node refuses
// it. The member comes first: a node names only one unknown member.
const claimStart = `{"needs_level":8,`

func encodeCall(verb string, request any) ([]byte, error) {
	body, err := json.Marshal(request)
	if err != nil || verb != "claim" || bytes.HasPrefix(body, []byte(`{"needs_level":`)) {
		return body, err
	}
	return slices.Concat([]byte(claimStart), body[1:]), nil
}

// Post makes one attempt. It moves on from nodes that are older than this SDK.
func (t *Transport) Post(ctx context.Context, timeout time.Duration, verb string, request, answer any) *Error {
	startedAt, result := time.Now(), "ok"
	err := t.send(ctx, timeout, verb, request, answer)
	for left := t.outage.nodeCount - 1; left > 0 && err != nil && err.isOlderNode; left-- {
		err = t.send(ctx, timeout-time.Since(startedAt), verb, request, answer)
	}
	if t.outage.observe(startedAt, err); err == nil {
		t.Wake()
	} else {
		result = err.Code
	}
	t.config.Observe(ctx, verb, result, startedAt)
	return err
}

// LongPoll makes one attempt of a call that waits. Its failure says nothing about the store, and its time is no latency.
func (t *Transport) LongPoll(ctx context.Context, timeout time.Duration, verb string, request, answer any) *Error {
	return t.send(ctx, timeout, verb, request, answer)
}

// KnowsSeveralNodes reports whether there is another node to call if one fails.
func (t *Transport) KnowsSeveralNodes() bool { return t.nodes.areSeveral() }

// Answered gets a signal after a successful call, and after Wake.
func (t *Transport) Answered() <-chan struct{} { return t.answered }

// Wake ends the report queue's backoff.
func (t *Transport) Wake() {
	select {
	case t.answered <- struct{}{}:
	default:
	}
}

func (t *Transport) send(ctx context.Context, timeout time.Duration, verb string, request, answer any) *Error {
	body, err := encodeCall(verb, request)
	if err != nil {
		return &Error{Code: codeInvalidArgument, Message: "cannot encode the call", Err: err}
	}
	endpoint, forward := t.nodes.pick()
	token := t.token.get(tokenReloadInterval)
	traceparent, tracestate := t.config.Trace(ctx)
	result := t.sharing.send(ctx, &outgoing{
		target: target{endpoint: endpoint, token: token, cluster: t.cluster.expectation(), forward: forward},
		verb:   verb, traceparent: traceparent, tracestate: tracestate, request: request, body: body, deadline: time.Now().Add(timeout),
	})
	if result.err != nil {
		failure := Unavailable(fmt.Errorf("%s: %w", endpoint, result.err))
		failure.MayHaveApplied = !result.unsent
		// A caller's deadline counts against the node: otherwise short deadlines would never leave a silent one.
		if !result.held && ctx.Err() != context.Canceled {
			t.nodes.leave(endpoint, true)
			failure.sign = storeDown
		}
		return failure
	}
	failure := t.interpret(endpoint, result, answer)
	if result.status == http.StatusUnauthorized && t.token.get(0) != token {
		failure.Retryable = true
	}
	return failure
}

func (t *Transport) interpret(endpoint string, result reply, answer any) *Error {
	status, body := result.status, result.body
	if err := t.cluster.check(identityOf(result.header), status == http.StatusOK); err != nil {
		// A retired node without a quorum is a failed endpoint like any other.
		isDown := status == http.StatusServiceUnavailable && result.header.Get("Semel-Cluster-Mismatch") == ""
		err.Retryable = err.Retryable || isDown
		t.nodes.leave(endpoint, false)
		return err
	}
	if answer == nil {
		answer = &OwnerAnswer{}
	}
	if status == http.StatusOK && json.Unmarshal(body, answer) == nil {
		if owner, ok := answer.(interface{ hasState() bool }); !ok || owner.hasState() {
			return nil
		}
	}
	var p Problem
	if json.Unmarshal(body, &p) != nil || p.Code == "" || p.Effect == "" {
		if status == http.StatusRequestEntityTooLarge {
			advice := fmt.Sprintf("a proxy at %s answered HTTP 413; raise its limit on request bodies", endpoint)
			return &Error{Code: "request_too_large", Message: advice}
		}
		// A load balancer's 404 says nothing about the record, and its 502 nothing about the call.
		t.nodes.leave(endpoint, true)
		err := Unavailable(fmt.Errorf("%s answered HTTP %d, but not as Semel's client port does", endpoint, status))
		if err.Retryable = isTemporaryStatus(status); err.Retryable {
			err.sign = storeDown
		}
		return err
	}
	err := p.Err()
	switch {
	case p.Leader != nil:
		t.nodes.follow(endpoint, p.Leader.Endpoint)
		err.redirected = true
	case err.isOlderNode:
		t.nodes.leave(endpoint, false)
	case err.Code == codeUnavailable:
		t.nodes.leave(endpoint, false)
		err.sign = storeDown
	default:
		err.sign = storeUp
	}
	return err
}
