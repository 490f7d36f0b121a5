package semel

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"time"
)

const (
	connectTimeout     = 3 * time.Second
	attemptTimeout     = 5 * time.Second
	idleTimeout        = time.Minute
	maxIdleConnections = 256
)

// A transport carries calls of the HTTP API to the cluster.
type transport struct {
	pool      *http.Transport
	sharing   *sharing
	nodes     *nodes
	outage    *outage
	token     *tokenSource
	cluster   clusterPin
	telemetry telemetry
	// answered gets a signal after a successful call.
	answered chan struct{}
}

func newTransport(config Config, settings *settings) (*transport, error) {
	tlsConfig, err := loadTLS(config)
	if err != nil {
		return nil, err
	}
	// HTTP/1.1, so that waiting claims cannot use up the streams that their owner needs to complete.
	t := &transport{pool: &http.Transport{
		DialContext:         (&net.Dialer{Timeout: connectTimeout}).DialContext,
		TLSClientConfig:     tlsConfig,
		TLSHandshakeTimeout: attemptTimeout,
		MaxIdleConnsPerHost: maxIdleConnections,
		IdleConnTimeout:     idleTimeout,
		DisableCompression:  true,
	}}
	var roundTripper http.RoundTripper = t.pool
	if config.WrapTransport != nil {
		roundTripper = config.WrapTransport(t.pool)
	}
	// A wrapper may add each caller's credentials.
	t.sharing = newSharing(roundTripper, settings.shareRequests.or(config.WrapTransport == nil))
	if config.TLSConfig == nil && config.CAFile != "" {
		t.pool.DialTLSContext = (&reloadingDialer{config: tlsConfig, caFile: config.CAFile}).dial
	}
	t.telemetry, t.answered = telemetry{settings, config.Logger}, make(chan struct{}, 1)
	t.cluster = clusterPin{
		followRestores: settings.followRestores.or(false), logger: config.Logger,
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

// call makes a call with retries. The answer may be nil.
func (t *transport) call(ctx context.Context, timeout time.Duration, verb string, request, answer any) error {
	deadline := time.Now().Add(timeout)
	return retry(ctx, deadline, func() *Error {
		return t.post(ctx, min(attemptTimeout, time.Until(deadline)), verb, request, answer)
	})
}

// claimStart opens every claim with the feature level whose rules this SDK relies on, so that an older node refuses
// it. The member comes first: a node names only one unknown member.
const claimStart = `{"needs_level":8,`

func encodeCall(verb string, request any) ([]byte, error) {
	body, err := json.Marshal(request)
	if err != nil || verb != "claim" {
		return body, err
	}
	return slices.Concat([]byte(claimStart), body[1:]), nil
}

// A batchResult is the answer to one item of a batch.
type batchResult struct {
	claim *claimAnswer
	err   error
}

// A batchCall is one item of a batch.
type batchCall struct {
	verb    string
	request any
}

func (c batchCall) MarshalJSON() ([]byte, error) {
	body, err := encodeCall(c.verb, c.request)
	return fmt.Appendf(nil, `{"%s":%s}`, c.verb, body), err
}

// batch makes the calls together, and retries those that failed temporarily.
func (t *transport) batch(ctx context.Context, timeout time.Duration, requests []batchCall) []batchResult {
	if len(requests) == 0 {
		return nil
	}
	results := make([]batchResult, len(requests))
	pending := make([]int, len(requests))
	for i := range pending {
		pending[i] = i
	}
	deadline := time.Now().Add(timeout)
	err := retry(ctx, deadline, func() (temporary *Error) {
		items := make([]batchCall, len(pending))
		for i, index := range pending {
			items[i] = requests[index]
		}
		var answer batchAnswer
		limit := min(attemptTimeout, time.Until(deadline))
		if err := t.post(ctx, limit, "batch", map[string]any{"items": items}, &answer); err != nil {
			return err
		}
		if len(answer.Items) != len(pending) {
			return unavailable(errors.New("the answer to a batch has the wrong length"))
		}
		var again []int
		for i, item := range answer.Items {
			if item.Refused == nil {
				results[pending[i]].claim = &item.Claim
			} else if err := item.Refused.toError(); !err.retryable {
				results[pending[i]].err = err
			} else if again = append(again, pending[i]); temporary == nil || err.MayHaveApplied {
				temporary = err
			}
		}
		if pending = again; temporary != nil && temporary.Code == CodeUnavailable {
			endpoint, _ := t.nodes.pick()
			t.nodes.leave(endpoint, true)
		}
		return temporary
	})
	for _, index := range pending {
		results[index].err = err
	}
	return results
}

// post makes one attempt. It moves on from nodes that are older than this SDK.
func (t *transport) post(ctx context.Context, timeout time.Duration, verb string, request, answer any) *Error {
	startedAt, result := time.Now(), "ok"
	err := t.send(ctx, timeout, verb, request, answer)
	for left := t.outage.nodeCount - 1; left > 0 && err != nil && err.isOlderNode; left-- {
		err = t.send(ctx, timeout-time.Since(startedAt), verb, request, answer)
	}
	if t.outage.observe(startedAt, err); err == nil {
		t.wake()
	} else {
		result = string(err.Code)
	}
	t.telemetry.emit(ctx, EventCall, verb, result, startedAt)
	return err
}

// wake ends the report queue's backoff.
func (t *transport) wake() {
	select {
	case t.answered <- struct{}{}:
	default:
	}
}

func (t *transport) send(ctx context.Context, timeout time.Duration, verb string, request, answer any) *Error {
	body, err := encodeCall(verb, request)
	if err != nil {
		return &Error{Code: CodeInvalidArgument, Message: "cannot encode the call", Err: err}
	}
	endpoint, forward := t.nodes.pick()
	token := t.token.get(tokenReloadInterval)
	result := t.sharing.send(ctx, &outgoing{
		target: target{endpoint: endpoint, token: token, cluster: t.cluster.expectation(), forward: forward},
		verb:   verb, trace: t.telemetry.trace(ctx), request: request, body: body, deadline: time.Now().Add(timeout),
	})
	if result.err != nil {
		failure := unavailable(fmt.Errorf("%s: %w", endpoint, result.err))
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
		failure.retryable = true
	}
	return failure
}

func (t *transport) interpret(endpoint string, result reply, answer any) *Error {
	status, body := result.status, result.body
	if err := t.cluster.check(identityOf(result.header), status == http.StatusOK); err != nil {
		// A retired node without a quorum is a failed endpoint like any other.
		isDown := status == http.StatusServiceUnavailable && result.header.Get("Semel-Cluster-Mismatch") == ""
		err.retryable = err.retryable || isDown
		t.nodes.leave(endpoint, false)
		return err
	}
	if answer == nil {
		answer = &ownerAnswer{}
	}
	if status == http.StatusOK && json.Unmarshal(body, answer) == nil {
		if owner, ok := answer.(*ownerAnswer); !ok || owner.State != "" {
			return nil
		}
	}
	var p problem
	if json.Unmarshal(body, &p) != nil || p.Code == "" || p.Effect == "" {
		if status == http.StatusRequestEntityTooLarge {
			advice := fmt.Sprintf("a proxy at %s answered HTTP 413; raise its limit on request bodies", endpoint)
			return &Error{Code: "request_too_large", Message: advice}
		}
		// A load balancer's 404 says nothing about the record, and its 502 nothing about the call.
		t.nodes.leave(endpoint, true)
		err := unavailable(fmt.Errorf("%s answered HTTP %d, but not as Semel's client port does", endpoint, status))
		if err.retryable = isTemporaryStatus(status); err.retryable {
			err.sign = storeDown
		}
		return err
	}
	err := p.toError()
	switch {
	case p.Leader != nil:
		t.nodes.follow(endpoint, p.Leader.Endpoint)
		err.redirected = true
	case err.isOlderNode:
		t.nodes.leave(endpoint, false)
	case err.Code == CodeUnavailable:
		t.nodes.leave(endpoint, false)
		err.sign = storeDown
	default:
		err.sign = storeUp
	}
	return err
}
