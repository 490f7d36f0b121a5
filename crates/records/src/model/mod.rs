//! The reference model: the rules once more, with each record as a plain value in a map, and without indexes, encodings
//! or a sweep. It shares the core's types but none of its decisions, so a bug in one shows as a difference.
//!
//! The core's tests compare every answer with it, and so does the simulation's witness. It leaves open only what it
//! does not count: bytes, labels, tokens, encryption keys, and quotas while the sweep may be behind. There it follows the core.

mod cancel;
mod checks;
mod claim;
mod corrections;
mod functions;
mod items;
mod late;
mod links;
mod names;
mod optional;
mod owner;
mod path;
mod policy;
mod progress;
mod receipts;
mod reconcile;
mod record;
mod released;
mod repeat;
mod replays;
mod restores;
mod said;
mod steps;
mod waits;

use std::collections::{BTreeMap, BTreeSet};

pub use record::{Done, Event, Grant, Record, State, Word};
pub use said::Said;

use semel_core::{
    id::{ClusterId, KeyedHash, Tenant, Time},
    refusal::Code,
};

use crate::{
    codec::{Logged, flat::FlatOptions},
    data::{self, Claim, Command, Leads, Limits, OwnerOption, Policy, RecordRef, Restored},
    rules::admin::clocks::TOLERANCE_MS,
};

/// The number of clock readings beyond which two are merged.
const READINGS_MAX: usize = 32;

/// A request with its options as they are logged. The model tells the kinds of claim apart by itself.
struct Request<'a> {
    claim: &'a Claim,
    options: FlatOptions,
}

impl<'a> Request<'a> {
    fn of(typed: &'a data::Request<'_>) -> Self {
        Self { claim: &typed.claim, options: FlatOptions::new(typed.options.clone(), typed.kind.clone()) }
    }
}

/// A quarantine.
#[derive(Clone, Copy, Debug)]
pub struct Quarantine {
    /// Grants below this position come from the backup.
    first: u64,
    since: u64,
    gap_start: Option<u64>,
    gap_end: Option<u64>,
}

/// All records. Times are cluster times in ms.
#[derive(Clone, Debug, Default)]
pub struct Model {
    /// The time of the last entry.
    pub now: u64,
    /// The position of the last command or entry.
    pub position: u64,
    /// The records, including some that are over.
    pub records: BTreeMap<RecordRef, Record>,
    /// The cluster's limits.
    pub limits: Limits,
    /// Set it if everything that is due is swept before each command. Quotas are then exact.
    pub is_always_swept: bool,
    /// The records in which a report may be waiting.
    waiting: BTreeSet<RecordRef>,
    /// Each inner call with an open link to it, oldest first.
    needs: Vec<(RecordRef, RecordRef)>,
    /// The released steps that can still get a verdict.
    released: BTreeSet<RecordRef>,
    reservations: BTreeMap<RecordRef, names::Reservation>,
    /// Until when each operation counts as being renamed.
    renamed: BTreeMap<(Tenant, KeyedHash), u64>,
    /// From when on the members' clocks had which leads.
    readings: Vec<(u64, Leads)>,
    /// When each stop of the cluster began and ended.
    stops: Vec<(u64, u64)>,
    tenants: BTreeSet<Tenant>,
    /// The tenants whose data key was replaced, which refuses the commands that are on their way.
    rotated: BTreeSet<Tenant>,
    policies: BTreeMap<(Tenant, Option<KeyedHash>), policy::Level>,
    default_policy: Policy,
    is_formed: bool,
    cluster_id: ClusterId,
    is_encrypted: bool,
    level: u32,
    has_ended: bool,
    quarantine: Option<Quarantine>,
    /// Fences below it allow nothing but a report.
    floor: u64,
    loss: receipts::Loss,
    /// The last position before the current entry.
    before_entry: u64,
    /// Until when each transaction counts as one that starts beside another step.
    concurrent: BTreeMap<(Tenant, KeyedHash), u64>,
    /// Until when each function counts as one whose calls a restore would hold halfway.
    held_halfway: BTreeMap<(Tenant, KeyedHash), u64>,
    /// The start of the last restore's gap, which outlasts its quarantine.
    gap_start: Option<u64>,
    /// Whether the command that is being applied brings a refusal.
    is_refusal: bool,
    /// Whether a step with items was ever claimed.
    has_items: bool,
    /// Whether an item has ended with its step. The core counts it until the sweep looks at it again.
    has_ended_items: bool,
}

impl Model {
    /// Starts an entry with this time, before which the cluster was stopped for so long.
    pub fn begin_entry(&mut self, time: u64, stopped_ms: u64) {
        self.note_stop(time.saturating_sub(stopped_ms).max(self.now), time);
        (self.now, self.before_entry) = (self.now.max(time), self.position);
        self.complete_waiting();
        self.expire_reservations();
        self.forget_items();
    }

    /// Ends an entry at this position.
    pub fn end_entry(&mut self, position: u64) {
        self.position = position;
        self.complete_waiting();
    }

    /// Applies a command, and returns the answer that it must get. `actual` counts only where that is left open.
    pub fn apply(&mut self, command: &Logged, position: u64, actual: &Said) -> Said {
        self.position = position;
        let unavailable = Said::Refused(Code::Unavailable);
        let typed = command.command();
        let goes_on = matches!(
            typed,
            Command::Restored(..)
                | Command::Moved(..)
                | Command::WritesEnded(_)
                | Command::NodeRetired(_)
                | Command::FeatureRaised(_)
                | Command::Noted(_)
                | Command::ReceiptsTrusted(_)
                | Command::AllRecorded(_)
                | Command::ClocksRead(_)
                | Command::ClusterStopped(_)
        );
        let forms = matches!(typed, Command::Init(_) | Command::SealedInit(_));
        if (!self.is_formed && !forms) || (self.has_ended && !goes_on) {
            return unavailable;
        }
        let set_for = if let Command::PolicySet(set, _) = &typed { Some(&set.tenant) } else { None };
        if let Some(tenant) = command.record().map(|record| &record.tenant).or(set_for) {
            if self.rotated.contains(tenant) && *actual == unavailable {
                return unavailable;
            }
            if !self.tenants.contains(tenant) {
                return Said::Refused(Code::Forbidden);
            }
        }
        if let Some(record) = command.record() {
            self.complete_waiting();
            if self.records.get(record).is_some_and(|record| record.is_over(self.now)) {
                self.records.remove(record);
            }
        }
        if command.token().is_some() {
            return actual.clone();
        }

        let details = match &typed {
            Command::Owner(_, Some(OwnerOption::Details(details))) | Command::Resolve(.., Some(details)) => {
                Some(details)
            }
            Command::Correct(_, details) => Some(details),
            _ => None,
        };
        let claimed =
            if let Command::Claim(claim) = &typed { Request::of(claim).options } else { FlatOptions::default() };
        self.is_refusal = details.is_some_and(|details| details.is_refusal)
            || matches!(&typed, Command::Owner(_, Some(OwnerOption::Checked(true))))
            || claimed.call.is_refusal
            || matches!(&typed, Command::LateReport(_, report) if report.is_refusal);
        let receipt = command.record().zip(details.and_then(|details| details.receipt));
        let before = receipt.and_then(|(of, _)| self.read(of)).map(|(_, record)| record.clone());
        let request = self.concerned(&typed);
        let refused = command.record().filter(|of| self.is_refusal && !self.has_result(of));
        self.has_items |= claimed.each.is_some();
        let limit = claimed.each.and_then(|it| it.limit());
        let item = command.record().filter(|_| self.has_items);
        let item = item.map(|of| (of, self.read(of).map(|(word, record)| (word, record.clone()))));
        let were_open = self.needed_open_calls();
        let said = self.run(&typed, actual);
        item.into_iter().for_each(|(of, before)| self.note_item(of, before, limit));
        refused.into_iter().for_each(|of| self.supersede(of));
        if let Some(((of, fence), before)) = receipt.zip(before) {
            self.read_receipt(of, &before, fence.0);
        }
        request.iter().for_each(|request| self.end_if_done(request));
        self.forget_items();
        self.set_clocks(&were_open);
        self.end_released();
        said
    }

    fn run(&mut self, command: &Command<'_>, actual: &Said) -> Said {
        match command {
            Command::Claim(read)
                if let read = &Request::of(read)
                    && let Some(result) = &read.options.result =>
            {
                let said = self.bring_read(read, result, actual);
                if let Some(of) = read.options.step_of.filter(|_| !matches!(said, Said::Completed { .. })) {
                    self.note_unrecorded(&read.claim.record, &of);
                }
                return said;
            }
            Command::Claim(read)
                if let read = &Request::of(read)
                    && let Some(ms) = read.options.later_ms =>
            {
                return self.bring_wait(read, ms, actual);
            }
            Command::Claim(request) => {
                let request = &Request::of(request);
                let said = self.noted_claim(request, actual);
                if said.code().is_none() {
                    self.pass_on_needs(request);
                }
                return said;
            }
            Command::LateReport(request, report) => {
                return self.claim(&request.claim, &Request::of(request).options, Some(report), actual);
            }
            Command::Cancel(request, _) => return self.cancel(&request.claim, &Request::of(request).options, actual),
            Command::Owner(owner, Some(OwnerOption::Reached(steps))) => return self.report_reached(owner, steps),
            Command::Owner(owner, option) => return self.owner(owner, option.as_ref(), actual),
            Command::Investigate(investigate, resolver) => return self.investigate(investigate, resolver),
            Command::Resolve(resolve, resolver, details) => {
                let has_receipt = details.as_ref().is_some_and(|details| details.receipt.is_some());
                let may_be_corrected = !has_receipt && self.takes_given_value(&resolve.record, resolver);
                return self.once(resolve, |model| {
                    let said = model.resolve(resolve, resolver, has_receipt);
                    if may_be_corrected && said.code().is_none() {
                        model.note_given_value(&resolve.record);
                    }
                    said
                });
            }
            Command::Correct(correct, _) => return self.once(correct, |model| model.correct(correct)),
            Command::Steer(steer, steering) => return self.once(steer, |model| model.steer(steer, *steering)),
            Command::Wake(call) => return self.wake(call),
            Command::Forget(forget) => return self.forget(forget),
            Command::PolicySet(set, patch) => return self.set_policy(set, patch, actual),
            Command::Init(_) if self.is_formed => return Said::Refused(Code::WrongState),
            Command::Init(init) => {
                (self.is_formed, self.cluster_id, self.level) = (true, init.cluster_id, init.feature_level);
                (self.default_policy, self.limits) = (init.policy.clone(), init.limits.clone());
            }
            Command::SealedInit(sealed) => {
                self.is_encrypted = true;
                return self.run(&Command::Init(&sealed.init), actual);
            }
            // It was proposed by a node that had not yet applied the first command or the restored state.
            Command::TenantOpened(_) if self.is_encrypted => return Said::Refused(Code::Unavailable),
            Command::TenantOpened(opened) => {
                if !self.tenants.contains(&opened.tenant) && self.tenants.len() >= self.limits.tenants_max as usize {
                    return Said::Refused(Code::QuotaExceeded);
                }
                self.tenants.insert(opened.tenant.clone());
            }
            // The position of a restore is checked against positions, which the model is only told.
            Command::Restored(..) | Command::Moved(..) if *actual == Said::Refused(Code::WrongState) => {
                return actual.clone();
            }
            Command::Restored(restored, gap_start) => {
                let kept = if self.quarantine.is_some() { self.loss.kept } else { self.before_entry };
                let spans_both = self.quarantine.is_some() || self.loss.are_calls_trusted;
                let intact_from =
                    if spans_both { self.loss.intact_from } else { (self.level >= 9).then_some(self.loss.floor) };
                self.restore(restored, *gap_start);
                let (kept, start) = if self.level >= 7 {
                    (kept, self.quarantine.and_then(|quarantine| quarantine.gap_start))
                } else {
                    (self.floor, None)
                };
                self.loss = receipts::Loss { kept, floor: self.floor, start, intact_from, ..Default::default() };
            }
            Command::Moved(restored, gap_start) => self.restore(restored, *gap_start),
            Command::ReceiptsTrusted(_) if self.loss.floor == 0 => return Said::Refused(Code::WrongState),
            Command::ReceiptsTrusted(_) => self.loss.is_trusted = true,
            Command::AllRecorded(_) if self.loss.floor == 0 || self.quarantine.is_some() => {
                return Said::Refused(Code::WrongState);
            }
            Command::AllRecorded(_) => self.loss.is_all_recorded = true,
            Command::CallsTrusted(_) if self.loss.intact_from.is_none() => return Said::Refused(Code::WrongState),
            Command::CallsTrusted(_) => self.loss.are_calls_trusted = true,
            Command::QuarantineEnded(_) => self.end_quarantine(),
            Command::WritesEnded(_) => self.has_ended = true,
            Command::FeatureRaised(raised) => {
                if (self.level + 1..=raised.level).contains(&9) {
                    self.note_older_needs();
                }
                self.level = self.level.max(raised.level);
            }
            Command::ClocksRead(leads) => self.note_clocks(*leads),
            Command::Noted(_) | Command::NodeRetired(_) | Command::ClusterStopped(_) => {}
            Command::SealedTenantOpened(sealed) if *actual == Said::Done => {
                self.tenants.insert(sealed.opened.tenant.clone());
            }
            Command::DataKeyAdded(added) if *actual == Said::Done => self.rotated.extend(added.of.clone()),
            // Keys and tokens change no record.
            _ => return actual.clone(),
        }
        if self.level >= 6 && self.readings.is_empty() {
            self.readings.push((self.now, Leads::default()));
        }
        Said::Done
    }

    /// How a record reads now. None if it is absent.
    pub fn read(&self, of: &RecordRef) -> Option<(Word, &Record)> {
        let record = self.records.get(of).filter(|record| !record.is_over(self.now))?;
        Some((record.word(self.now, self.quarantine)?, record))
    }

    /// Whether this name was ever reserved, which leaves its history open.
    pub fn was_reserved(&self, of: &RecordRef) -> bool {
        self.reservations.contains_key(of)
    }

    fn restore(&mut self, restored: &Restored, gap_start: Option<Time>) {
        (self.position, self.floor) = (restored.first_position.0, restored.first_position.0);
        // From level 4, a cluster that quarantines itself stays read-only.
        self.has_ended &= self.level >= 4 && self.cluster_id == restored.cluster_id;
        self.cluster_id = restored.cluster_id;
        let mut gap_start = gap_start.map(|at| at.0.min(self.now));
        let mut gap_end = restored.gap_end.map(|end| end.0);
        if let Some((earlier, end)) = self.quarantine.zip(self.gap_end()) {
            gap_start = gap_start.zip(earlier.gap_start).map(|(own, earlier)| own.min(earlier));
            gap_end = Some(gap_end.unwrap_or(self.now).max(end));
        }
        self.gap_start = gap_start;
        self.quarantine = Some(Quarantine { first: self.floor, since: self.now, gap_start, gap_end });
    }

    /// From level 5, every quarantine has a time by which the lost cluster had stopped.
    fn gap_end(&self) -> Option<u64> {
        self.quarantine.filter(|_| self.level >= 5).map(|quarantine| quarantine.gap_end.unwrap_or(quarantine.since))
    }

    /// From level 4, no record of the backup returns to `in_progress`, unless the restore had no gap.
    fn end_quarantine(&mut self) {
        let Some(quarantine) = self.quarantine else { return };
        if self.level >= 4 && self.position != quarantine.first + 1 {
            self.complete_waiting();
            for record in self.records.values_mut().filter(|record| !record.is_over(self.now)) {
                if let (Some(Word::Unsettled(unsettled)), Some(Word::Owned { .. })) =
                    (record.word(self.now, Some(quarantine)), record.word(self.now, None))
                {
                    record.state = State::Unsettled(unsettled);
                }
            }
            self.loss.ended = (self.level >= 7).then_some(quarantine);
        }
        self.quarantine = None;
    }

    /// R94: lengthens every window that has begun. The model keeps all stops, so it is exact only up to the core's limit.
    fn note_stop(&mut self, start: u64, end: u64) {
        if start >= end {
            return;
        }
        self.stops.push((start, end));
        for record in self.records.values_mut() {
            if let State::Done(done) = &mut record.state {
                done.stopped_ms += end - start.max(done.at).min(end);
            }
        }
        self.lengthen_crowded(end - start);
    }

    fn note_clocks(&mut self, new: Leads) {
        let (_, old) = self.leads_now();
        if old.least_ms.abs_diff(new.least_ms) <= TOLERANCE_MS && old.most_ms.abs_diff(new.most_ms) <= TOLERANCE_MS {
            return;
        }
        self.readings.push((self.now, new));
        if self.readings.len() > READINGS_MAX {
            let pairs = self.readings[..READINGS_MAX].windows(2).map(widest).enumerate();
            let (at, merged) = pairs.min_by_key(|(_, one)| one.most_ms - one.least_ms).expect("there are pairs");
            self.readings[at].1 = merged;
            self.readings.remove(at + 1);
        }
    }

    /// The last reading, with its time.
    fn leads_now(&self) -> (u64, Leads) {
        self.readings.last().copied().unwrap_or_default()
    }

    /// How much longer an evidence window is because cluster time may be late.
    fn evidence_lag_ms(&self) -> u64 {
        let (_, leads) = self.leads_now();
        at_least_zero(leads.least_ms.max(if self.level >= 7 { leads.most_ms.min(86_400_000) } else { 0 }))
    }

    /// The widest leads that any clock had from `then` until now.
    fn leads_since(&self, then: u64) -> Leads {
        let all = [&[(0, Leads::default())], &self.readings[..]].concat();
        widest(&all[all.iter().rposition(|(since, _)| *since <= then).unwrap_or(0)..])
    }
}

/// For how long the cluster was stopped since then.
fn stopped_ms(stops: &[(u64, u64)], then: u64) -> u64 {
    stops.iter().map(|(start, end)| end.saturating_sub(then.max(*start))).sum()
}

fn widest(readings: &[(u64, Leads)]) -> Leads {
    Leads {
        least_ms: readings.iter().map(|(_, leads)| leads.least_ms).min().unwrap_or(0),
        most_ms: readings.iter().map(|(_, leads)| leads.most_ms).max().unwrap_or(0),
    }
}

fn at_least_zero(ms: i64) -> u64 {
    ms.max(0).unsigned_abs()
}
