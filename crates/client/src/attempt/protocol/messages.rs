//! What a driver tells the protocol, and what it is told to do. `Id` names a step within its call.

/// A time on the driver's monotonic clock, or a duration, in milliseconds.
pub type Ms = u64;

/// What an attempt starts from.
#[derive(Clone, Debug)]
pub struct Setup<Id> {
    /// The grant's `order`.
    pub order: Vec<Id>,
    /// The links of earlier attempts.
    pub links: Vec<Id>,
    /// The steps that earlier attempts have begun.
    pub earlier: Vec<Id>,
    /// A restore may have lost some of those.
    pub may_lack_steps: bool,
    /// The steps whose results the grant has brought.
    pub results: Vec<Id>,
    /// The reads of earlier attempts that need no claim.
    pub open_reads: Vec<Id>,
    /// Reads may run without a claim.
    pub takes_reads: bool,
    /// The store takes the report of reached steps, and results with a suspend. Only then do `results` and `open_reads` count.
    pub takes_reached: bool,
    /// The attempt does not own the key: only optional steps are left, or a proxy reports for it.
    pub has_result: bool,
    /// The steps share an event loop, so the driver can carry out [`Action::Settle`].
    pub settles: bool,
    /// How long a step's claim may wait.
    pub patience_ms: Ms,
    /// The attempt has no steps.
    pub is_plain: bool,
    /// It has none, and sends `begin` before its first effect.
    pub is_staged: bool,
}

impl<Id> Default for Setup<Id> {
    fn default() -> Self {
        let (order, links, earlier, may_lack_steps, results, open_reads, takes_reads, takes_reached) =
            Default::default();
        let (has_result, settles, patience_ms, is_plain, is_staged) = Default::default();
        Self {
            order,
            links,
            earlier,
            may_lack_steps,
            results,
            open_reads,
            takes_reads,
            takes_reached,
            has_result,
            settles,
            patience_ms,
            is_plain,
            is_staged,
        }
    }
}

/// Whose record an event or an action is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject<Id> {
    Call,
    Step(Id),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Retry,
    Once,
    Resend,
    Transaction,
    /// A call inside the call.
    Link,
    /// A step with items.
    Each,
}

/// Where a step is called from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// The function's own task or thread.
    Inline,
    /// Another task or thread.
    Beside,
    /// Another step's function.
    Enclosed,
}

/// How a step's function has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Result,
    Refusal,
    NoEffect,
    /// It may have taken effect.
    Error,
    /// Its outcome arrives later. It may have taken effect too.
    Later,
    NeedsPerson,
    /// A step with items has stopped between two of them.
    Paused,
}

/// What a step's check has answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    Found,
    NotFound,
    Refused,
    Later,
    NeedsPerson,
    Undecided,
}

/// How the durable function has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Return {
    /// With a value or a refusal.
    Result,
    Error,
    /// With an error that this code will always have.
    Code,
    Interrupted,
}

/// How an attempt without steps ends. The first three are its owner's own word, and the others are the SDK's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Word {
    Result,
    NoEffect,
    Unknown,
    /// The owner has left without a report.
    Error,
    /// The same, where only a handler that was let in can have acted.
    Unstarted,
}

/// What came of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// A claim or a renewal has got a lease of this length.
    Leased(Ms),
    /// A report is recorded.
    Recorded,
    /// The call's suspend has freed its key.
    Freed,
    /// The step has a result already.
    Result,
    /// The step has a refusal already.
    Refusal,
    /// The store says to wait for so long.
    InProgress(Ms),
    Held,
    /// The store has refused it for good.
    Refused,
    /// The same, as it always will for this code.
    Invalid,
    /// No answer came.
    Lost,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event<Id> {
    /// The call's claim is granted.
    Start { sent_at: Ms, lease_ms: Ms },
    /// The function has reached a step.
    Begin { id: Id, kind: Kind, is_optional: bool, place: Place },
    /// The function asks whether the call takes a step that a deploy has added.
    Added { id: Id, is_in_map: bool },
    /// `can_wait`: the result is small enough to travel with the next write, and proves nothing about a restore.
    Ended { id: Id, ending: Ending, can_wait: bool },
    /// A step's check has run in place of its function. The grant says whether a "no" counts by now, and whether the
    /// step may be sent again.
    Checked { id: Id, finding: Finding, is_settled: bool, may_send: bool },
    /// A refusal has made a read pointless. If it waits, it is recorded as declined, so that no replay resumes it.
    Abandoned(Id),
    /// Follows [`Action::Send`].
    Answered(Subject<Id>, Answer),
    /// Follows [`Action::Renew`].
    Renewed { subject: Subject<Id>, answer: Answer, sent_at: Ms },
    /// The function has stopped waiting for a step. If that was running, it has been interrupted.
    Cancelled(Id),
    /// An error must end the attempt even if the function catches it.
    Failed,
    /// The function has ended.
    Returned(Return),
    /// Follows [`Action::Settle`].
    Settled,
    /// The process is shutting down.
    HandOver,
    /// The wall clock has gained this much, so the machine may have been suspended while the store counted on.
    Slept(Ms),
    /// Without steps: the owner wants to start an effect. With `must_begin`, it asks the store even if the claim is begun.
    Enter { must_begin: bool },
    /// Without steps: the owner may act without `Enter`, as after a checkpoint.
    Acted,
    /// Without steps: the attempt ends.
    Report(Word),
    /// The time to wake has come.
    Tick,
}

/// The `ending` of a call's suspend, or that a step's needs a person.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallEnding {
    Keep,
    HandOver,
    Hold,
    Wait,
    NeedsPerson,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Claim,
    /// Sends nothing. The driver answers with the result that the grant has brought.
    Replay,
    Begin,
    Renew,
    Complete,
    Release,
    /// A check's verdict: the step has this outcome.
    CompleteChecked,
    /// A check's verdict: the step has had no effect.
    ReleaseChecked,
    Suspend(Option<CallEnding>),
}

/// A request to the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write<Id> {
    pub subject: Subject<Id>,
    pub verb: Verb,
    /// The step whose completion it carries.
    pub after: Option<Id>,
    /// The steps that have run without a claim, whose results it carries. In a suspend, the last one may wait instead.
    pub reads: Vec<Id>,
    /// The steps that it reports as reached without a claim.
    pub reached: Vec<Id>,
}

impl<Id> Write<Id> {
    /// A write that carries no other step's result.
    pub fn alone(subject: Subject<Id>, verb: Verb) -> Self {
        Self { subject, verb, after: None, reads: Vec::new(), reached: Vec::new() }
    }
}

/// What the function gets for a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Given {
    Result,
    Refusal,
    /// The step is optional, or nobody waits for it.
    Nothing,
    Error,
}

/// Why a step, or the effect of an attempt without steps, can't begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// Its function has ended.
    Closed,
    /// It is inside another step.
    Inside,
    /// Another step has its id.
    Repeated,
    /// [`Event::Added`] comes beside a step.
    Beside,
    /// It is asked twice, or after its step.
    Asked,
    /// Another step must begin next.
    Unexpected,
    /// A restore may have lost the steps that the answer depends on.
    Restored,
    /// The write before the effect has failed.
    Store,
    /// The lease is spent even after a renewal.
    Lease,
}

/// What the caller is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finish {
    /// The function's value or refusal is recorded.
    Result,
    /// The store keeps the call.
    Pending,
    /// Nothing has acted, and the key is free.
    Freed,
    /// The store has not confirmed the attempt's end.
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action<Id> {
    /// Send a write, and report its answer.
    Send(Write<Id>),
    /// Keep sending a write in the background, and report nothing.
    Queue(Write<Id>),
    /// Renew a lease beside the writes.
    Renew(Subject<Id>),
    /// Run the durable function or a step's, or start the effect.
    Run(Subject<Id>),
    /// Let the function go on from a step.
    Give(Id, Given),
    /// Fail a step that has just been reached, or an [`Event::Enter`].
    Reject(Subject<Id>, Rejection),
    /// Answer an [`Event::Added`].
    Answer(Id, bool),
    /// Give the function's tasks their turns.
    Settle,
    /// Answer the caller.
    Finish(Finish),
}

/// Why an attempt can start no further step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Error,
    Store,
    Lease,
    Misuse,
    /// The function has ended without the step for which it was told yes.
    Skipped,
    Cancelled,
    /// A refusal or an error has waited too long for a step beside it.
    Stalled,
    /// A result has arrived from an earlier attempt, and this one can't tell its place.
    Order,
    HandOver,
    /// A step waits for its outcome.
    Later,
}
