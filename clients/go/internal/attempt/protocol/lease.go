package protocol

// A lease is counted as its owner must count it. No effect starts in its last twentieth.
type lease struct{ length, lastStartAt, renewAt Millis }

// extend counts from before the request was sent, so that the lease ends earlier here than in the store.
func (l *lease) extend(sentAt, length Millis) {
	l.length, l.lastStartAt = length, max(l.lastStartAt, sentAt+length-length/20)
	l.renewAt = sentAt + max(length/3, minPause)
}

func (l *lease) shorten(now, slept Millis) {
	if l.lastStartAt -= slept; l.renewAt < Never {
		l.renewAt = min(l.renewAt, max(l.renewAt-slept, now+minPause))
	}
}

// IsLive reports whether enough of a lease is left to start or commit an effect. It is no event.
func (a *Attempt) IsLive(id string, now Millis) bool {
	s := a.find(id)
	return s != nil && now < s.lastStartAt || id == Call && a.grant.HasResult
}

// TimeLeft returns for how long a lease stays live without a renewal. It is no event.
func (a *Attempt) TimeLeft(id string, now Millis) Millis {
	if s := a.find(id); s != nil {
		return max(0, s.lastStartAt-now)
	}
	return 0
}

// Slept reports that the wall clock has gained this much, so the machine may have been suspended while the store counted on.
func (a *Attempt) Slept(duration Millis) {
	a.sleptAt, a.slept = a.now, a.slept+duration
	a.call.shorten(a.now, duration)
	for _, s := range a.steps {
		s.shorten(a.now, duration)
	}
}

// extend knows that a request from before a sleep is older than the monotonic clock says.
func (a *Attempt) extend(s *step, sentAt, length Millis) {
	if sentAt >= a.sleptAt {
		s.extend(sentAt, length)
		return
	}
	s.extend(sentAt-a.slept, length)
	s.renewAt = max(s.renewAt, a.now+minPause)
}

// Renewed reports the end of a [Renew].
func (a *Attempt) Renewed(id string, answer Answer, sentAt, lease Millis) {
	switch s := a.find(id); {
	case s == nil || s.state != running && s.state != waiting && s.state != ended:
	case answer == OK:
		a.extend(s, sentAt, lease)
	case answer == Lost:
		s.renewAt = a.now + minPause
	default:
		s.lastStartAt = -Never
	}
}
