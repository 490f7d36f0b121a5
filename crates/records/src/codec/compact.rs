//! The bytes of a compact completed record, which leave out its lease terms and half of each digest. See FORMAT.md.

use std::sync::Arc;

use bincode::{
    Decode, Encode,
    de::Decoder,
    enc::Encoder,
    error::{DecodeError, EncodeError},
};
use semel_core::id::{Position, Time};

use crate::data::{Completed, Fingerprints, Grant, KEPT_DIGEST_BYTES, KeyedDigest, LapseRule, Moment};

/// The tag of the compact form, which follows those of the other states.
pub(super) const TAG: u8 = 5;

type Prefix = [u8; KEPT_DIGEST_BYTES];

fn prefix(digest: &KeyedDigest) -> &Prefix {
    digest.first_chunk().expect("16 of 32 bytes")
}

fn padded(prefix: &Prefix) -> KeyedDigest {
    let mut digest = KeyedDigest::default();
    digest[..prefix.len()].copy_from_slice(prefix);
    digest
}

/// Fields that most records share come first and random ones after them, so that a compressor finds one long match.
/// Differences wrap, so every value survives.
pub(super) fn encode<E: Encoder>(
    version: Position,
    cleared: Position,
    grant: &Grant,
    done: &Completed,
    to: &mut E,
) -> Result<(), EncodeError> {
    let (granted, completed) = (grant.granted, done.completed);
    let less = u64::wrapping_sub;
    (TAG, less(cleared.0, granted.position.0), less(version.0, completed.position.0)).encode(to)?;
    (less(done.replay_until.0, completed.at.0), less(done.evidence_until.0, completed.at.0)).encode(to)?;
    (grant.attempt, done.flags(), done.lapsed_at, done.forgotten, &done.outcome).encode(to)?;
    (&grant.actor, &grant.checkpoint, &grant.labels).encode(to)?;
    let begun = grant.begun.map(|begun| (less(begun.position.0, granted.position.0), less(begun.at.0, granted.at.0)));
    (begun, done.body_bytes, &grant.fingerprints.sealed, grant.fingerprints.keyed.len()).encode(to)?;
    for (scheme, digest) in &grant.fingerprints.keyed {
        (scheme, prefix(digest)).encode(to)?;
    }
    (prefix(&done.digest), grant.attempt_id, less(completed.at.0, granted.at.0), granted.at).encode(to)
}

pub(super) fn decode<D: Decoder>(
    version: Position,
    cleared: Position,
    from: &mut D,
) -> Result<(Arc<Grant>, Box<Completed>), DecodeError> {
    let (_tag, before_cleared, before_version): (u8, u64, u64) = Decode::decode(from)?;
    let (replay_ms, evidence_ms): (u64, u64) = Decode::decode(from)?;
    let (attempt, flags, lapsed_at, forgotten, outcome) = Decode::decode(from)?;
    let (by_verdict, kind, is_given) = Completed::of_flags(flags)?;
    let (actor, checkpoint, labels) = Decode::decode(from)?;
    let (begun, body_bytes): (Option<(u64, u64)>, u32) = Decode::decode(from)?;
    let (sealed, keyed): (_, Vec<(u32, Prefix)>) = Decode::decode(from)?;
    let (digest, attempt_id, run_ms, granted_at): (Prefix, _, u64, Time) = Decode::decode(from)?;

    let after = |time: Time, ms: u64| Time(time.0.wrapping_add(ms));
    let granted = Moment { position: Position(cleared.0.wrapping_sub(before_cleared)), at: granted_at };
    let completed =
        Moment { position: Position(version.0.wrapping_sub(before_version)), at: after(granted_at, run_ms) };
    let keyed = keyed.iter().map(|(scheme, digest)| (*scheme, padded(digest))).collect();
    let grant = Grant {
        granted,
        attempt,
        attempt_id,
        fingerprints: Fingerprints { keyed, sealed },
        labels,
        lease_ms: 0,
        deadline: Time(0),
        on_lapse: LapseRule::Hold,
        replay_s_wanted: None,
        evidence_s_wanted: None,
        replay_s: 0,
        evidence_s: 0,
        begun: begun.map(|(positions, ms)| Moment {
            position: Position(granted.position.0.wrapping_add(positions)),
            at: after(granted_at, ms),
        }),
        begun_before: false,
        checkpoint,
        actor,
    };
    let done = Completed {
        completed,
        lapsed_at,
        by_verdict,
        kind,
        is_given,
        outcome,
        digest: padded(&digest),
        body_bytes,
        replay_until: after(completed.at, replay_ms),
        evidence_until: after(completed.at, evidence_ms),
        forgotten,
    };
    Ok((Arc::new(grant), Box::new(done)))
}
