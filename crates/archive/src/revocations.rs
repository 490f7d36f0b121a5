//! Carries token revocations, erased outcomes, cancelled keys and stopped calls over a restore to an earlier time, and over a rollback.

use std::collections::BTreeSet;

use anyhow::Result;
use semel_core::id::{Tenant, Time};
use semel_records::{
    codec::{self, keys::StoreKey, packed::Command},
    data::{self, Cancellation, Head, RecordRef, Request, Resolve, Runner, Steering, Stored, Token},
    rules::{
        State,
        call::steer,
        key::{cancel, forget::erase_outcome},
    },
};
use semel_storage::store::{records::Records, snapshot::read::SnapshotRows};

use super::{
    Catalog,
    catalog::{DATA, SnapshotName},
    lineage,
    replay::download,
    snapshot::{self, Parts},
};

pub(super) mod online;

enum Revocation<'a> {
    /// A token's id, and the tenant that the caller was limited to.
    Token([u8; 10], Option<Tenant>),
    Outcome(RecordRef),
    /// A cancellation.
    Key(Box<Request<'a>>, Box<Cancellation>),
    /// A stop, with its command unless it comes from a snapshot.
    Stop(RecordRef, Option<Box<Resolve>>),
    /// A caller's claim of a call. It revokes nothing, but a stop needs it if the state lacks that call.
    Call(Box<Request<'a>>),
}

impl<'a> Revocation<'a> {
    fn of(command: &'a Command) -> Option<Self> {
        match codec::unpack(command) {
            data::Command::Cancel(request, by) => Some(Self::Key(request.into(), by)),
            data::Command::TokenRevoked(revoked) => Some(Self::Token(revoked.id, revoked.tenant.clone())),
            data::Command::Forget(forget) => Some(Self::Outcome(forget.record.clone())),
            data::Command::Steer(stop, Steering::Stop) => {
                Some(Self::Stop(stop.record.clone(), Some(stop.into_owned().into())))
            }
            data::Command::Claim(call) if call.options.runner == Some(Runner::Caller) => Some(Self::Call(call.into())),
            _ => None,
        }
    }

    /// Whether `state` still has what was revoked at `time`.
    fn applies_to(&self, state: &impl State, time: Time) -> bool {
        match self {
            // The log also holds refused commands, such as an attempt on another tenant's token.
            Self::Token(id, tenant) => state
                .token(id)
                .is_some_and(|token| token.revoked_at.is_none() && (tenant.is_none() || token.tenant == *tenant)),
            Self::Outcome(record) => state.load(record).is_some_and(|head| {
                matches!(&head.stored, Stored::Completed(_, done) if done.outcome.is_some() && done.completed.at <= time)
            }),
            Self::Key(request, _) | Self::Call(request) => cancel::can_repeat(state, &request.claim),
            Self::Stop(call, _) => state.load(call).is_some_and(|head| head.terms.is_call()),
        }
    }
}

type Found<'a> = &'a mut dyn FnMut(Revocation, Time) -> Result<()>;

/// Finds the revocations after log entry `index`. Where the log is unreadable, the next snapshot stands in for it.
/// Returns false if part of the backup could not be read in either way.
fn scan(catalog: &Catalog, mut index: u64, found: Found) -> Result<bool> {
    let names: Vec<_> = catalog.log.iter().filter(|name| !name.is_gap && name.last.index > index).copied().collect();
    let mut is_complete = true;
    for (name, segment) in download(catalog, &names) {
        let Ok(segment) = segment else { continue };
        is_complete &= bridge(catalog, &mut index, name.first - 1, found);
        for archived in &segment.entries {
            let Some(entry) = archived.decode()? else { continue };
            for revocation in entry.commands.iter().filter_map(|command| Revocation::of(command)) {
                found(revocation, entry.time)?;
            }
        }
        index = index.max(name.last.index);
    }
    Ok(bridge(catalog, &mut index, catalog.end(), found) && is_complete)
}

/// Advances `index` to at least `to` by reading a snapshot.
fn bridge(catalog: &Catalog, index: &mut u64, to: u64, found: Found) -> bool {
    for name in catalog.snapshots.iter().filter(|name| name.last.index >= to) {
        if *index < to && scan_snapshot(catalog, *name, found).is_ok() {
            *index = name.last.index;
        }
    }
    *index >= to
}

fn scan_snapshot(catalog: &Catalog, name: SnapshotName, found: Found) -> Result<()> {
    let store = catalog.snapshot(name).child(DATA);
    for row in SnapshotRows::of(Parts::open(&store, snapshot::manifest(&store)?.parts))? {
        let (key, value) = row?;
        match StoreKey::decode(&key)? {
            StoreKey::Token(id) => {
                if let Some(time) = codec::decode::<Token>(&value)?.revoked_at {
                    found(Revocation::Token(id, None), time)?;
                }
            }
            StoreKey::Head(record) => {
                let head = codec::decode::<Head>(&value)?;
                if head.terms.function.as_ref().is_some_and(|call| call.is_stopped) {
                    found(Revocation::Stop(record.clone(), None), name.time)?;
                }
                let erased_at = match head.stored {
                    Stored::Completed(_, done) => done.forgotten,
                    Stored::Cancelled { grant, .. } => Some(grant.granted.at),
                    _ => None,
                };
                if let Some(time) = erased_at {
                    found(Revocation::Outcome(record), time)?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// The last entry of the newest snapshot that is not later than `time`, or 0.
pub(super) fn snapshot_before(catalog: &Catalog, time: Time) -> u64 {
    catalog.snapshots.iter().rfind(|name| name.time <= time).map_or(0, |name| name.last.index)
}

/// Whether nothing has the call's key. The log also has the refused stops, of records that are no calls.
fn lacks(state: &impl State, call: &RecordRef) -> bool {
    state.load(call).is_none_or(|head| head.grant().is_none())
}

fn incomplete(catalog: &Catalog) -> String {
    format!("part of {} can't be read; repeat any recent `token revoke`, `forget`, `cancel` and `stop`", catalog.store)
}

fn keys_missing(count: usize) -> String {
    format!(
        "cancellations that are lost, because their tenant or its data key is newer than this state: {count}; repeat them"
    )
}

fn stops_missing(count: usize) -> String {
    format!(
        "calls that were stopped later, and that this state can't hold: {count}; cancel their keys before their callers return"
    )
}

/// What a restore has carried forward.
#[derive(Debug, Default)]
pub struct Carried {
    /// The ids of the revoked tokens.
    pub tokens: Vec<[u8; 10]>,
    /// The number of erased outcomes.
    pub outcomes: usize,
    /// The number of cancelled keys.
    pub cancellations: usize,
    /// The number of stopped calls.
    pub stops: usize,
}

/// Applies to a rebuilt state what its cluster, or another of its lineage, revoked later. Its time and position stay.
/// `is_earlier`: the state is not the backup's newest.
pub fn carry_forward(
    catalog: &Catalog,
    records: &Records,
    is_earlier: bool,
    warn: &mut dyn FnMut(String),
) -> Result<Carried> {
    let globals = records.read().globals().clone();
    let (mut carried, mut lost, mut stops) = (Carried::default(), 0, BTreeSet::new());
    let mut apply = |revocation: Revocation, time| {
        records.edit(|state| match &revocation {
            Revocation::Call(_) => {}
            Revocation::Key(..) | Revocation::Stop(..) if time < globals.time => {}
            Revocation::Stop(call, _) => drop(stops.insert(call.clone())),
            _ if !revocation.applies_to(state, time) => lost += usize::from(matches!(revocation, Revocation::Key(..))),
            Revocation::Token(id, _) => {
                let token = state.token(id).expect("the revocation applies");
                state.put_token(Token { revoked_at: Some(globals.time), ..(*token).clone() });
                carried.tokens.push(*id);
            }
            Revocation::Outcome(record) => carried.outcomes += usize::from(erase_outcome(state, record)),
            Revocation::Key(request, by) => {
                carried.cancellations += usize::from(cancel::carry_forward(state, request, by))
            }
        });
        if !records.has_room() {
            records.flush()?;
        }
        Ok(())
    };
    let mut others = Vec::new();
    let members = globals.formed.as_ref().map(|formed| lineage::members(&catalog.root, formed.lineage_id));
    for id in members.transpose()?.into_iter().flatten().filter(|id| *id != catalog.cluster_id) {
        if Catalog::read_recent(&catalog.root, id)?.last_time() > globals.time {
            others.push(Catalog::read(&catalog.root, id)?);
        }
    }
    let later = || is_earlier.then_some(catalog).into_iter().chain(&others);
    let base = |catalog: &Catalog| snapshot_before(catalog, globals.time);
    for catalog in later() {
        if !scan(catalog, base(catalog), &mut apply)? {
            warn(incomplete(catalog));
        }
    }
    records.edit(|state| {
        stops.retain(|call| {
            carried.stops += usize::from(steer::carry_stop_forward(state, call, None));
            lacks(state, call)
        });
    });
    // The other calls began after this state's time. Their claims came before their stops, so the log is read again.
    for catalog in later().filter(|_| !stops.is_empty()).collect::<Vec<_>>() {
        scan(catalog, base(catalog), &mut |found, time| {
            if let Revocation::Call(call) = &found
                && stops.contains(&call.claim.record)
            {
                records.edit(|state| {
                    let record = &call.claim.record;
                    if found.applies_to(state, time) && steer::carry_stop_forward(state, record, Some(call)) {
                        carried.stops += usize::from(stops.remove(record));
                    }
                });
            }
            Ok(())
        })?;
    }
    if lost > 0 {
        warn(keys_missing(lost));
    }
    if !stops.is_empty() {
        warn(stops_missing(stops.len()));
    }
    Ok(carried)
}

/// The time of the newest write that any cluster of this lineage has uploaded.
///
/// # Errors
/// The storage's.
pub fn last_write(catalog: &Catalog, records: &Records) -> Result<Time> {
    let formed = records.read().globals().formed.clone();
    let members = formed.map(|formed| lineage::members(&catalog.root, formed.lineage_id)).transpose()?;
    let mut others = members.into_iter().flatten().filter(|id| *id != catalog.cluster_id);
    others.try_fold(catalog.last_time(), |last, id| Ok(last.max(Catalog::read_recent(&catalog.root, id)?.last_time())))
}
