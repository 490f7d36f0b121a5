//! Applies a committed log entry: decodes each command, checks that it may run, and passes it to its rule.
//!
//! # Rules
//!
//! - R2 A command that was acknowledged is never lost. A caller is answered only after the command has been committed
//!   and applied, so it may act on a grant: every later leader has that grant too.
//! - R10 Replicas that have applied the log up to the same position have the same state, byte for byte, so any of them
//!   can become the leader. For this reason no rule reads a clock or draws a random number: the time comes with the
//!   entry.
//! - R11 A later grant always has a larger fence, because a fence is the position of its claim in the log. Cluster time
//!   never goes back, even if a new leader's clock is behind, so a lease that has lapsed stays lapsed.

use semel_core::{
    id::{Position, Time},
    refusal::{Code, Refusal},
};

use crate::{
    codec::Entry,
    data::{Answer, Applied, Command, Moment, OwnerOption},
    rules::{
        State,
        admin::{clocks, closing, cluster, policy, rekey, reseal, sealing, stops, tenant, token},
        call::{call_schedule, correction, items, optional, replays, reports, steer, waits},
        claim,
        index::sweep,
        key::{cancel, forget, late_report, reconcile},
        restore::{self, revocation},
    },
};

/// Applies a committed entry: first sweeps what is due, and then runs each command at the next position.
pub fn apply(state: &mut impl State, entry: &Entry) -> Vec<Applied> {
    let now = entry.time.max(state.globals().time);
    if let Some(stopped) = entry.stop() {
        stops::note(state, stopped, now);
    }
    let position = advance(state, now);
    sweep::sweep(state, position, now);
    let mut answers = Vec::with_capacity(entry.commands.len());
    for logged in &entry.commands {
        let moment = Moment { position: advance(state, now), at: now };
        let command = logged.command();
        let request = call_schedule::affected_by(state, &command);
        let refused = optional::refused_by(state, &command, now);
        let answer = run(state, &command, logged.token(), moment);
        refused.iter().for_each(|record| optional::supersede(state, record, now));
        refused.iter().for_each(|record| items::note_refusal(state, record, now));
        request.iter().for_each(|request| call_schedule::update(state, request, now));
        // A restore moves the position.
        let index = state.globals().position;
        let answer = answer.map_err(|refusal| Refusal { index: Some(index), ..refusal });
        answers.push(Applied { index, now, answer });
    }
    answers
}

fn advance(state: &mut impl State, time: Time) -> Position {
    let globals = state.globals_mut();
    (globals.position, globals.time) = (Position(globals.position.0 + 1), time);
    globals.position
}

fn run(
    state: &mut impl State,
    command: &Command<'_>,
    token: Option<&[u8; 10]>,
    moment: Moment,
) -> Result<Answer, Refusal> {
    let Moment { position: at, at: now } = moment;
    check_writable(state, command)?;
    rekey::admit_command(state, command)?;
    if let Some(id) = token {
        token::judge(state, id, now)?;
    }
    match command {
        Command::Claim(request) => claim::apply(state, request, moment),
        Command::Cancel(request, by) => cancel::apply(state, request, by, moment),
        Command::LateReport(request, report) => late_report::apply(state, request, report, moment),
        Command::Owner(command, Some(OwnerOption::Reached(steps))) => replays::apply(state, command, steps, now),
        Command::Owner(command, option) => reports::apply(state, command, option.as_ref(), moment),
        Command::Investigate(command, options) => reconcile::investigate(state, command, options, moment),
        Command::Resolve(command, options, labels) => {
            reconcile::resolve(state, command, options, labels.as_ref(), moment)
        }
        Command::Correct(command, details) => correction::apply(state, command, details, moment),
        Command::Steer(command, steering) => steer::apply(state, command, *steering, moment),
        Command::Wake(call) => waits::wake(state, call, now),
        Command::Forget(command) => forget::apply(state, command, moment),
        Command::PolicySet(set, patch) => policy::set(state, set, patch, at, now),
        Command::Restored(restored, gap_start) => restore::apply(state, restored, *gap_start, at, now),
        Command::Moved(restored, gap_start) => restore::apply_move(state, restored, *gap_start, at, now),
        Command::ReceiptsTrusted(noted) => restore::trust_receipts(state, noted, at, now),
        Command::AllRecorded(noted) => restore::note_all_recorded(state, noted, at, now),
        Command::CallsTrusted(stated) => restore::backup_calls::trust(state, stated, at, now),
        Command::RevocationsRepeated(repeated) => Ok(revocation::apply(state, repeated, moment)),
        Command::ClaimsResumed(()) => Ok(revocation::resume_claims(state)),
        Command::QuarantineEnded(ended) => restore::end_quarantine(state, ended, at, now),
        Command::ClocksRead(leads) => Ok(clocks::note(state, *leads, now)),
        // `apply` has stored it before the sweep.
        Command::ClusterStopped(_) => Ok(Answer::Done),
        Command::Init(init) => cluster::form(state, init, at, now),
        Command::SealedInit(sealed) => sealing::form(state, sealed, at, now),
        Command::TenantOpened(_) if state.key_table().sealing.is_some() => {
            Err(Refusal::new(Code::Unavailable, "encryption at rest was just enabled; retry the request"))
        }
        Command::TenantOpened(opened) => tenant::open(state, opened, at, now),
        Command::SealedTenantOpened(sealed) => sealing::open(state, sealed, at, now),
        Command::TenantClosed(closed) => closing::close(state, closed, at, now),
        Command::TenantKeysDestroyed(destroyed) => closing::destroy(state, destroyed, at, now),
        Command::NodeRetired(retired) => Ok(cluster::retire(state, retired)),
        Command::FeatureRaised(raised) => Ok(cluster::raise_level(state, raised.level, now)),
        Command::WritesEnded(ended) => cluster::end_writes(state, ended, at, now),
        Command::Noted(noted) => cluster::note(state, noted, at, now),
        Command::TokenCreated(created) => token::create(state, created, at, now),
        Command::TokenRevoked(revoked) => token::revoke(state, revoked, at, now),
        Command::TokensDropped(dropped) => token::drop_ended(state, dropped, now),
        Command::SealingEnabled(enabled) => rekey::enable(state, enabled, at, now),
        Command::KeyRotated(rotated) => rekey::rotate(state, rotated, at, now),
        Command::RootsRewrapped(rewrapped) => rekey::rewrap(state, rewrapped),
        Command::DataKeyAdded(added) => rekey::add(state, added, at, now),
        Command::Resealed(resealed) => reseal::reseal(state, resealed, now),
        Command::DataKeyRemoved(removed) => rekey::remove(state, removed, at, now),
    }
}

/// Refuses a command before the cluster is initialized, and after it has become read-only.
fn check_writable(state: &impl State, command: &Command<'_>) -> Result<(), Refusal> {
    if state.globals().formed.is_none() && !matches!(command, Command::Init(_) | Command::SealedInit(_)) {
        return Err(Refusal::new(Code::Unavailable, "the cluster is not initialized; run `semel cluster init`"));
    }
    // A read-only cluster still manages its members, and can be restored.
    let is_exempt = matches!(
        command,
        Command::Restored(..)
            | Command::Moved(..)
            | Command::ReceiptsTrusted(_)
            | Command::AllRecorded(_)
            | Command::WritesEnded(_)
            | Command::NodeRetired(_)
            | Command::FeatureRaised(_)
            | Command::Noted(_)
            | Command::ClocksRead(_)
            | Command::ClusterStopped(_)
    );
    if state.ended().is_some() && !is_exempt {
        let detail = "this cluster is read-only since its final backup; use the cluster restored from that backup";
        return Err(Refusal::new(Code::Unavailable, detail));
    }
    Ok(())
}
