//! Answers as bytes: what a leader sends back to the node that forwarded commands to it. Explicit tags, a version byte in
//! front (`codec`); `FORMAT.md` says which.

use bincode::{
    Decode, Encode,
    de::{BorrowDecode, BorrowDecoder, Decoder},
    enc::Encoder,
    error::{DecodeError, EncodeError},
};
use bytes::Bytes;
use semel_core::{
    id::{Fence, Position, Time, Uuid},
    refusal::{Code, Refusal},
};

use super::{
    obstacle,
    value::{self, CodecError},
};
use crate::data::{Answer, Applied, ClaimAnswer, ExpiredReason, Head, Phase, Point, unknown_tag};

/// What became of each command, in the order in which they were sent.
pub type Answers = Vec<Result<Applied, Refusal>>;

/// The answers behind a version byte.
pub fn encode_answers(answers: &Answers) -> Bytes {
    let items: Vec<Item> = answers.iter().cloned().map(Item).collect();
    value::encode(&items)
}

/// The answers of these bytes.
///
/// # Errors
/// [`CodecError`]: a newer release wrote them, or they are damaged.
pub fn decode_answers(bytes: &[u8]) -> Result<Answers, CodecError> {
    let items: Vec<Item> = value::decode(bytes)?;
    Ok(items.into_iter().map(|Item(item)| item).collect())
}

/// A refusal behind a version byte.
pub fn encode_refusal(refusal: &Refusal) -> Bytes {
    value::encode(&WireRefusal(refusal.clone()))
}

/// The refusal of these bytes.
///
/// # Errors
/// As [`decode_answers`].
pub fn decode_refusal(bytes: &[u8]) -> Result<Refusal, CodecError> {
    value::decode::<WireRefusal>(bytes).map(|WireRefusal(refusal)| refusal)
}

/// A command's answer, or why it has none.
struct Item(Result<Applied, Refusal>);

const TAG_APPLIED: u8 = 1;
const TAG_REFUSED: u8 = 2;

impl Encode for Item {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        match &self.0 {
            Ok(Applied { index, now, answer }) => {
                (TAG_APPLIED, *index, *now).encode(encoder)?;
                match answer {
                    Ok(answer) => {
                        TAG_APPLIED.encode(encoder)?;
                        answer.encode(encoder)
                    }
                    Err(refusal) => (TAG_REFUSED, WireRefusal(refusal.clone())).encode(encoder),
                }
            }
            Err(refusal) => (TAG_REFUSED, WireRefusal(refusal.clone())).encode(encoder),
        }
    }
}

impl<C> Decode<C> for Item {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        match u8::decode(decoder)? {
            TAG_APPLIED => {
                let (index, now) = Decode::decode(decoder)?;
                let answer = match u8::decode(decoder)? {
                    TAG_APPLIED => Ok(Answer::decode(decoder)?),
                    TAG_REFUSED => Err(WireRefusal::decode(decoder)?.0),
                    tag => return Err(unknown_tag("an answered command", tag)),
                };
                Ok(Self(Ok(Applied { index, now, answer })))
            }
            TAG_REFUSED => Ok(Self(Err(WireRefusal::decode(decoder)?.0))),
            tag => Err(unknown_tag("an answered command", tag)),
        }
    }
}

/// A refusal: its code by name, so that the table may be put in another order. Who leads is left out: the node that
/// forwards knows, and adds it where it is asked to.
struct WireRefusal(Refusal);

impl Encode for WireRefusal {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Refusal { code, detail: _, obstacle: _, retry_after_ms, index, attempt_id, leader: _ } = &self.0;
        (code.as_str(), &*obstacle::text_of(&self.0)).encode(encoder)?;
        (*retry_after_ms, *index, *attempt_id).encode(encoder)
    }
}

impl<C> Decode<C> for WireRefusal {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (code, detail): (String, String) = Decode::decode(decoder)?;
        let code = Code::parse(&code).ok_or(DecodeError::Other("unknown code of a refusal"))?;
        let (retry_after_ms, index, attempt_id) = Decode::decode(decoder)?;
        let obstacle = obstacle::parse(code, &detail);
        Ok(Self(Refusal { code, detail: detail.into(), obstacle, retry_after_ms, index, attempt_id, leader: None }))
    }
}

impl Encode for Answer {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        match self {
            Answer::Claim(claim) => {
                1_u8.encode(encoder)?;
                claim.encode(encoder)
            }
            Answer::Changed(changed) => {
                2_u8.encode(encoder)?;
                changed.encode(encoder)
            }
            Answer::Investigated(head) => {
                3_u8.encode(encoder)?;
                head.encode(encoder)
            }
            Answer::Policy(policy) => {
                4_u8.encode(encoder)?;
                policy.encode(encoder)
            }
            Answer::Done => 5_u8.encode(encoder),
            Answer::Token(token) => {
                6_u8.encode(encoder)?;
                token.encode(encoder)
            }
        }
    }
}

impl<C> Decode<C> for Answer {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Ok(match u8::decode(decoder)? {
            1 => Answer::Claim(Decode::decode(decoder)?),
            2 => Answer::Changed(Decode::decode(decoder)?),
            3 => Answer::Investigated(Decode::decode(decoder)?),
            4 => Answer::Policy(Decode::decode(decoder)?),
            5 => Answer::Done,
            6 => Answer::Token(Decode::decode(decoder)?),
            tag => return Err(unknown_tag("Answer", tag)),
        })
    }
}

impl Encode for ClaimAnswer {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        match self {
            ClaimAnswer::New { head, repeated } => {
                let grant = head.grant().expect("a granted record has a grant");
                let phase = if grant.begun.is_some() { Phase::Begun } else { Phase::Staged };
                (1_u8, grant.fence(), grant.attempt, grant.attempt_id, phase, head.version, repeated)
                    .encode(encoder)?;
                (grant.lease_ms, grant.deadline, &grant.checkpoint, head).encode(encoder)
            }
            ClaimAnswer::Cancelled { until } => {
                (6_u8, ExpiredReason::Forgotten, None::<Time>, Some(until)).encode(encoder)
            }
            ClaimAnswer::InProgress { retry_after_ms, since } => (2_u8, *retry_after_ms, *since).encode(encoder),
            ClaimAnswer::Conflict { state, since } => (3_u8, *state, *since).encode(encoder),
            ClaimAnswer::Indeterminate { since, reason, retry_after_ms } => {
                (4_u8, *since, *retry_after_ms).encode(encoder)?;
                reason.encode(encoder)
            }
            ClaimAnswer::Completed(replay) => {
                5_u8.encode(encoder)?;
                replay.encode(encoder)
            }
            ClaimAnswer::Expired { reason, completed_at, evidence_until } => {
                (6_u8, *reason, *completed_at, *evidence_until).encode(encoder)
            }
        }
    }
}

impl<C> Decode<C> for ClaimAnswer {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Ok(match u8::decode(decoder)? {
            1 => {
                // The head has all of these values but one. They stay, because the last release expects them here.
                let (.., repeated): (Fence, u32, Uuid, Phase, Position, bool) = Decode::decode(decoder)?;
                let (.., head): (u32, Time, Option<Point>, Head) = Decode::decode(decoder)?;
                if head.grant().is_none() {
                    return Err(DecodeError::Other("a granted record has no grant"));
                }
                ClaimAnswer::New { head: head.into(), repeated }
            }
            2 => {
                let (retry_after_ms, since) = Decode::decode(decoder)?;
                ClaimAnswer::InProgress { retry_after_ms, since }
            }
            3 => {
                let (state, since) = Decode::decode(decoder)?;
                ClaimAnswer::Conflict { state, since }
            }
            4 => {
                let (since, retry_after_ms) = Decode::decode(decoder)?;
                ClaimAnswer::Indeterminate { since, reason: Decode::decode(decoder)?, retry_after_ms }
            }
            5 => ClaimAnswer::Completed(Decode::decode(decoder)?),
            6 => match Decode::decode(decoder)? {
                // A cancelled key has evidence, but no time of completion.
                (_, None, Some(until)) => ClaimAnswer::Cancelled { until },
                (reason, completed_at, evidence_until) => ClaimAnswer::Expired { reason, completed_at, evidence_until },
            },
            tag => return Err(unknown_tag("ClaimAnswer", tag)),
        })
    }
}

macro_rules! borrowed {
    ($($Type:ty),*) => {
        $(impl<'de, C> BorrowDecode<'de, C> for $Type {
            fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
                <Self as Decode<C>>::decode(decoder)
            }
        })*
    };
}
borrowed!(Item, WireRefusal, Answer, ClaimAnswer);

#[cfg(test)]
mod tests;
