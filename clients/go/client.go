package semel

import (
	"cmp"
	"context"
	"log/slog"
	"strings"
	"time"

	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/contract"
)

const (
	// maxWaitPerCall bounds a long poll, so that a silent node is noticed during a long wait.
	maxWaitPerCall = 10 * time.Second
	// waitPollInterval paces a waiting claim when the server's policy allows only short waits.
	waitPollInterval = time.Second
)

// A Client talks to a Semel cluster. It is safe for concurrent use; create one and share it.
type Client struct {
	transport              *transport
	tenant                 string
	timeout, recordTimeout time.Duration
	logger                 *slog.Logger
	recovery               *Recovery
	renames                *rename
	createdAt              time.Time
	stepOf                 *stepOf         // set on the client of one step
	durable                *durableAttempt // set if that is a step of a durable function
	worker                 *worker
	settings               *settings
	reports                *reportQueue
}

// NewClient checks the configuration and returns a client, which connects when it is first used.
func NewClient(config Config) (*Client, error) { return New(config) }

// New is like [NewClient], and takes further options.
func New(config Config, options ...Option) (*Client, error) {
	settings, err := newSettings(options)
	if err != nil {
		return nil, err
	}
	config = config.withDefaults(settings.getenv)
	if err := checkDurations(config.Timeout, config.RecordTimeout); err != nil {
		return nil, err
	}
	transport, err := newTransport(config, settings)
	if err != nil {
		return nil, err
	}
	client := &Client{
		transport:     transport,
		tenant:        config.Tenant,
		timeout:       config.Timeout,
		recordTimeout: config.RecordTimeout,
		logger:        config.Logger,
		settings:      settings,
		reports:       newReportQueue(transport, settings),
		worker:        newWorker(),
	}
	return client.WithRecovery(Recovery{Service: settings.getenv("SEMEL_SERVICE")})
}

// WithCreatedAt returns a client for one request or message, whose key its sender created at that time. In the quarantine
// after a restore, this proves that a key is new. Use a time that the producer wrote into the message once. The time
// of arrival or of a retry proves nothing, and neither does a broker's timestamp, which a republished copy gets anew.
// A time before 1970 or after 9999, such as the zero time, is ignored.
func (c *Client) WithCreatedAt(createdAt time.Time) *Client {
	derived := *c
	derived.createdAt = contract.WireTime(createdAt)
	return &derived
}

// Close stops the worker. It waits for running handlers and for outcomes that the store has not taken yet, for up to 30 s
// ([WithDrainTimeout]), and logs those that are left. Call it before the process exits. It does not interrupt calls.
func (c *Client) Close() {
	c.worker.cancel()
	c.reports.drain()
	c.transport.pool.CloseIdleConnections()
}

// Do is like [Run], but stores and replays a raw [Outcome].
func (c *Client) Do(
	ctx context.Context, params Params, handler func(context.Context, *Claim) (Outcome, error),
) (result Result[Outcome], err error) {
	ctx, options := call.Take(ctx)
	ctx = withOperation(ctx, cmp.Or(options.EventOperation, params.Operation))
	startedAt, ending := time.Now(), "failed" // if the handler panics
	defer func() { c.transport.telemetry.emit(ctx, EventRun, "run", ending, startedAt) }()
	if options.Steps {
		options.Partial = new(bool)
	}
	result, err = c.do(ctx, params, options, handler)
	ending = runResult(result.Replayed || options.Replayed != nil && *options.Replayed, err)
	if options.Steps && *options.Partial {
		ending = "partial"
	}
	return result, err
}

func (c *Client) do(
	ctx context.Context, params Params, options call.Options, handler func(context.Context, *Claim) (Outcome, error),
) (result Result[Outcome], err error) {
	request, err := c.claimRequest(params, options)
	if err != nil {
		return result, err
	}
	if work := call.WorkFrom(ctx); work != nil {
		work.NoteCall(params.Operation, params.Key, nil)
		if step, ok := work.Keyless.Load(RecordID{Operation: params.Operation, Key: params.Key}); ok && !options.Steps {
			return c.doKeyless(ctx, request, step.(*call.KeylessStep), handler)
		}
	}
	if c.durable != nil && ctx.Err() == nil && c.durable.mayRead(request) {
		unclaimed := newClaim(ctx, c, request, &claimAnswer{})
		outcome, err := runUnclaimed(ctx, unclaimed, handler)
		if err != nil {
			return result, err
		}
		if c.durable.reads.add(request, outcome) {
			result.Value, err = asStored(unclaimed, outcome)
			return result, err
		}
		handler = func(context.Context, *Claim) (Outcome, error) { return outcome, nil }
	}
	claimedAt, wasStaged := time.Now(), request.Staged
	send := c.claim
	if c.durable != nil {
		send = c.durable.claimStep
	}
	answer, err := send(ctx, &request, params.Wait)
	// This comes second, because a server before 0.3.0 refuses former identities.
	if err == nil && Code(answer.Answer) == CodeConflict && request.addFormerRequest() {
		if again, againErr := c.claim(ctx, &request, params.Wait); ErrorCode(againErr) != CodeMisconfigured {
			answer, err = again, againErr
		}
	}
	if err != nil {
		if failure := details(err); failure.MayHaveApplied && failure.Code != CodeClusterChanged {
			c.withdraw(ctx, request, wasStaged)
		}
		return result, err
	}
	if answer.Answer != "new" {
		return answer.result(request)
	}
	claim := newClaim(ctx, c, request, answer)
	claim.fenced = options.Fenced
	if answer.WantsReceiptFence {
		claim.receiptFence = options.ReceiptFence
	}
	c.reports.track(claim)
	defer c.reports.untrack(claim)
	defer claim.end(nil)
	if request.Steps && (claim.nested || !answer.Steps) {
		if claim.abandon(); claim.nested {
			return result, misconfigured("a route with steps must not be handled by semel proxy or other middleware as well")
		}
		return result, misconfigured("the server does not support steps; " + stepsUpgradeAdvice)
	}
	if claim.nested && options.HTTP != nil {
		options.HTTP.Nested = true
		result.Value, err = handler(claim.labelling(ctx), claim)
		return result, err
	}
	if err := claim.begin(ctx, request, claimedAt); err != nil {
		return result, claim.giveUp(err, claim.abandon)
	}
	defer func() {
		if claim.cancelled.Load() {
			result, err = Result[Outcome]{}, claim.cancelledError()
		}
	}()
	invoke := func(ctx context.Context) (err error) {
		result.Value, err = handler(ctx, claim)
		if IsDeclined(err) && (c.stepOf != nil || request.Steps && claim.mayDecline(ctx)) {
			result.Value, err = refusalOutcome(details(err).data), nil
		}
		return err
	}
	var steps *stepAttempt
	if request.Steps {
		steps = newStepAttempt(claim, answer.EarlierSteps, options.HTTP)
		invoke = steps.around(invoke)
	}
	if err := claim.invoke(ctx, invoke); err != nil {
		return Result[Outcome]{}, err
	}
	switch {
	case steps != nil:
		*options.Partial, err = steps.complete(claim, result.Value)
	case c.durable != nil:
		result.Value, err = c.durable.completeStep(claim, result.Value, options.Replayed != nil && *options.Replayed)
	default:
		err = claim.complete(result.Value, options.Durable || options.HTTP != nil && options.HTTP.Durable)
	}
	if options.HTTP != nil {
		options.HTTP.Queued = isTemporary(details(err).Err)
	}
	return result, err
}

// claimRequest returns the claim of a new attempt.
func (c *Client) claimRequest(p Params, options call.Options) (claimRequest, error) {
	if p.Operation == "" || p.Key == "" {
		return claimRequest{}, invalid("Operation and Key are required")
	}
	if err := checkDurations(p.Lease, p.ReplayWindow, p.EvidenceWindow); err != nil {
		return claimRequest{}, err
	}
	recovery := *c.recovery
	if options.Receipt {
		if recovery.OnFailure != "" || recovery.ResendFor != 0 {
			return claimRequest{}, misconfigured("receipts recover by themselves; use a client without OnFailure and ResendFor")
		}
		recovery.OnFailure, p.OnLapse = OnFailureReceipt, ""
	}
	if recovery.OnFailure != "" && p.OnLapse != "" {
		return claimRequest{}, misconfigured("Recovery.OnFailure replaces Params.OnLapse; remove OnLapse")
	}
	if options.Steps && (recovery.OnFailure != "" || p.OnLapse != "") {
		return claimRequest{}, misconfigured("OnFailure and OnLapse do not apply with steps, because each step has its own; remove them")
	}
	p.Tenant = cmp.Or(p.Tenant, c.tenant)
	fingerprints, kept, err := p.identify(recovery.KeepRequest && options.HTTP == nil)
	request := claimRequest{
		Record:       p.ID(),
		Fingerprints: fingerprints,
		known:        fingerprints,
		AttemptID:    newUUID(),
		Staged:       !options.Steps && c.stepOf == nil,
		Steps:        options.Steps,
		StepOf:       c.stepOf,
		LeaseMS:      inUnits(p.Lease, time.Millisecond),
		OnLapse:      p.OnLapse,
		Labels:       p.Labels,
		FirstSentAt:  p.FirstSentAt.UTC().Truncate(time.Millisecond),
		CreatedAt:    c.createdAt,
		ReplayS:      inUnits(p.ReplayWindow, time.Second),
		EvidenceS:    inUnits(p.EvidenceWindow, time.Second),
		OnFailure:    recovery.OnFailure,
		ResendForS:   inUnits(recovery.ResendFor.Truncate(time.Second), time.Second), // A longer window is unsafe.
		Service:      recovery.Service,
		KeptRequest:  kept,
		Formerly:     c.formerIdentities(p),
	}
	if h := options.HTTP; h != nil {
		request.Formerly, request.Within, request.KeptRequest = h.Formerly, h.Within, h.KeptRequest
		request.NeverRetake, request.Staged = true, false
		if h.Compared != nil {
			request.Fingerprints = h.Compared
		}
	}
	return request, err
}

func (c *Client) call(ctx context.Context, verb string, request, answer any) error {
	return c.transport.call(ctx, c.timeout, verb, request, answer)
}

// claim claims a key, and long-polls for up to wait while another attempt holds it.
func (c *Client) claim(ctx context.Context, request *claimRequest, wait time.Duration) (*claimAnswer, error) {
	waitUntil := time.Now().Add(wait)
	// The first call does not wait, so that a store that is down is reported within the usual timeout.
	for poll := time.Duration(0); ; poll = max(0, min(time.Until(waitUntil), maxWaitPerCall)) {
		var answer claimAnswer
		askedAt := time.Now()
		deadline := askedAt.Add(poll + c.timeout)
		err := c.transport.outage.claim(ctx, deadline, func() *Error {
			if err := c.reports.admit(ctx, request.Record, min(attemptTimeout, time.Until(deadline))); err != nil {
				return err
			}
			left := max(0, poll-time.Since(askedAt))
			timeout := min(left+attemptTimeout, time.Until(deadline))
			request.WaitMS, request.TTLMS = inUnits(left, time.Millisecond), inUnits(timeout, time.Millisecond)
			err := c.postClaim(ctx, timeout, request, &answer)
			if err != nil && err.Code == CodeMisconfigured && strings.Contains(err.Message, "created_at") {
				request.CreatedAt = time.Time{} // A server before 0.3.0 has no use for it.
				return c.postClaim(ctx, timeout, request, &answer)
			}
			return err
		})
		if err != nil || Code(answer.Answer) != CodeInProgress || !time.Now().Before(waitUntil) {
			return &answer, err
		}
		sleep(ctx, min(poll, waitPollInterval)-time.Since(askedAt))
	}
}

// postClaim makes one attempt. An unstaged claim whose grant nobody hears of becomes indeterminate, so it is not
// canceled on its way, and its repeats are staged unless it is a step. The store stages a request with steps by itself.
func (c *Client) postClaim(ctx context.Context, timeout time.Duration, request *claimRequest, answer *claimAnswer) *Error {
	if request.Staged || request.Steps {
		return c.transport.post(ctx, timeout, "claim", request, answer)
	}
	ctx, cancel := call.KeepDeadline(ctx)
	defer cancel()
	err := c.transport.post(ctx, timeout, "claim", request, answer)
	request.Staged = request.StepOf == nil && (err != nil || answer.Answer != "new")
	return err
}
