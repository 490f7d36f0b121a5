//! The periods in which the whole cluster was stopped (R94).

use std::sync::Arc;

use bincode::{
    Decode, Encode,
    de::{Decoder, read::Reader},
    enc::Encoder,
    error::{DecodeError, EncodeError},
};
use semel_core::id::{Position, Time};

/// Beyond this many stops, the shortest is counted as a part of the next. Replicas must agree on it.
pub(crate) const STOPS_MAX: usize = 256;

/// The command that logs a stop, which ended at the time of its entry. It must be the entry's last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ClusterStopped {
    /// How long it was by the wall clocks, ms.
    pub ms: u64,
}

/// One stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Stop {
    /// The last position before it.
    pub after: Position,
    /// When it ended.
    pub end: Time,
    /// How long it was, ms.
    pub ms: u64,
}

/// All stops, oldest first. There are none below feature level 10.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stops(Arc<[Stop]>);

impl Stops {
    /// The stops, oldest first.
    pub fn all(&self) -> &[Stop] {
        &self.0
    }

    /// For how long the cluster was stopped since `then`, ms.
    #[inline]
    pub fn since(&self, then: Time) -> u64 {
        let later = self.0.iter().rev().take_while(|stop| stop.end > then);
        later.map(|stop| stop.ms.min(stop.end.since_ms(then))).sum()
    }

    /// For how long the cluster was stopped since it applied this position, ms.
    pub(crate) fn since_position(&self, position: Position) -> u64 {
        self.0.iter().rev().take_while(|stop| stop.after >= position).map(|stop| stop.ms).sum()
    }

    /// Adds the latest stop. A full list moves its shortest one to a later time, which only lengthens deadlines.
    pub(crate) fn push(&mut self, stop: Stop) {
        let mut all = [&self.0[..], &[stop]].concat();
        if all.len() > STOPS_MAX {
            // The latest stays exact, because the short waits depend on it.
            let shortest = (0..all.len() - 2).min_by_key(|at| all[*at].ms).expect("there are more than two stops");
            let moved = all.remove(shortest);
            all[shortest].ms += moved.ms;
        }
        self.0 = all.into();
    }
}

// They end the globals, and are left out if there are none. So a value without them is that of feature level 9.
impl Encode for Stops {
    fn encode<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError> {
        if self.0.is_empty() { Ok(()) } else { (1_u8, &self.0[..]).encode(to) }
    }
}

impl<C> Decode<C> for Stops {
    fn decode<D: Decoder<Context = C>>(from: &mut D) -> Result<Self, DecodeError> {
        let has_any = from.reader().peek_read(1) == Some(&[1]);
        let (_, all): (u8, Vec<Stop>) = if has_any { Decode::decode(from)? } else { Default::default() };
        Ok(Self(all.into()))
    }
}

bincode::impl_borrow_decode!(Stops);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]
        #[test]
        fn a_full_list_counts_no_less_than_was_stopped_and_no_more_than_has_passed(
            periods in proptest::collection::vec((1..100_000_u64, 1..100_000_u64), STOPS_MAX..3 * STOPS_MAX),
        ) {
            let (mut stops, mut now, mut total, mut starts) = (Stops::default(), Time(0), 0, Vec::new());
            for (position, (running_ms, ms)) in (0..).map(Position).zip(periods) {
                starts.push((position, now, total));
                (now, total) = (now.plus_ms(running_ms + ms), total + ms);
                stops.push(Stop { after: position, end: now, ms });
            }
            prop_assert_eq!((stops.all().len(), stops.since(Time(0))), (STOPS_MAX, total));
            for (position, then, before) in starts {
                prop_assert!((total - before..=now.since_ms(then)).contains(&stops.since(then)));
                prop_assert!(stops.since_position(position) >= total - before);
            }
        }
    }
}
