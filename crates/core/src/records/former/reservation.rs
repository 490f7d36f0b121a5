//! A name that points to the records of other names.

use std::sync::Arc;

use bincode::{Decode, Encode};

use super::{Name, NameOwner};
use crate::{
    id::{Position, Time},
    records::{
        change::{change, rewrite},
        command::{KeyedDigest, RecordRef},
        extension::{self, Extension},
        late_report::{self, PROOF_LEVEL},
        record::{HEAD_BYTES, Head, Moment, Standing, Stored},
        state::State,
    },
};

// Replicas must agree on these numbers.

/// Most records that one name points to. Beyond that the oldest is dropped, and the others still block the name.
const HOLDERS_MAX: usize = 16;
/// How long the sweep waits before it looks at the reservation of an open record again, s.
const RECHECK_S: u32 = 3600;

/// The start of a keyed fingerprint. Nobody without the tenant's key can make two of them collide.
type Prefix = [u8; 8];

fn prefix((_, digest): &(u32, KeyedDigest)) -> Prefix {
    *digest.first_chunk().expect("8 of 32 bytes")
}

/// A record that a name is reserved for.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Holder {
    /// The record's name.
    pub name: Name,
    /// R28: the record's request. Once the key is freed and used for another, the reservation is void. Empty below level 6.
    request: Vec<Prefix>,
    /// R28: whose name it is.
    pub owner: NameOwner,
}

impl Holder {
    /// The record of this name, while it has one of these fingerprints.
    pub(super) fn new(state: &impl State, name: Name, request: &[(u32, KeyedDigest)], owner: NameOwner) -> Self {
        let is_bound = state.globals().has_level(PROOF_LEVEL) && !planted!(ReservationOutlivesRequest);
        Self { name, request: request.iter().filter(|_| is_bound).map(prefix).collect(), owner }
    }

    /// Whatever record has this name, as level 5 stored it.
    pub(in crate::records) fn unbound(name: Name) -> Self {
        Self { name, request: Vec::new(), owner: NameOwner::Named }
    }

    pub(in crate::records) fn is_unbound(&self) -> bool {
        self.request.is_empty() && self.owner == NameOwner::Named
    }

    /// The record's head, if it still exists and is for the same request. `reserved` is the reserved name.
    pub(super) fn head(&self, state: &impl State, reserved: &RecordRef, now: Time) -> Option<Arc<Head>> {
        let head = late_report::read(state, &self.name.within(&reserved.tenant), now)?;
        let (_, grant) = Standing::of(Some(&head), now, state.globals()).present()?;
        let is_same = grant.fingerprints.keyed.iter().any(|one| self.request.contains(&prefix(one)));
        (is_same || self.request.is_empty()).then_some(head)
    }
}

/// Stored as a trace whose `id` is this extension, so it reads as absent and counts as no record. It is in force for
/// exactly as long as a holder exists, whatever the trace's end says: nothing has to update it when a holder changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Reservation {
    pub(in crate::records) holders: Vec<Holder>,
}

impl Reservation {
    /// The reservation that a head stores, if it is one.
    pub fn of(head: &Head) -> Option<Self> {
        match extension::split(&head.id)? {
            (Extension::Reservation(reservation), _) => Some(reservation),
            _ => None,
        }
    }

    /// The holders that exist at `now`. `record` is the reserved name.
    pub fn holders(&self, state: &impl State, record: &RecordRef, now: Time) -> Vec<(RecordRef, Arc<Head>)> {
        let found = |holder: &Holder| Some((holder.name.within(&record.tenant), holder.head(state, record, now)?));
        self.holders.iter().filter_map(found).collect()
    }

    /// The most bytes that it takes to point a name, whose head is `old`, to `holder`.
    pub(super) fn growth(old: Option<&Head>, holder: Holder) -> usize {
        let old = old.and_then(|head| Some((Self::of(head)?, head.id.len())));
        let (mut reservation, bytes) = old.map_or((Self::default(), 0), |(known, bytes)| (known, HEAD_BYTES + bytes));
        reservation.holders.retain(|known| known.name != holder.name);
        reservation.holders.push(holder);
        (HEAD_BYTES + Extension::Reservation(reservation).attach(None).len()).saturating_sub(bytes)
    }

    /// Stores the reservation in the place of `old`, whose history stays unless it has expired.
    pub(super) fn store(
        mut self,
        state: &mut impl State,
        record: &RecordRef,
        old: Option<&Arc<Head>>,
        until: Time,
        Moment { position: version, at: now }: Moment,
    ) {
        self.holders.drain(..self.holders.len().saturating_sub(HOLDERS_MAX));
        let id = Extension::Reservation(self).attach(None);
        let stored = Stored::Trace((until.max(now.plus_ms(1)), None));
        let has_expired =
            |head| matches!(Standing::of(Some(head), now, state.globals()), Standing::Absent { trace: None });
        let new = match old {
            Some(old) if !has_expired(old) => Head { id, ..old.moved_to(version, stored) },
            _ => {
                (0..old.map_or(0, |old| old.rows)).for_each(|slot| state.put_row(record, slot, None));
                Head { id, version, cleared: Position(0), rows: 0, row_bytes: 0, resolves: Vec::new(), stored }
            }
        };
        change(state, record, old, Some(new), now);
    }

    /// For the sweep: postpones the end of a trace that is a reservation with a holder. Returns whether it did.
    pub(in crate::records) fn prolong(state: &mut impl State, record: &RecordRef, now: Time) -> bool {
        let Some(head) = state.head(record) else { return false };
        let holders = Self::of(&head).unwrap_or_default().holders(state, record, now);
        let ends = holders.iter().map(|(_, holder)| match &holder.stored {
            Stored::Completed((_, done)) => done.evidence_until,
            _ => now.plus_s(RECHECK_S),
        });
        let Some(until) = ends.max().filter(|_| !planted!(ReservationExpires)) else { return false };
        // The history under this name has expired all the same.
        (0..head.rows).for_each(|slot| state.put_row(record, slot, None));
        let kept = head.moved_to(head.version, Stored::Trace((until, None)));
        rewrite(
            state,
            record,
            &head,
            Head { cleared: Position(0), rows: 0, row_bytes: 0, resolves: Vec::new(), ..kept },
            now,
        );
        true
    }
}
