package semel

import (
	"context"
	"log/slog"
	"time"

	"github.com/semel-db/semel/clients/go/internal/attempt"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/transport"
)

const (
	// maxWaitPerCall bounds a long poll, so that a silent node is noticed during a long wait.
	maxWaitPerCall = 10 * time.Second
	// waitPollInterval paces a waiting claim when the server's policy allows only short waits.
	waitPollInterval = time.Second
)

// A Client talks to a Semel cluster. It is safe for concurrent use; create one and share it.
type Client struct {
	store         *attempt.Store
	telemetry     telemetry
	tenant        string
	recordTimeout time.Duration
	logger        *slog.Logger
	recovery      *Recovery
	renames       *rename
	createdAt     time.Time
	worker        *worker
	settings      *settings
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
	telemetry := telemetry{settings, config.Logger}
	transport, err := config.newTransport(settings, telemetry)
	if err != nil {
		return nil, storeError(err)
	}
	reports := attempt.NewQueue(transport, attempt.QueueConfig{
		MaxCount: settings.reportsMax, MaxBytes: settings.reportBytesMax, Logger: config.Logger, Observe: telemetry.of(EventReport),
	})
	client := &Client{
		store:         &attempt.Store{Transport: transport, Reports: reports, Timeout: config.Timeout},
		telemetry:     telemetry,
		tenant:        config.Tenant,
		recordTimeout: config.RecordTimeout,
		logger:        config.Logger,
		settings:      settings,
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
// ([WithDrainTimeout]), and logs those that are left. Call it before the process exits. It may be called more than once.
//
// It interrupts no step. The worker's durable calls are left to another process after their current step, and so are
// those of callers after two thirds of that time.
func (c *Client) Close() {
	defer c.worker.shutDown(c.settings.drainTimeout)()
	c.store.Reports.Drain(c.settings.drainTimeout)
	c.store.Transport.Close()
}

func (c *Client) call(ctx context.Context, verb string, request, answer any) error {
	return storeError(c.store.Transport.Call(ctx, c.store.Timeout, verb, request, answer))
}

// claim claims a key, and long-polls for up to wait while another attempt holds it.
func (c *Client) claim(ctx context.Context, request *claimRequest, wait time.Duration) (*claimAnswer, error) {
	waitUntil := time.Now().Add(wait)
	// The first call does not wait, so that a store that is down is reported within the usual timeout.
	for poll := time.Duration(0); ; poll = max(0, min(time.Until(waitUntil), maxWaitPerCall)) {
		var answer claimAnswer
		askedAt := time.Now()
		deadline := askedAt.Add(poll + c.store.Timeout)
		err := c.store.Transport.Claim(ctx, deadline, func() *transport.Error {
			if err := c.store.Reports.Admit(ctx, attempt.Name(request.Record), min(transport.AttemptTimeout, time.Until(deadline))); err != nil {
				return err
			}
			left := max(0, poll-time.Since(askedAt))
			timeout := min(left+transport.AttemptTimeout, time.Until(deadline))
			request.WaitMS, request.TTLMS = inUnits(left, time.Millisecond), inUnits(timeout, time.Millisecond)
			return c.postClaim(ctx, timeout, request, &answer)
		})
		if err != nil || Code(answer.Answer) != CodeInProgress || !time.Now().Before(waitUntil) {
			return &answer, storeError(err)
		}
		transport.Sleep(ctx, min(poll, waitPollInterval)-time.Since(askedAt))
	}
}

// admit comes before a claim in a batch. It sends the key's queued reports, with retries, and enforces the queue's limits.
func (c *Client) admit(ctx context.Context, id RecordID) error {
	return storeError(transport.Retry(ctx, time.Now().Add(c.store.Timeout), func() *transport.Error {
		return c.store.Reports.Admit(ctx, attempt.Name(id), min(transport.AttemptTimeout, c.store.Timeout))
	}))
}

// postClaim makes one attempt. An unstaged claim whose grant nobody hears of becomes indeterminate, so it is not
// canceled on its way, and its repeats are staged unless it is a step. The store stages a durable call by itself.
func (c *Client) postClaim(ctx context.Context, timeout time.Duration, request *claimRequest, answer *claimAnswer) *transport.Error {
	if request.Staged || request.Steps {
		return c.store.Transport.Post(ctx, timeout, "claim", request, answer)
	}
	ctx, cancel := call.KeepDeadline(ctx)
	defer cancel()
	err := c.store.Transport.Post(ctx, timeout, "claim", request, answer)
	request.Staged = request.StepOf == nil && (err != nil || answer.Answer != "new")
	return err
}
