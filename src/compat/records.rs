//! The released paths of the state machine, and its functions on packed commands and heads.

mod standing;

pub use semel_core::records::{
    driver::apply,
    rules::policy::{effective, effective_of},
};
use semel_core::{
    id::Time,
    records::{
        codec::{pack_claim_answer, unpack, unpack_head},
        data,
        rules::{State, claim, in_flight},
    },
    refusal::Refusal,
};

/// What a claim would do.
#[derive(Debug)]
pub enum Decision {
    /// It changes nothing and gets this answer.
    Answer(answer::ClaimAnswer),
    /// Only the log can say.
    Propose,
}

/// Decides a claim at `now` without changing anything.
pub fn decide(state: &impl State, claim: &command::Claim, now: Time) -> Result<Decision, Refusal> {
    Ok(match with_request(claim, |request| claim::decide(state, request, now))? {
        claim::Decision::Answer(answer) => Decision::Answer(pack_claim_answer(answer)),
        claim::Decision::Propose => Decision::Propose,
    })
}

/// Whether [`decide`] would leave it to the log.
pub fn would_change(state: &impl State, claim: &command::Claim, now: Time) -> bool {
    with_request(claim, |request| claim::would_change(state, request, now))
}

fn with_request<T>(claim: &command::Claim, then: impl FnOnce(&data::Request<'_>) -> T) -> T {
    use data::Command::{Cancel, Claim, LateReport};
    match unpack(&command::Command::Claim(claim.clone().into())) {
        Claim(request) | Cancel(request, _) | LateReport(request, _) => then(&request),
        _ => unreachable!("a packed claim holds a request"),
    }
}

/// How long the owner of this head may still cause an effect.
pub fn owner_may_act_ms(state: &impl State, record: &command::RecordRef, head: &record::Head, now: Time) -> u64 {
    in_flight::owner_may_act_ms(state, record, &unpack_head(head), now)
}

pub mod answer {
    pub use semel_core::records::{
        codec::packed::{Answer, Applied, ClaimAnswer, New},
        data::{Changed, ExpiredReason, Phase, Reason, Replay},
    };

    pub mod wire {
        pub use semel_core::records::codec::wire::{
            Answers, decode_answers, decode_refusal, encode_answers, encode_refusal,
        };
    }
}

pub mod audit {
    pub use semel_core::records::rules::audit::{cluster_due, first};
}

pub mod check {
    pub use semel_core::records::driver::check::{CheckError, check, readable};
}

pub mod closing {
    pub use semel_core::records::{
        data::{Closing, TenantClosed, TenantKeysDestroyed},
        rules::closing::{is_closed, no_key},
    };
}

pub mod codec {
    pub use semel_core::records::{
        codec::{CodecError, FORMAT_VERSION, decode, encode, encode_onto},
        data::Blob,
    };
}

pub mod command {
    pub use semel_core::records::{
        codec::packed::{ByToken, CallerCommand, Command, Entry},
        data::{
            Claim, Deed, DoubtEnded, FEATURE_LEVEL, FeatureRaised, Fingerprints, Forget, Init, Investigate,
            KeyedDigest, LapseRule, NodeRetired, Noted, OwnerAction, OwnerCommand, PolicySet, ProposedOutcome,
            ProposedPoint, Reconciler, RecordRef, Resolve, Restored, Sealed, TenantOpened, Token, TokenCreated,
            TokenRevoked, TokensDropped, Verdict, Wrapped, WritesEnded,
        },
    };

    pub const IN_FLIGHT_LEVEL: u32 = super::data::Feature::InFlightSuspend.level();
    pub const TOMBSTONE_LEVEL: u32 = super::data::Feature::Tombstones.level();
}

pub mod history {
    pub use semel_core::records::rules::timeline::HistoryEvent;

    use super::{
        Time,
        record::{Head, Row},
        state::Globals,
        unpack_head,
    };

    /// The history of a record at `now`, oldest first.
    pub fn history(
        head: Option<&Head>,
        rows: &[std::sync::Arc<Row>],
        now: Time,
        globals: &Globals,
    ) -> Vec<HistoryEvent> {
        semel_core::records::rules::timeline::history(head.map(unpack_head).as_ref(), rows, now, globals)
    }
}

pub mod keys {
    pub use semel_core::records::codec::keys::{
        AUDIT, BODIES, CLOSINGS, COUNTERS, DATA_KEYS, DEADLINES, HEADS, KEY_RING, META, META_ENABLED, META_ENDED,
        META_GLOBALS, META_SEALING, POLICIES, ROWS, SINCE, StoreKey, TENANTS, TOKENS, since_prefix, tenant_prefix,
    };
}

pub mod memory {
    pub use semel_core::records::driver::MemoryState;
}

pub mod policy {
    pub use semel_core::records::data::{
        Effective, ExpiredClaims, Limits, LowEntropyKeys, Overrides, Oversize, Patch, Policy, PolicyLevel, PolicyPatch,
        Quotas, Raised,
    };
}

pub mod record {
    pub use semel_core::records::{
        codec::packed::{Head, Stored},
        data::{
            BodyPlace, Completed, Grant, Indeterminate, Investigation, Moment, Outcome, PastAttempt, Point, ReasonTag,
            Resolved, Row, RowKind, StateWord, VerdictWord,
        },
    };

    pub use super::standing::Standing;
}

pub mod rekey {
    pub use semel_core::records::data::{
        DataKeyAdded, DataKeyRemoved, KeyRotated, Rewrapped, RootsRewrapped, SealingEnabled,
    };
}

pub mod reseal {
    pub use semel_core::records::data::{Place, Replacement, Resealed, ResealedRecord, ResealedToken};

    use super::{
        State,
        command::{RecordRef, Sealed},
        record::Head,
        unpack_head,
    };

    /// Every sealed field of a record, with its place.
    pub fn fields(state: &impl State, record: &RecordRef, head: &Head) -> Vec<(Place, Sealed)> {
        semel_core::records::rules::reseal::fields(state, record, &unpack_head(head))
    }
}

pub mod sealing {
    pub use semel_core::records::{
        codec::{KeyRow, KeyTable},
        data::{DataKey, DataKeys, Enabled, OuterKey, RingEntry, RingState, SealedInit, SealedTenantOpened, Sealing},
    };
}

pub mod state {
    pub use semel_core::records::{
        data::{
            AuditKind, AuditRow, ChainHead, Counters, Deadline, DeadlineKind, Doubt, Ended, Event, Formed, Globals,
            SinceList, TenantState,
        },
        rules::State,
    };
}

pub mod token {
    pub use semel_core::records::{
        data::{TokenCreated, TokenRevoked, TokensDropped},
        rules::token::{NO_SUCH_TOKEN, unauthenticated},
    };
}

#[cfg(test)]
mod tests {
    use super::{
        answer::{ClaimAnswer, ExpiredReason},
        command::{Claim, Command, Entry},
        memory::MemoryState,
        record::Standing,
        *,
    };

    /// A log with every kind of record. It ends with a cancellation.
    fn entries() -> impl Iterator<Item = Entry> {
        let lines = include_str!("../../tests/golden/records-v1/proof.hex").lines();
        lines.filter(|line| !line.contains(' ')).map(|line| {
            let byte = |at| u8::from_str_radix(&line[at..at + 2], 16).unwrap();
            codec::decode(&Vec::from_iter((0..line.len()).step_by(2).map(byte))).unwrap()
        })
    }

    #[test]
    fn a_packed_head_reads_like_the_state_machines() {
        let mut state = MemoryState::default();
        for entry in entries() {
            apply(&mut state, &entry);
            let (globals, heads) = (state.globals(), state.heads_after(None, usize::MAX));
            assert_eq!(heads.iter().map(|(_, head)| head.bytes()).sum::<u64>(), globals.total.bytes);
            for (record, packed) in heads {
                let typed = state.load(&record);
                for now in (0..32).map(|power| globals.time.plus_s(1 << power)) {
                    let old = Standing::of(Some(&packed), now, globals);
                    let new = data::Standing::of(typed.as_deref(), now, globals);
                    assert_eq!((old.word(), old.since()), (new.word(), new.since()));
                    assert_eq!(old.next_change(now), new.next_change(now));
                }
            }
        }
    }

    #[test]
    fn a_cancelled_key_is_answered_as_forgotten() {
        let mut state = MemoryState::default();
        entries().for_each(|entry| drop(apply(&mut state, &entry)));
        let last = entries().last().unwrap();
        let Command::Claim(cancel) = &*last.commands[0] else { panic!("{last:?}") };
        let claim = Claim { labels: None, ..(**cancel).clone() };
        let Ok(Decision::Answer(ClaimAnswer::Expired { reason, completed_at, evidence_until })) =
            decide(&state, &claim, last.time)
        else {
            panic!("the key is cancelled")
        };
        assert_eq!((reason, completed_at), (ExpiredReason::Forgotten, None));
        assert!(!would_change(&state, &claim, last.time) && would_change(&state, &claim, evidence_until.unwrap()));
    }
}
