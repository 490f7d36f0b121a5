//! Packed heads: their bytes, and their conversions to and from the heads that the rules work on.
//!
//! A packed head has its terms in the slot of its grant's labels. A reserved name is a trace with the holders in the
//! slot of its identity. A cancelled key is a record that was granted, completed and forgotten at the same moment.

use std::sync::Arc;

use bincode::{
    Decode, Encode,
    de::{Decoder, read::Reader},
    enc::Encoder,
    error::{DecodeError, EncodeError},
};
use semel_core::id::{Fence, Position, Time};

use super::{
    bundle, compact,
    slot::{self, Extension},
};
use crate::data::{self, Completed, Grant, Indeterminate, KeyedDigest, Resolved, Sealed, SharedTerms, tagged_values};

tagged_values! {
    /// The state as stored.
    Stored in super {
        /// Owned: running or lapsed, staged or begun.
        InProgress(Arc<Grant>) = 1,
        /// Nobody knows whether the effect happened.
        Indeterminate((Arc<Grant>, Box<Indeterminate>)) = 2,
        /// Done.
        Completed((Arc<Grant>, Box<Completed>)) = 3,
        /// Absent, but with a history that is kept until this time. Its last owner's fence, where the owner released it.
        Trace((Time, Option<Fence>)) = 4,
    }
}

/// A record's head as it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Head {
    /// The whole identity, sealed.
    pub id: Sealed,
    /// Position of the last visible change.
    pub version: Position,
    /// Position of the last grant, verdict or release: what a quarantine looks at.
    pub cleared: Position,
    /// Slots of history rows in use: rows 0..rows.
    pub rows: u8,
    /// Their stored lengths together, bytes.
    pub row_bytes: u32,
    /// The last verdicts.
    pub resolves: Vec<Resolved>,
    /// The state.
    pub stored: Stored,
    /// R94: when the sweep looks at it again. It stands before the state, behind [`RECHECK`], and is left out if it is 0.
    pub recheck_at: Time,
}

/// No state has this tag.
const RECHECK: u8 = 6;

fn encode_recheck<E: Encoder>(at: Time, to: &mut E) -> Result<(), EncodeError> {
    if at == Time(0) { Ok(()) } else { (RECHECK, at).encode(to) }
}

fn grant_mut(stored: &mut Stored) -> Option<&mut Arc<Grant>> {
    match stored {
        Stored::InProgress(grant) | Stored::Indeterminate((grant, _)) | Stored::Completed((grant, _)) => Some(grant),
        Stored::Trace(_) => None,
    }
}

/// The form in which a head is stored.
pub(super) fn pack_head(head: &data::Head) -> Head {
    let mut id = head.id.clone();
    let stored = match &head.stored {
        data::Stored::InProgress(grant) => Stored::InProgress(pack_grant(grant, &head.terms)),
        data::Stored::Indeterminate(grant, why) => Stored::Indeterminate((pack_grant(grant, &head.terms), why.clone())),
        data::Stored::Completed(grant, done) => Stored::Completed((pack_grant(grant, &head.terms), done.clone())),
        data::Stored::Cancelled { grant, until } => {
            Stored::Completed((pack_grant(grant, &head.terms), Box::new(cancellation(grant, *until))))
        }
        data::Stored::Trace { until, released, freed } => {
            if let Some(freed) = freed {
                id = Extension::Freed(freed.clone()).attach(Some(&id));
            }
            Stored::Trace((*until, *released))
        }
        data::Stored::Reserved { until, holders, is_partial } => {
            id = Extension::Reservation(holders.into(), *is_partial).attach(None);
            Stored::Trace((*until, None))
        }
    };
    let data::Head { version, cleared, rows, row_bytes, recheck_at, .. } = *head;
    Head { id, version, cleared, rows, row_bytes, resolves: head.resolves.clone(), stored, recheck_at }
}

fn pack_grant(grant: &Arc<Grant>, terms: &SharedTerms) -> Arc<Grant> {
    if terms.is_empty() {
        return grant.clone();
    }
    let labels = Some(Extension::Terms(terms.clone()).attach(grant.labels.as_ref()));
    Arc::new(Grant { labels, ..(**grant).clone() })
}

/// The completion that stands for a cancellation.
fn cancellation(grant: &Grant, until: Time) -> Completed {
    Completed {
        completed: grant.granted,
        lapsed_at: None,
        by_verdict: true,
        kind: data::OutcomeKind::Unknown,
        is_given: false,
        outcome: None,
        digest: KeyedDigest::default(),
        body_bytes: 0,
        replay_until: until,
        evidence_until: until,
        forgotten: Some(grant.granted.at),
    }
}

/// Decodes a packed head. A slot that can't be read stays in its field, so nothing is lost.
pub(super) fn unpack_head(head: &Head) -> data::Head {
    unpack_owned(head.clone())
}

fn unpack_owned(
    Head { mut id, version, cleared, rows, row_bytes, resolves, mut stored, recheck_at }: Head,
) -> data::Head {
    let mut terms = SharedTerms::default();
    if let Some(grant) = grant_mut(&mut stored)
        && let Some((Extension::Terms(found), labels)) = grant.labels.as_ref().and_then(slot::split)
    {
        (terms, Arc::make_mut(grant).labels) = (found, labels);
    }
    let stored = match stored {
        Stored::InProgress(grant) => data::Stored::InProgress(grant),
        Stored::Indeterminate((grant, why)) => data::Stored::Indeterminate(grant, why),
        Stored::Completed((grant, done)) if terms.is_barred && *done == cancellation(&grant, done.evidence_until) => {
            data::Stored::Cancelled { grant, until: done.evidence_until }
        }
        Stored::Completed((grant, done)) => data::Stored::Completed(grant, done),
        Stored::Trace((until, released)) => match slot::split(&id) {
            Some((Extension::Reservation(holders, is_partial), None)) if released.is_none() => {
                id = Sealed::default();
                data::Stored::Reserved { until, holders: holders.into_owned(), is_partial }
            }
            Some((Extension::Freed(freed), Some(own))) => {
                id = own;
                data::Stored::Trace { until, released, freed: Some(freed) }
            }
            _ => data::Stored::Trace { until, released, freed: None },
        },
    };
    data::Head { id, version, cleared, rows, row_bytes, resolves, stored, terms, recheck_at }
}

/// Whether the head was stored with terms that could not be read.
pub(crate) fn has_unreadable_terms(head: &data::Head) -> bool {
    head.grant().and_then(|grant| grant.labels.as_ref()).is_some_and(slot::is_extended)
}

impl Encode for Head {
    fn encode<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError> {
        let Self { id, version, cleared, rows, row_bytes, resolves, stored, recheck_at } = self;
        (id, version, cleared, rows, row_bytes, resolves).encode(to)?;
        encode_recheck(*recheck_at, to)?;
        let mut stored = stored.clone();
        if let Some(grant) = grant_mut(&mut stored) {
            bundle::refer(grant, id);
        }
        match &stored {
            Stored::Completed((grant, done)) if grant.is_compact() => {
                compact::encode(*version, *cleared, grant, done, to)
            }
            stored => stored.encode(to),
        }
    }
}

impl<C> Decode<C> for Head {
    fn decode<D: Decoder<Context = C>>(from: &mut D) -> Result<Self, DecodeError> {
        let (id, version, cleared, rows, row_bytes, resolves): (Sealed, _, _, _, _, _) = Decode::decode(from)?;
        let has_recheck = from.reader().peek_read(1) == Some(&[RECHECK]);
        let (_, recheck_at): (u8, _) = if has_recheck { Decode::decode(from)? } else { Default::default() };
        let mut stored = match from.reader().peek_read(1) {
            Some([compact::TAG]) => Stored::Completed(compact::decode(version, cleared, from)?),
            _ => Stored::decode(from)?,
        };
        if let Some(grant) = grant_mut(&mut stored).filter(|_| id.key_id != 0) {
            bundle::resolve_all(Arc::make_mut(grant), &id);
        }
        Ok(Self { id, version, cleared, rows, row_bytes, resolves, stored, recheck_at })
    }
}

bincode::impl_borrow_decode!(Head);

impl Encode for data::Head {
    fn encode<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError> {
        let Self { id, version, cleared, rows, row_bytes, resolves, stored, terms, recheck_at } = self;
        match stored {
            // Most heads are written in this state, so it is spared the copy of its outcome.
            data::Stored::Completed(grant, done) if grant.is_compact() => {
                let mut grant = pack_grant(grant, terms);
                bundle::refer(&mut grant, id);
                (id, version, cleared, rows, row_bytes, resolves).encode(to)?;
                encode_recheck(*recheck_at, to)?;
                compact::encode(*version, *cleared, &grant, done, to)
            }
            _ => pack_head(self).encode(to),
        }
    }
}

impl<C> Decode<C> for data::Head {
    fn decode<D: Decoder<Context = C>>(from: &mut D) -> Result<Self, DecodeError> {
        Head::decode(from).map(unpack_owned)
    }
}

bincode::impl_borrow_decode!(data::Head);
