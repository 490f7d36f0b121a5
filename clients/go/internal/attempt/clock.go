package attempt

import (
	"time"

	"github.com/semel-db/semel/clients/go/internal/attempt/protocol"
)

// clockTolerance is by how much the two clocks may drift apart before that counts.
const clockTolerance = 100 * time.Millisecond

// A Clock counts an attempt's time from before its claim. It also watches the wall clock, because the monotonic one may
// stand still while the machine is suspended.
type Clock struct {
	store  *Store
	origin time.Time
	gain   time.Duration // of the wall clock
}

// Clock must be called before a claim is sent.
func (s *Store) Clock() Clock {
	return Clock{store: s, origin: time.Now(), gain: time.Duration(s.WallShift.Load())}
}

// read returns the time, and for how long the machine has slept since the last reading.
func (c *Clock) read() (now, slept protocol.Millis) {
	reading := time.Now()
	elapsed, byWall := reading.Sub(c.origin), reading.Round(0).Sub(c.origin)+time.Duration(c.store.WallShift.Load())
	if change := byWall - elapsed - c.gain; change.Abs() > clockTolerance {
		// Time moves on, so that a request of the same millisecond counts as sent before the sleep.
		c.origin = c.origin.Add(-time.Millisecond)
		elapsed, c.gain, slept = elapsed+time.Millisecond, c.gain+change, max(0, change.Milliseconds())
	}
	return elapsed.Milliseconds(), slept
}
