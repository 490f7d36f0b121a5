//! Destroys the whole cluster and restores it from an earlier backup, which loses all later writes. The other faults
//! continue meanwhile, except for membership changes and disk replacements.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

use rand::{
    RngExt,
    rngs::SmallRng,
    seq::{IndexedRandom, IteratorRandom},
};
use semel_core::id::Time;
use semel_records::data::FEATURE_LEVEL;
use semel_runtime::clock::Clock as _;
use semel_storage::{
    backup::manifest::time_text,
    disk::fault::{Crash, FaultDisk},
};
use turmoil::Sim;

use super::{
    disk::SimDisk,
    faults::{Asked, Faults},
    host::{ADMIN_PORT, Slot},
    interpose,
    net::SimNet,
    operator::{self, Backup},
    plain::Acknowledged,
    trace,
};
use crate::{fault::FaultKind, log::Log, options::Options};

/// What asks for a backup.
pub const BACK_UP: &str = "POST /v1/admin/backup";
/// What asks for a restore; its body is the line in front.
pub const RESTORE: &str = "POST /v1/admin/restore";
/// What ends a quarantine.
pub const END_QUARANTINE: &str = "POST /v1/admin/end_doubt";

/// How long an operator waits before asking again, ms.
const AGAIN_MS: u64 = 2_000;
/// How long after the backup all is lost, ms.
const LOSES_MS: (u64, u64) = (200, 6_000);
/// The same in a third of the losses if the operator may trust the backup's calls, so that they often stand still.
const LOSES_SOON_MS: (u64, u64) = (0, 200);
/// A backup that was not had within this time is given up, ms.
const TAKING_MS: u64 = 15_000;
/// How long a quarantine lasts that somebody ends, ms.
const QUARANTINE_MS: (u64, u64) = (500, 8_000);
/// An operator restores on a machine whose clock is right to so many ms.
const CLOCK_MS: u64 = 400;
/// How far behind the clock is when an operator first tries a restore without checking it, ms.
const LATE_CLOCK_MS: i64 = 600_000;
/// The old cluster was surely dead so long after it died, ms.
const GAP_MS: u64 = 1_000;

/// What the operator's host, the clients of scripts and the faults have in common.
#[derive(Default)]
pub struct Shelf {
    /// A backup needs its key ring.
    pub is_encrypted: bool,
    /// The backup that was taken last.
    pub backup: RefCell<Option<Backup>>,
    /// What was acknowledged before it was begun: it holds that.
    pub held: RefCell<BTreeMap<String, String>>,
    /// What was acknowledged by now.
    pub acknowledged: Acknowledged,
    /// How often all was lost.
    pub losses: Cell<u64>,
    /// For each of those losses, the position of the backup that was left.
    pub backups_left: RefCell<Vec<u64>>,
    /// The operations have their ways: what is restored has them, too.
    pub is_prepared: Cell<bool>,
    /// A node has said that it is done.
    pub is_restored: Cell<bool>,
    /// A node has said that the quarantine is over.
    pub is_sure: Cell<bool>,
    /// All was lost, and is not restored.
    pub is_waiting: Cell<bool>,
}

impl Shelf {
    /// Does what an operator is asked for, and keeps what comes of backups and restores.
    pub async fn carry_out(&self, net: &SimNet, Asked { node, request, body }: Asked) {
        let address = format!("n{node}:{ADMIN_PORT}");
        let losses = self.losses.get();
        match request {
            BACK_UP => {
                let held = self.acknowledged.borrow().clone();
                let taken = operator::take_backup(net, &address, self.is_encrypted).await;
                trace::tell(|| format!("{request} of n{node}: {:?}", taken.as_ref().map(|backup| backup.position)));
                if let Some(backup) = taken.ok().filter(|_| self.losses.get() == losses) {
                    self.held.replace(held);
                    self.backup.replace(Some(backup));
                }
            }
            RESTORE => {
                let upload = |backup: &Backup| [&backup.key_ring[..], &backup.bytes].concat();
                let bytes = self.backup.borrow().as_ref().map(upload).unwrap_or_default();
                let answer = operator::restore(net, &address, &body, &bytes).await;
                trace::tell(|| format!("{request} of n{node}: {answer:?}"));
                let is_done = answer.is_ok_and(|answer| answer.is_ok()) && self.losses.get() == losses;
                self.is_restored.set(self.is_restored.get() || is_done);
            }
            _ => {
                let answer = operator::ask(net, &address, request, &body).await;
                trace::tell(|| format!("{request} {body}: {answer:?}"));
                let is_sure = request == END_QUARANTINE && answer.is_ok_and(|answer| answer.is_ok());
                self.is_sure.set(self.is_sure.get() || is_sure && self.losses.get() == losses);
            }
        }
    }
}

#[derive(Clone, Debug)]
enum Phase {
    Quiet,
    /// A backup was asked for, for so long.
    Taking {
        until: u64,
    },
    /// There is one; all is lost then.
    Taken {
        loses: u64,
    },
    /// All is lost: this node is asked to restore, with this line in front.
    Restoring {
        node: Option<u64>,
        head: Option<String>,
        gap_end: Option<u64>,
    },
    /// It is restored, and the quarantine is ended then, if at all.
    Quarantined {
        ends: u64,
    },
}

/// The loss of all, and what follows.
pub struct Restores {
    shelf: Rc<Shelf>,
    log: Log,
    phase: Phase,
    rng: SmallRng,
    /// Whether the first try of a restore may meet a late clock.
    is_careless: bool,
    /// Whether some gaps are almost empty.
    has_short_gaps: bool,
    /// The node that has one until the next try.
    late: Option<u64>,
}

impl Restores {
    /// Nothing is lost yet.
    pub fn new(options: &Options, shelf: Rc<Shelf>, log: Log) -> Self {
        Self {
            shelf,
            log,
            phase: Phase::Quiet,
            rng: options.rng("restores"),
            is_careless: options.mistakes,
            has_short_gaps: options.trust_calls && options.functions > 0,
            late: None,
        }
    }

    /// Whether there is a cluster that can be changed.
    pub fn is_quiet(&self) -> bool {
        !matches!(self.phase, Phase::Restoring { .. })
    }

    /// No faults any more: what is lost by now is still restored.
    pub fn end(&mut self) {
        if matches!(self.phase, Phase::Taking { .. } | Phase::Taken { .. }) {
            self.phase = Phase::Quiet;
        }
    }
}

impl Faults {
    /// A backup is taken, after which all will be lost.
    pub(super) fn begin_restore(&mut self, now: u64) {
        let restores = &mut self.restores;
        let is_idle = matches!(restores.phase, Phase::Quiet | Phase::Quarantined { .. });
        if is_idle && restores.shelf.is_prepared.get() {
            restores.shelf.backup.take();
            restores.phase = Phase::Taking { until: now + TAKING_MS };
        }
    }

    /// What is next of it.
    pub(super) fn look_restores(&mut self, sim: &mut Sim<'_>, now: u64) {
        let shelf = Rc::clone(&self.restores.shelf);
        match self.restores.phase.clone() {
            Phase::Taking { .. } if shelf.backup.borrow().is_some() => {
                let is_soon = self.restores.has_short_gaps && self.restores.rng.random_ratio(1, 3);
                let (least, most) = if is_soon { LOSES_SOON_MS } else { LOSES_MS };
                let loses = now + self.restores.rng.random_range(least..=most);
                self.restores.phase = Phase::Taken { loses };
            }
            Phase::Taking { until } if until <= now => self.restores.phase = Phase::Quiet,
            Phase::Taking { .. } if now.is_multiple_of(AGAIN_MS) => {
                if let Some(node) = self.members.ids().choose(&mut self.restores.rng) {
                    self.asked.push(Asked::of(node, BACK_UP, "{}".to_owned()));
                }
            }
            Phase::Taken { loses } if loses <= now && self.members.is_settled() && self.wounds.is_open() => {
                self.lose_all(sim, now);
            }
            Phase::Restoring { .. } if shelf.is_restored.get() => {
                self.correct_clock();
                shelf.is_waiting.set(false);
                trace::tell(|| "the cluster is restored".to_owned());
                // Half of the time nobody ever says that the quarantine is over.
                let after = self.restores.rng.random_range(QUARANTINE_MS.0..=QUARANTINE_MS.1);
                let ends = if self.restores.rng.random() { now + after } else { u64::MAX };
                self.restores.phase = Phase::Quarantined { ends };
            }
            Phase::Restoring { node, head, gap_end } if now.is_multiple_of(AGAIN_MS) => {
                self.ask_restore(node, head, gap_end);
            }
            Phase::Quarantined { ends } if ends <= now && !shelf.is_sure.get() && now.is_multiple_of(AGAIN_MS) => {
                if let Some(node) = self.members.ids().choose(&mut self.restores.rng) {
                    self.asked.push(Asked::of(node, END_QUARANTINE, "{}".to_owned()));
                }
            }
            _ => {}
        }
    }

    /// All nodes die, and nothing is left of their disks.
    fn lose_all(&mut self, sim: &mut Sim<'_>, now: u64) {
        let shelf = Rc::clone(&self.restores.shelf);
        let Some(position) = shelf.backup.borrow().as_ref().map(|backup| backup.position) else { return };
        let members: Vec<u64> = self.members.ids().collect();
        for id in members {
            if !self.down.contains(&id) {
                self.crash(sim, now, id, Crash::LoseUnsynced);
            }
            let slot = self.slot(id);
            slot.engines.delete();
            slot.disk.replace(SimDisk::new(id, FaultDisk::new()));
            slot.is_wounded.set(false);
            slot.is_old.set(false);
            slot.release.set(FEATURE_LEVEL);
        }
        self.wounds.forget();
        self.restores.log.restoring(position);
        *shelf.acknowledged.borrow_mut() = shelf.held.borrow().clone();
        shelf.losses.set(shelf.losses.get() + 1);
        shelf.backups_left.borrow_mut().push(position);
        shelf.is_restored.set(false);
        shelf.is_sure.set(false);
        shelf.is_waiting.set(true);
        trace::note(0, FaultKind::Restore.word(), now, &[]);
        trace::tell(|| format!("all is lost; there is a backup of position {position}"));
        self.fired.hit(FaultKind::Restore);
        // Now and then somebody knows when the old cluster was surely dead.
        let dead = interpose::date_ms(now).max(self.restores.log.time()) + GAP_MS;
        // The restore insists on it if the old cluster's time ran ahead.
        let ran_ahead = self.restores.log.time() > interpose::date_ms(now) + GAP_MS;
        let gap_end = (self.restores.rng.random_ratio(1, 4) || ran_ahead).then_some(dead);
        self.restores.phase = Phase::Restoring { node: None, head: None, gap_end };
    }

    /// Asks the node that was asked before, or now and then another one.
    fn ask_restore(&mut self, before: Option<u64>, head: Option<String>, gap_end: Option<u64>) {
        self.correct_clock();
        let rng = &mut self.restores.rng;
        let is_right =
            |slot: &Rc<Slot>| slot.clock.wall().0.abs_diff(interpose::date_ms(interpose::now() / 1_000_000)) < CLOCK_MS;
        let members: Vec<u64> = self.members.ids().collect();
        let can = self.slots.iter().filter(|slot| members.contains(&slot.id) && is_right(slot)).map(|slot| slot.id);
        let can: Vec<u64> = can.collect();
        let any = can.choose(rng).copied();
        let Some(node) = before.filter(|node| can.contains(node) && rng.random_ratio(3, 4)).or(any) else { return };
        let head = head.or_else(|| self.head(&members, gap_end));
        let Some(head) = head else { return };
        // No restore can tell a late clock if the old cluster's was as late.
        let shows = self.restores.log.time().saturating_add_signed(LATE_CLOCK_MS / 2) > self.slot(node).clock.wall().0;
        if self.restores.is_careless
            && before.is_none()
            && gap_end.is_none()
            && shows
            && self.restores.rng.random_ratio(1, 3)
        {
            self.slot(node).clock.jump(-LATE_CLOCK_MS);
            self.restores.late = Some(node);
        }
        self.asked.push(Asked::of(node, RESTORE, head.clone()));
        self.restores.phase = Phase::Restoring { node: Some(node), head: Some(head), gap_end };
    }

    fn correct_clock(&mut self) {
        if let Some(node) = self.restores.late.take() {
            self.slot(node).clock.heal();
        }
    }

    /// The line in front of the backup's bytes.
    fn head(&self, members: &[u64], gap_end: Option<u64>) -> Option<String> {
        let shelf = &self.restores.shelf;
        let backup = shelf.backup.borrow();
        let backup = backup.as_ref()?;
        let nodes: Vec<String> = members
            .iter()
            .map(|id| {
                let slot = self.slot(*id);
                let (peer, client) = (slot.peer_address(), slot.client_address());
                format!("\"{id}\":{{\"peer\":\"{peer}\",\"client\":\"{client}\"}}")
            })
            .collect();
        let gap = gap_end.map(|end| format!(",\"gap_end\":\"{}\"", time_text(Time(end)))).unwrap_or_default();
        let (bytes, sha256) = (backup.bytes.len(), &backup.sha256);
        let ring = shelf.is_encrypted.then(|| format!(r#","keyring_bytes":"{}""#, backup.key_ring.len()));
        let more = gap + &ring.unwrap_or_default();
        Some(format!("{{\"nodes\":{{{}}},\"bytes\":\"{bytes}\",\"sha256\":\"{sha256}\"{more}}}\n", nodes.join(",")))
    }
}
