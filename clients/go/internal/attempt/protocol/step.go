package protocol

type state int

const (
	queued state = iota // It waits for its claim.
	claiming
	blocked // The store has told it to wait.
	late    // Its grant came so late that it needs a renewal first.
	running
	waiting  // It has asked to run later, and is reported when no other step can go on.
	ended    // It waits for its report.
	ready    // Its result waits for its turn.
	declined // Its refusal waits for the other steps.
	failed   // Its error waits for the other steps.
)

type step struct {
	id                             string
	kind                           Kind
	isOptional, isEnclosed, isRead bool

	state  state
	ending Ending
	// isAbandoned means that the function has stopped waiting for it.
	isAbandoned bool
	// isOvertaken means that another step has been reached since its claim was sent, so that it may not have to wait.
	isOvertaken bool
	// isChecked means that its check has ended it, so that nothing was sent.
	isChecked bool

	lease
	retryAt, giveUpAt Millis
}

func newStep(id string, kind Kind, isOptional, isEnclosed bool) *step {
	return &step{
		id: id, kind: kind, isOptional: isOptional, isEnclosed: isEnclosed, isRead: kind == Retry && !isOptional,
		lease: lease{lastStartAt: -Never, renewAt: Never}, retryAt: Never, giveUpAt: Never,
	}
}

// awaitReport is for a step that has ended. One that has run without a claim needs that first.
func (s *step) awaitReport() {
	if s.state = queued; s.length > 0 {
		s.state = ended
	}
}

func (s *step) report() Action {
	write := Action{Do: Send, Step: s.id, What: "release"}
	switch s.ending {
	case Result, Refusal, absent:
		if s.ending != absent {
			write.What = "complete"
		}
		if s.isChecked {
			write.Ending = "checked"
		}
	case NeedsPerson:
		write.What, write.Ending = "suspend", string(NeedsPerson)
	default:
		if isHarmless := s.ending == NoEffect || s.kind == Retry || s.kind == Each || s.isChecked; !isHarmless {
			write.What = "suspend"
		}
	}
	return write
}
