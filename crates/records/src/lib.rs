//! The replicated state machine, which decides every answer.
//!
//! Internal to Semel: depend on the `semel` crate instead.
//!
//! A **record** ties one request to one outcome. It is absent, in progress (owned, with a lease and a fence),
//! indeterminate (nobody knows whether the effect happened), completed (its outcome is replayed), expired (the outcome
//! is gone, but the key is remembered) or cancelled. Every replica must reach the same state from the same log, so
//! nothing in this crate does I/O, reads a clock, draws randomness, or can fail.
//!
//! A record is stored as a **head**, beside its history rows. The head holds the state, the **grant** (the lease of the
//! latest attempt) and the **terms** (what is carried from one attempt to the next, such as its steps).
//!
//! The terms give the record its [**role**](data::Role): a plain key, a step, a **call** of a durable function, or an
//! **unqueued request**, whose effects are steps too but which no worker takes. Only SDKs up to 0.6.0 make one. The rules
//! for calls start at `rules/call/calls.rs`, and those for unqueued requests at `rules/replay/request_outcome.rs`.
//!
//! | Layer | Job |
//! | --- | --- |
//! | [`data`] | Typed commands, records and answers, and the table of [features](data::Feature) by level |
//! | [`codec`] | Their stored form (FORMAT.md) |
//! | [`rules`] | What each command does |
//! | [`driver`] | Applies log entries |
//!
//! A layer imports only those listed before it, and no files import each other in a cycle; `tests/tidy.rs` checks both.
//! `model` is an independent reference for tests, and `spec` runs the scenarios in `testscripts`.
//!
//! To start reading, follow a step's claim. `driver/apply.rs` has it decoded by `codec/command.rs`, `rules/key/claim.rs`
//! decides and grants it, `rules/call/steps.rs` checks and updates its request, and `rules/index/change.rs` writes both records.
//!
//! # Invariants
//!
//! Assertions, tests and the simulation cite these numbers.
//!
//! - R1 at most one owner (one live fence) per record; under `hold` at most one effect is permitted between two
//!   statements that none happened (`no_effect`, release)
//! - R2 an acknowledged command is never lost
//! - R3 a fence other than the current one changes nothing, except by R25
//! - R4 a completed outcome never changes
//! - R5 within the evidence window, expired never becomes new, unless the policy in force at the claim says `run_as_new`
//! - R6 an indeterminate record becomes claimable only by a `no_effect` verdict (or the owner's own release), or by R15
//! - R7 another fingerprint is a conflict in every state of a record that exists
//! - R8 counters equal a recount; admission holds at every position
//! - R9 nothing of one tenant can be seen, probed, changed or counted by another
//! - R10 replicas at the same position have byte-equal logical dumps
//! - R11 fences strictly increase; cluster time never decreases
//! - R12 every head with a next deadline has exactly one deadline entry, at it: in progress the lease; staged and
//!   lapsed its evidence end; compact with an outcome its replay end; otherwise completed its evidence end; trace its
//!   end. Indeterminate and lapsed `retake` heads have none
//! - R13 a window promised is never shortened
//! - R14 from feature level 4, the sweep deletes an outcome when its replay window ends
//!
//! From feature level 5, for records that declare `on_failure` or a service:
//!
//! - R15 a further attempt is a takeover: same record, request and checkpoint, and a larger fence. Under `resend` it
//!   fits into `resend_for` from the first attempt; under `retry` it waits for the handler before it, though not for
//!   that handler's calls; under `hold` there is none, except by R34
//! - R16 once an attempt or a resolver's resend may have acted, another attempt's release frees nothing
//! - R17 an attempt is recovered only by the method that it declared, and not by another service;
//!   a missing receipt frees only `receipt` attempts
//! - R18 a resolver settles only the records of the services that it names
//! - R19 `no_effect` waits `effect_ms_max` for every attempt that may be in flight, even if its handler has ended, and
//!   for a resolver that may have resent the request. So does a person's refusal of a durable function's step
//! - R20 failed attempts are spaced by a backoff, and after `attempts_max` of them the record is held
//! - R21 in quarantine, a key that the backup lacks counts as a failed attempt with the claim's method, which began
//!   at the gap's start and renewed its lease until the gap's end, unless the request was created after the gap
//!
//! From feature level 5, for claims with former identities:
//!
//! - R22 a claim starts a new record only if none of its names has or points to one
//! - R23 a reserved name answers for its record as long as that exists, and blocks nothing afterwards
//! - R24 a former fingerprint never matches a record that has a higher scheme
//!
//! From feature level 6:
//!
//! - R25 the success of an earlier attempt at a record's request completes the record, at once or when the running
//!   attempt fails, also across a restore; a fence that was never granted for it reports nothing
//! - R26 a request is sent again only if the record's settings, the sender's and the policies of both names allow it
//! - R27 a window that must not be exceeded counts the most real time that may have passed, and a wait counts the least
//! - R28 a name answers only for the user and the request that it was taken for
//! - R29 if a lost attempt may have had another downstream key, nothing that goes by this one repeats or frees the request
//!
//! From feature level 6, for a request with steps:
//!
//! - R30 only the request's running attempt starts a step
//! - R31 the request may run again at once, and only in steps. Once a step may have acted, nothing frees it; while none
//!   may have, it needs no verdict
//! - R32 a finished step keeps its result for as long as its request is open
//! - R33 while a required step is running or held, the request gets no further attempt. An attempt in which one has failed
//!   starts no new step until that one has a result. From level 7, it must also claim that result, before an outcome too
//! - R34 the request completes only when no required step is open, and an optional step that it has left behind is not freed.
//!   While the request is open, an optional step that has only been released may run, under `hold` too
//! - R35 if a restore may have lost an attempt, each unknown step counts as lost, also after the quarantine
//!
//! From feature level 6, for cancellation and search:
//!
//! - R36 a key is cancelled only if nothing may have acted under any of its names, nor been lost by a restore
//! - R37 within its evidence window, no request is granted or begins under a name of a cancelled key, nor while its
//!   cancellation is pending
//! - R38 each search term of a record has an index entry, which goes with the record or when that is forgotten
//!
//! From feature level 7:
//!
//! - R39 no call shows or ends another user's request, whichever name leads to it
//! - R40 after "cancelled" or "no effect", nothing has acted or will act under that answer. If the answer rested on a
//!   wrong statement, a reported success takes it back, for the step's request too
//! - R41 an earlier attempt's refusal, its response to fewer steps, or its result of a required `resend` step is not
//!   recorded once a later attempt may have acted. From level 8, a restore may have lost that one, if the request has steps
//! - R42 a receipt whose fence the store doesn't know makes the unknown steps of its request count as lost
//! - R43 a first step without a receipt proves its request new, only after the operator has stated that none is missing
//!
//! From feature level 7, for durable functions:
//!
//! - R44 after a required step's error, the attempt starts no new step and records no result. The key is freed only if no
//!   step may have acted and the attempt has a caller
//! - R45 no new step starts, and no result is recorded, while a step of an earlier attempt is unreached, even one that failed
//! - R46 a `retry` step may run at any time until it has a result, counts as no effect, and ends with its request. A first
//!   attempt need not claim it, but starts no later step unless its result is recorded
//! - R47 in other requests with steps, a failed step runs again only once all that started after its failure are reached,
//!   and R45 applies to new steps once an attempt has been seen to diverge
//! - R48 a call keeps its arguments and results while an optional step is open. After its result, only such steps run
//! - R49 a call that nobody runs is due, with a backoff and without a limit on attempts, or is held for a stated reason.
//!   A worker never creates one
//! - R50 a stopped call starts no step and records no result, and only an operator lets code skip one
//! - R51 after a restore, no worker runs a call that may have been freed, and no new effect or result rests on a read that a
//!   lost attempt may have made, unless R43 proves the call new or an operator accepts it
//!
//! From feature level 8, for durable functions:
//!
//! - R52 a call keeps the context of its first claim, and is granted only to an attempt that can restore it. Once it has
//!   had a check or a wait, the attempt must support those too
//! - R53 once a caller may have been told that a call goes on, no failure frees its key. One that is handed over is due
//!   at once
//! - R54 a call's steps are ordered by when each first ended, and none changes its place
//! - R55 a call inside a call is a *link*: a step that counts as an effect, and may always run again. An attempt must reach
//!   and finish it, unless it doesn't support links, or the step around the link has its result. Neither takes a verdict
//!   while the inner call is open
//! - R56 while a link and its inner call are open, the outer call is not due, except for another step's wait, and is held
//!   if the inner one is. It is due when that one ends
//! - R57 attempts that lapse in a row, without a new result or a late report, make a call due ever more rarely, but never
//!   hold it. Neither this delay nor those of R56 and R61 take more than half of what is left of a resend window
//! - R58 a call is overdue only after a day of reported failures without a new result, in which no pause counts for more
//!   than an hour
//! - R59 a call is held as soon as an attempt ends whose code can't succeed. It stays due, because other code may
//! - R60 a step with a check that may have acted is granted again, but sent again only under R15. A result that the check
//!   finds counts at once. Its "no" counts only if it began `settles_after` after the last attempt that may have acted,
//!   and "not found" only outside the resend window. A success that contradicts it stops the call
//! - R61 a call whose attempt ends with a wait is due when the first of its steps can go on, and doesn't count as
//!   indeterminate until then. Its key is never freed or cancelled. After 28 days without a new result, it is overdue
//! - R62 after a wake, every waiting step looks once more, also if its attempt was running. So it does after a new label
//!   and after a restore, which may have missed one. A wake shortens nothing but a wait and a backoff
//! - R63 a step's resend window begins with its first attempt that may have acted
//! - R64 an optional step that is open at a refusal never runs again, because it may have been undone. The call's own
//!   refusal counts only if another step has started after that one
//!
//! From feature level 8, after a restore:
//!
//! - R65 a call that may have been lost waits before its first effect, if its function has had a step that would hold it
//!   later. It goes on as under R51, or as a new call once the operator has stated that every lost request is recorded
//! - R66 the end of a quarantine doesn't count for an unknown request that may repeat a lost one under another name: within
//!   its duplicate window after the gap, and for a day if it is being renamed, unless that statement covers its names

#![warn(unreachable_pub)]
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod codec;
pub mod data;
pub mod driver;
#[cfg(any(test, feature = "model"))]
pub mod model;
pub mod rules;
#[cfg(test)]
mod spec;
