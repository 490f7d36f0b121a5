// Package protocol is one attempt at a key, with or without steps, as a state machine without I/O, clocks or goroutines.
//
// A driver reports each event through [Attempt.Handle], carries out the actions that it gets, and sends [Attempt.Tick] at
// [Attempt.WakeAt]. The traces in conformance/traces specify it, and conformance/durable.md explains them.
package protocol

// Millis is a time or a duration in milliseconds.
type Millis = int64

// Never is later than any time.
const Never Millis = 1 << 60

// Call stands for the call itself where a step's id is expected.
const Call = "call"

// Kind is the kind of a step. A link stands for a call inside the call.
type Kind string

const (
	Retry       Kind = "retry"
	Once        Kind = "once"
	Resend      Kind = "resend"
	Transaction Kind = "transaction"
	Link        Kind = "link"
	Each        Kind = "each"
)

// Ending says how a step's function or the call's has ended, and what either is given.
type Ending string

const (
	Result      Ending = "result"
	Refusal     Ending = "refusal"
	NoEffect    Ending = "no_effect"
	Error       Ending = "error" // The step may have taken effect, as it may after Later.
	Later       Ending = "later"
	absent      Ending = "absent" // a check's verdict
	NeedsPerson Ending = "needs_person"
	Paused      Ending = "paused" // A step with items has stopped between two of them.

	Code        Ending = "code" // The function has an error that this code will always have.
	Interrupted Ending = "interrupted"
	Unstarted   Ending = "unstarted" // The handler of an attempt without steps was never called.

	Nothing Ending = "nothing" // what an optional step gives
	Freed   Ending = "freed"   // The caller gets the function's own error.
	Pending Ending = "pending" // The store has promised to finish or hold the call.
	Unknown Ending = "unknown" // The call is pending without that promise.
)

// Finding is what came of a step's check.
type Finding string

const (
	Found        Finding = "found"
	NotFound     Finding = "not_found"
	FoundRefusal Finding = "refused"
	AskLater     Finding = "later"
	AskPerson    Finding = "needs_person"
	Undecided    Finding = "undecided"
)

// Answer is what came of a write, after the transport's retries.
type Answer string

const (
	OK            Answer = "ok"
	KeyFreed      Answer = "freed"
	StoredResult  Answer = "result"
	StoredRefusal Answer = "refusal"
	InProgress    Answer = "in_progress"
	Held          Answer = "held"
	Refused       Answer = "refused" // for good
	Invalid       Answer = "invalid" // refused, as this code will always be
	Lost          Answer = "lost"
)

// Cause is why an attempt can start no further step.
type Cause string

const (
	CauseError     Cause = "error"
	CauseStore     Cause = "store"
	CauseLease     Cause = "lease"
	CauseMisuse    Cause = "misuse"
	CauseSkipped   Cause = "skipped"
	CauseCancelled Cause = "cancelled"
	CauseStalled   Cause = "stalled"
	CauseOrder     Cause = "order"
	CauseHandOver  Cause = "hand_over"
	CauseLater     Cause = "later"
)

// Do is the kind of an [Action].
type Do string

const (
	Send   Do = "send"
	Queue  Do = "queue"
	Renew  Do = "renew"
	Run    Do = "run"
	Give   Do = "give"
	Reject Do = "reject"
	Reply  Do = "answer"
	Settle Do = "settle"
)

// An Action is something for the driver to do.
type Action struct {
	Do   Do
	Step string
	// What is the verb of a write, the [Ending] that is given, a reply, or why a step is rejected. The driver answers the
	// write "replay" itself, with the result from the grant.
	What string
	// After and Reads are the steps whose results a write carries.
	After string
	Reads []string
	// Reached are the steps that a write reports as reached without a claim.
	Reached []string
	// Ending says how the call's attempt ends, or is "checked" or "needs_person" in a step's report.
	Ending string
}

// A Grant is what an attempt needs to know of the answer to its claim.
type Grant struct {
	// Order lists the recorded steps, and Links those of earlier attempts that stand for inner calls.
	Order, Links []string
	// Earlier lists the steps that earlier attempts have begun. If it MayLackSteps, a restore may have lost some.
	Earlier      []string
	MayLackSteps bool
	// Results lists the steps whose results it has brought, and OpenReads the earlier reads that need no claim.
	Results, OpenReads []string
	// TakesReads lets reads run without a claim. Results and OpenReads count only with TakesReached.
	TakesReads, TakesReached bool
	// HasResult means that the attempt does not own the key: only optional steps are left, or a proxy reports for it.
	HasResult bool
	// IsPlain means that it has no steps. If it IsStaged, it sends begin before its first effect.
	IsPlain, IsStaged bool
	// Settles says that the steps share an event loop. Goroutines don't, but the traces cover it.
	Settles bool
	// Patience bounds the wait of a step's claim.
	Patience Millis
}

// A Place says from where the function has reached a step: beside its own goroutine, or inside another step.
type Place struct{ IsBeside, IsEnclosed bool }
