package semel_test

// The driver for the suite in conformance/clients. It is part of the test binary, because it needs export_test.go.

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/call"
)

type command struct {
	Op, ID, Operation, Key, Evidence string
	Request, Value                   any
	LeaseMS                          int64 `json:"lease_ms"`
	WaitMS                           int64 `json:"wait_ms"`

	Service     string
	OnFailure   semel.OnFailure `json:"on_failure"`
	ResendForS  int64           `json:"resend_for_s"`
	KeepRequest bool            `json:"keep_request"`

	Formerly      []string
	ReserveFormer *bool `json:"reserve_former"`
	Staged        *bool

	// The members of status and cancel_key.
	Principal *string
	Reason    string

	// The members of import.
	Rows    int
	PauseAt []int `json:"pause_at"`

	// The members of connect.
	Env            map[string]string
	DeadlineMS     int64 `json:"deadline_ms"`
	ReportMS       int64 `json:"report_ms"`
	DrainMS        int64 `json:"drain_ms"`
	ShareRequests  *bool `json:"share_requests"`
	ReportsMax     int   `json:"reports_max"`
	ReportBytesMax int   `json:"report_bytes_max"`
	Hold           bool

	// The members of try, together and token.
	Verb, Traceparent, Path, Text string
	Body                          any
	TimeoutMS                     int64 `json:"timeout_ms"`
	Commands                      []command
}

type event map[string]any

var stdout sync.Mutex

func emit(e event) {
	stdout.Lock()
	defer stdout.Unlock()
	if err := json.NewEncoder(os.Stdout).Encode(e); err != nil {
		log.Fatal(err)
	}
}

func ms(count int64) time.Duration { return time.Duration(count) * time.Millisecond }

// A started command ends by closing done.
type started struct {
	cancel context.CancelFunc
	ending chan command
	done   chan struct{}
}

type driver struct {
	client  *semel.Client
	started map[string]started
	errors  sync.Map
}

func drive(deadlineMS string) {
	timeout, err := time.ParseDuration(deadlineMS + "ms")
	if err != nil {
		log.Fatal("CONFORMANCE_DEADLINE_MS: ", err)
	}
	d := &driver{started: map[string]started{}}
	if d.client, err = semel.NewClient(semel.Config{Timeout: timeout, RecordTimeout: timeout}); err != nil {
		log.Fatal(err)
	}
	emit(event{"event": "ready", "cancel": true, "connect": true, "knows_unsent": true, "report_bytes_max": true, "fails_fast": true,
		"imports": true, "imports_by_row": true})
	for input := json.NewDecoder(os.Stdin); ; {
		var c command
		if err := input.Decode(&c); err == io.EOF {
			return
		} else if err != nil {
			log.Fatal(err)
		}
		d.dispatch(c)
	}
}

func (d *driver) dispatch(c command) {
	switch c.Op {
	case "run", "try", "close", "import", "status", "cancel_key":
		ctx, cancel := context.WithCancel(context.Background())
		s := started{cancel, make(chan command, 1), make(chan struct{})}
		d.started[c.ID] = s
		go func(client *semel.Client) {
			defer close(s.done)
			done, err := perform(ctx, client, c, s.ending)
			d.finish(c, done, err)
		}(d.client)
	case "connect":
		d.finish(c, event{"result": "connected"}, d.connect(c))
	case "together":
		defer d.client.Transport().Busy()()
		for _, c := range c.Commands {
			held := d.client.Transport().Held()
			if d.dispatch(c); c.Op != "token" {
				untilHeld(d.client, held, d.started[c.ID].done)
			}
		}
	case "token":
		if err := os.WriteFile(c.Path, []byte(c.Text), 0o600); err != nil {
			log.Fatal(err)
		}
		d.client.Transport().ReloadToken()
	case "cancel":
		d.started[c.ID].cancel()
	case "expire":
	default:
		d.started[c.ID].ending <- c
	}
}

// untilHeld waits until a call has changed the number of held calls, or has ended.
func untilHeld(client *semel.Client, before int, done <-chan struct{}) {
	for client.Transport().Held() == before {
		select {
		case <-done:
			return
		case <-time.After(100 * time.Microsecond):
		}
	}
}

func (d *driver) connect(c command) (err error) {
	for name, value := range c.Env {
		os.Setenv(name, value)
	}
	options := []semel.Option{
		semel.WithDrainTimeout(ms(c.DrainMS)),
		semel.WithReportsMax(c.ReportsMax, c.ReportBytesMax),
		semel.WithOnEvent(func(_ context.Context, e semel.Event) {
			if e.Kind == semel.EventReport {
				emit(event{"event": "report", "id": c.ID, "result": e.Result})
			}
		}),
	}
	if c.ShareRequests != nil {
		options = append(options, semel.WithShareRequests(*c.ShareRequests))
	}
	config := semel.Config{Timeout: ms(c.DeadlineMS), RecordTimeout: ms(cmp.Or(c.ReportMS, c.DeadlineMS))}
	if d.client, err = semel.New(config, options...); err == nil && c.Hold {
		d.client.Transport().HoldForever()
	}
	return err
}

// finish prints the done event of a command.
func (d *driver) finish(c command, done event, err error) {
	if err != nil {
		done = event{"result": semel.ErrorCode(err), "code": semel.ErrorCode(err), "effect": "none", "detail": err.Error()}
		if failure := (*semel.Error)(nil); errors.As(err, &failure) && failure.MayHaveApplied {
			done["effect"] = "unknown"
		}
		switch _, reused := d.errors.LoadOrStore(err, true); {
		case errors.Is(err, context.Canceled):
			done["result"] = "cancelled"
		case c.Op == "try" && !reused:
			done["result"] = "failed"
		case c.Op != "run" && c.Op != "import" || semel.ErrorCode(err) == semel.CodeMisconfigured || semel.ErrorCode(err) == "rate_limited":
			done["result"] = "error"
		}
	}
	done["event"], done["id"] = "done", c.ID
	emit(done)
}

func askAboutKey(ctx context.Context, client *semel.Client, c command) (_ event, err error) {
	key := semel.KeyParams{Operation: c.Operation, Key: c.Key, Formerly: c.Formerly}
	if c.Principal != nil {
		key.Principal, key.Guest = *c.Principal, *c.Principal == ""
	}
	var status semel.KeyStatus
	if c.Op == "status" {
		status, err = client.Status(ctx, key)
	} else if status, err = client.Cancel(ctx, key, c.Reason); semel.ErrorCode(err) == semel.CodeTooLate {
		err = nil
	}
	done := event{"result": status.State}
	if status.Outcome != nil {
		done["value"] = json.RawMessage(status.Outcome.Body)
	}
	return done, err
}

func runImport(ctx context.Context, client *semel.Client, c command, ending <-chan command) (event, error) {
	started, done := []int{}, event{"result": "imported"}
	stats, err := semel.Import(ctx, client, firstRows(c.Rows), semel.ImportParams[int]{
		Params: func(row int) semel.Params {
			return semel.Params{Operation: c.Operation, Key: strconv.Itoa(row), Request: row, Lease: ms(c.LeaseMS)}
		},
		Apply: func(_ context.Context, _ *semel.Claim, row int) error {
			if started = append(started, row); slices.Contains(c.PauseAt, row) {
				if emit(event{"event": "handler", "id": c.ID}); (<-ending).Op != "return" {
					return errors.New("the provider timed out")
				}
			}
			return nil
		},
	})
	if semel.ErrorCode(err) == semel.CodeUnavailable {
		return done, err
	}
	if done["value"] = started; err != nil && stats.Applied+stats.Skipped+stats.Indeterminate+stats.Failed < c.Rows {
		done["result"], done["detail"] = "error", err.Error()
	}
	return done, nil
}

func perform(ctx context.Context, client *semel.Client, c command, ending <-chan command) (event, error) {
	switch c.Op {
	case "close":
		client.Close()
		return event{"result": "closed"}, nil
	case "status", "cancel_key":
		return askAboutKey(ctx, client, c)
	case "try":
		var answer json.RawMessage
		ctx = call.WithTrace(ctx, call.Trace{Parent: c.Traceparent, State: "a=b"})
		err := client.Attempt(ctx, ms(c.TimeoutMS), c.Verb, c.Body, &answer)
		return event{"result": "answered", "answer": answer}, err
	}
	if c.Staged != nil && !*c.Staged {
		ctx = call.With(ctx, call.Options{HTTP: &call.HTTP{}})
	}
	if c.OnFailure == semel.OnFailureReceipt {
		ctx, c.OnFailure = call.With(ctx, call.Options{Receipt: true}), ""
	}
	client, err := client.WithRecovery(semel.Recovery{
		OnFailure:   c.OnFailure,
		ResendFor:   time.Duration(c.ResendForS) * time.Second,
		Service:     c.Service,
		KeepRequest: c.KeepRequest,
	})
	if err == nil && len(c.Formerly) > 0 {
		noReserve := c.ReserveFormer != nil && !*c.ReserveFormer
		client, err = client.WithRename(semel.Rename{Operation: c.Operation, Formerly: c.Formerly, NoReserve: noReserve})
	}
	if err != nil {
		return event{"result": "error", "detail": err.Error()}, nil
	}
	params := semel.Params{
		Operation: c.Operation,
		Key:       c.Key,
		Request:   c.Request,
		Lease:     ms(c.LeaseMS),
		Wait:      ms(c.WaitMS),
	}
	if c.Op == "import" {
		return runImport(ctx, client, c, ending)
	}
	// The handler watches the caller's context and not its own, so that it outlives a lost lease.
	result, err := semel.Run(ctx, client, params, func(_ context.Context, claim *semel.Claim) (any, error) {
		emit(event{
			"event": "handler", "id": c.ID, "fence": strconv.FormatUint(claim.Fence, 10),
			"downstream_key": claim.DownstreamKey, "downstream_uuid": claim.DownstreamUUID(""),
			"attempt": claim.Attempt, "recovering": claim.Recovering,
		})
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case end := <-ending:
			switch end.Op {
			case "return":
				return end.Value, nil
			case "no_effect":
				return nil, semel.NoEffect(errors.New(end.Evidence))
			default:
				return nil, errors.New("the provider timed out")
			}
		}
	})
	if result.Replayed {
		return event{"result": "replayed", "value": result.Value}, err
	}
	return event{"result": "ran", "value": result.Value}, err
}
