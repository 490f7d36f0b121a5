// Package attempt is the only owner of a key. Its [Driver] connects the state machine of package protocol to a timer and the
// store, for durable functions and for attempts without steps alike. Its [Queue] keeps the reports that the store has missed.
//
// conformance/durable.md has the rules.
package attempt

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/semel-db/semel/clients/go/internal/attempt/protocol"
	"github.com/semel-db/semel/clients/go/internal/transport"
)

const (
	minRenewalTimeout = time.Second
	// minTimeToRenew is the least of a lease in which another renewal could succeed.
	minTimeToRenew = 50 * time.Millisecond
)

// A Name identifies a record.
type Name struct {
	Tenant    string `json:"tenant,omitempty"`
	Principal string `json:"principal,omitempty"`
	Operation string `json:"operation"`
	Key       string `json:"key"`
}

// A Grant is a claim that the store has granted, or may have. Its JSON is a renewal.
type Grant struct {
	Record Name   `json:"record"`
	Fence  uint64 `json:"fence,string"`

	// Requested is the current name, also where a former one has answered.
	Requested     Name          `json:"-"`
	DownstreamKey string        `json:"-"`
	Lease         time.Duration `json:"-"`
	// Ctx has the caller's values, for the telemetry of renewals and reports.
	Ctx context.Context `json:"-"`
}

// An Owner has what the driver does not know: the requests to the store, and the code that runs. A step may be
// [protocol.Call]. Each method is called under the driver's lock, and must not wait.
type Owner interface {
	// Act carries out a [protocol.Send], [protocol.Run] or [protocol.Give].
	Act(protocol.Action)
	// Report builds a write for the queue.
	Report(write protocol.Action) *Report
	// Grant returns a step's latest grant.
	Grant(step string) *Grant
	// Lapsed tells a running function that its lease could not be renewed. The cause may be nil.
	Lapsed(step string, cause error)
}

// A Store is what the attempts of a client share.
type Store struct {
	Transport *transport.Transport
	Reports   *Queue
	// Timeout bounds a call with its retries.
	Timeout time.Duration
	// WallShift is a duration by which a test moves the wall clock.
	WallShift atomic.Int64
}

// A Driver runs one attempt. Any goroutine may report an event, and nothing waits for I/O under the lock.
type Driver struct {
	// The lock also guards the owner's state.
	sync.Mutex
	Protocol *protocol.Attempt

	store   *Store
	owner   Owner
	stop    context.Context
	clock   Clock
	now     protocol.Millis // of the event that is being handled
	timer   *time.Timer
	timerAt protocol.Millis
}

// NewDriver takes the clock that was read before the claim was sent. When stop ends, the call is left to another process.
func (s *Store) NewDriver(stop context.Context, owner Owner, terms protocol.Grant, clock Clock) *Driver {
	return &Driver{Protocol: protocol.New(terms), store: s, owner: owner, stop: stop, clock: clock, timerAt: protocol.Never}
}

// Start begins the call's lease.
func (d *Driver) Start() {
	d.Tell(func() { d.Protocol.Start(0, d.owner.Grant(protocol.Call).Lease.Milliseconds()) })
}

// Tell reports an event under the lock, and starts the actions that follow from it. It returns why the event is rejected,
// or its reply.
func (d *Driver) Tell(event func()) (rejection string) {
	d.Lock()
	defer d.Unlock()
	if d.stop.Err() != nil {
		d.Protocol.HandOver()
	}
	var slept protocol.Millis
	d.now, slept = d.clock.read()
	for _, action := range d.Protocol.Handle(d.now, func() {
		if slept > 0 {
			d.Protocol.Slept(slept)
		}
		event()
	}) {
		switch action.Do {
		case protocol.Queue:
			d.store.Reports.Add(d.owner.Report(action))
		case protocol.Renew:
			go d.keepLease(action.Step)
		case protocol.Reject, protocol.Reply:
			rejection = action.What
		default:
			d.owner.Act(action)
		}
	}
	if at := d.Protocol.WakeAt; at != d.timerAt {
		if d.timerAt = at; d.timer != nil {
			d.timer.Stop()
		}
		if at < protocol.Never {
			d.timer = time.AfterFunc(time.Duration(at-d.now)*time.Millisecond, d.tick)
		}
	}
	return rejection
}

func (d *Driver) tick() {
	d.Tell(func() {
		d.timerAt = protocol.Never
		d.Protocol.Tick()
	})
}

// IsLive reports whether the attempt is open, and enough of a lease is left to start or commit an effect.
func (d *Driver) IsLive(step string) (isLive bool) {
	d.Tell(func() { isLive = !d.Protocol.IsClosed && d.Protocol.IsLive(step, d.now) })
	return isLive
}

// TakesItem reports whether a step with items may go on to its next one.
func (d *Driver) TakesItem(step string) (takesItem bool) {
	d.Tell(func() { takesItem = d.Protocol.TakesItem(step, d.now) })
	return takesItem
}

// HasRoom reports whether the call can have so many further steps.
func (d *Driver) HasRoom(steps int) bool {
	d.Lock()
	defer d.Unlock()
	return d.Protocol.HasRoom(steps)
}

// Confirm is [Driver.IsLive] for a receipt's transaction, which first tries to renew a lease that is spent.
func (d *Driver) Confirm(step string) bool {
	if !d.IsLive(step) {
		d.keepLease(step)
	}
	return d.IsLive(step)
}

// Renewing is for a write that restarts a lease besides, as begin does. Call it before sending that, and the function
// that it returns once the store has agreed.
func (d *Driver) Renewing(step string) (renewed func(lease protocol.Millis)) {
	var sentAt protocol.Millis
	d.Tell(func() { sentAt = d.now })
	return func(lease protocol.Millis) { d.Tell(func() { d.Protocol.Renewed(step, protocol.OK, sentAt, lease) }) }
}

// Renew sends the protocol's write "renew".
func (d *Driver) Renew(grant *Grant) (lease protocol.Millis, err error) { return d.renew(grant, 0) }

// renew leaves time to try another node, if one does not answer. It gives up when the time that is left has run out.
func (d *Driver) renew(grant *Grant, left time.Duration) (lease protocol.Millis, err error) {
	timeout := min(max(grant.Lease/4, minRenewalTimeout), d.store.Timeout)
	if left >= minTimeToRenew {
		timeout = min(timeout, left)
	}
	var answer transport.OwnerAnswer
	err = d.store.Transport.Call(grant.Ctx, timeout, "renew", grant, &answer)
	return answer.LeaseMS, err
}

// keepLease renews a lease in time, or tells the running function before the store ends that lease.
func (d *Driver) keepLease(step string) {
	var grant *Grant
	var sentAt protocol.Millis
	var left time.Duration
	timeLeft := func() time.Duration { return time.Duration(d.Protocol.TimeLeft(step, d.now)) * time.Millisecond }
	d.Tell(func() { grant, sentAt, left = d.owner.Grant(step), d.now, timeLeft() })
	askedAt := time.Now()
	lease, err := d.renew(grant, left)
	answer := protocol.OK
	if slices.Contains([]string{"stale_fence", "wrong_state", "lease_lapsed", "not_found"}, transport.CodeOf(err)) {
		answer = protocol.Refused
	} else if err != nil {
		answer = protocol.Lost
		time.Sleep(min(grant.Lease/20, time.Second) - time.Since(askedAt)) // An error that comes at once is not repeated at once.
	}
	d.Tell(func() {
		if d.owner.Grant(step) != grant { // The step has been claimed anew.
			return
		}
		if d.Protocol.Renewed(step, answer, sentAt, lease); timeLeft() == 0 || err != nil && timeLeft() < 2*minTimeToRenew {
			d.owner.Lapsed(step, err)
		}
	})
}
