package protocol

// An attempt without steps, as Run, the middleware, consumers and receipts make it.

// maxReceiptTries bounds a receipt's transactions under one grant, and how often one call settles its key from the table.
const maxReceiptTries = 5

// reported has what the owner is given once the store has taken a report.
var reported = map[string]Ending{"complete": Result, "release": Freed, "suspend": Pending}

// MayTryAgain reports whether a receipt gets another try after so many.
func MayTryAgain(tries int) bool { return tries < maxReceiptTries }

// Enter reports that the owner wants to start an effect. With mustBegin, it asks the store even if the claim is begun.
func (a *Attempt) Enter(mustBegin bool) {
	switch {
	case a.IsClosed:
		a.act(Action{Do: Reject, Step: Call, What: "closed"})
	case (a.grant.IsStaged || mustBegin) && !a.grant.HasResult:
		a.mayBeBegun = true // A begin without an answer may have been applied.
		a.send(Action{Step: Call, What: "begin"})
	default:
		a.runOrRenew()
	}
}

// Acted reports that the owner may act without [Attempt.Enter].
func (a *Attempt) Acted() { a.mayBeBegun, a.hasActed = true, true }

// Report ends the attempt. [Result], [NoEffect] and [Unknown] are the owner's own word, which is always sent for the store to
// judge. [Error] and [Unstarted] are the SDK's, which never follows another.
func (a *Attempt) Report(ending Ending) {
	if a.IsClosed && (ending == Error || ending == Unstarted) {
		return
	}
	verb := "suspend"
	if ending == Result {
		verb = "complete"
	} else if ending == NoEffect || ending == Error && !a.mayBeBegun || ending == Unstarted && !a.hasActed {
		verb = "release"
	}
	if a.IsClosed = true; a.grant.HasResult {
		a.finish(reported[verb])
	} else {
		a.send(Action{Step: Call, What: verb})
	}
}

func (a *Attempt) runOrRenew() {
	if a.IsLive(Call, a.now) {
		a.Acted()
		a.run(a.call)
	} else {
		a.send(Action{Step: Call, What: "renew"})
	}
}

func (a *Attempt) plainAnswered(write Action, answer Answer) {
	switch given, isReport := reported[write.What]; {
	case isReport:
		if answer == Lost {
			a.queue(write)
		}
		if answer == Lost || answer == Refused {
			given = Unknown
		}
		a.finish(given)
	case answer != OK:
		if answer == Refused {
			a.call.lastStartAt = -Never
		}
		a.act(Action{Do: Reject, Step: Call, What: string(CauseStore)})
	case write.What == "begin" || a.IsLive(Call, a.now):
		a.grant.IsStaged = false
		a.runOrRenew()
	default:
		a.act(Action{Do: Reject, Step: Call, What: string(CauseLease)})
	}
}
