//! The changed record heads in one layer of the overlay. A head is a record's state without its separately stored body.
//!
//! A head that will change again soon is kept decoded, and all others are kept encoded in contiguous memory. A decoded
//! head is a dozen small allocations. Visiting those at the flush, when they have left the CPU caches, costs several
//! times as much as encoding the head at once.

use std::{collections::HashMap, ops::Range, sync::Arc};

use bytes::Bytes;
use foldhash::fast::RandomState;
use semel_core::limits;
use semel_records::{
    codec,
    data::{Head, RecordRef, Stored, WHILE_OPEN},
};

use super::layer::ENTRY_BYTES;

/// A new chunk is started when fewer bytes than this are left. Most heads are smaller, even with an inline body.
const HEAD_ROOM: usize = 2 << 10;

/// A head as a layer holds it.
#[derive(Debug)]
enum Held {
    Open(Arc<Head>),
    Encoded { chunk: u32, start: u32, end: u32 },
    Removed,
}

impl Held {
    /// The approximate memory that is freed when this entry is replaced, in bytes.
    fn bytes(&self) -> usize {
        match self {
            Held::Open(head) => 3 * ENTRY_BYTES + codec::size::of_head(head) as usize,
            Held::Encoded { .. } | Held::Removed => ENTRY_BYTES,
        }
    }
}

/// The latest head of each record that changed.
#[derive(Debug, Default)]
pub(super) struct Heads {
    held: HashMap<RecordRef, Held, RandomState>,
    full: Vec<Bytes>,
    /// The chunk that is being filled.
    last: Vec<u8>,
}

/// Whether a head is likely to be written again soon. That includes a completed step of an open request: each later
/// step reads it, and its retention windows are set when the request finishes.
fn changes_soon(head: &Head) -> bool {
    matches!(head.stored, Stored::InProgress(_)) || head.evidence_until() == Some(WHILE_OPEN)
}

fn range(start: u32, end: u32) -> Range<usize> {
    start as usize..end as usize
}

impl Heads {
    /// An empty set for the next layer, with capacity for as many heads as this one has.
    pub(crate) fn next(&self) -> Self {
        Self { held: HashMap::with_capacity_and_hasher(self.held.len(), RandomState::default()), ..Self::default() }
    }

    /// Returns `None` if this layer hasn't changed the record, and `Some(None)` if it has removed it.
    pub(crate) fn get(&self, record: &RecordRef) -> Option<Option<Arc<Head>>> {
        self.held.get(record).map(|held| match *held {
            Held::Open(ref head) => Some(Arc::clone(head)),
            Held::Encoded { chunk, start, end } => {
                let chunk = self.full.get(chunk as usize).map_or(&self.last[..], |full| full);
                Some(Arc::new(codec::decode(&chunk[range(start, end)]).expect("`put` encoded this head")))
            }
            Held::Removed => None,
        })
    }

    /// Writes or removes a head, and updates the memory usage in `bytes`.
    pub(crate) fn put(&mut self, record: &RecordRef, head: Option<Arc<Head>>, bytes: &mut usize) {
        let held = match head {
            Some(head) if changes_soon(&head) => Held::Open(head),
            Some(head) => {
                if self.last.capacity() - self.last.len() < HEAD_ROOM {
                    let full = std::mem::replace(&mut self.last, Vec::with_capacity(limits::OVERLAY_CHUNK_BYTES));
                    self.full.push(full.into());
                }
                let start = self.last.len();
                codec::encode_onto(&*head, &mut self.last);
                *bytes += self.last.len() - start;
                let small = |count: usize| u32::try_from(count).expect("chunks are small, and in memory");
                Held::Encoded { chunk: small(self.full.len()), start: small(start), end: small(self.last.len()) }
            }
            None => Held::Removed,
        };
        *bytes += held.bytes();
        *bytes -= self.held.insert(record.clone(), held).map_or(0, |before| before.bytes());
    }

    /// The records that changed, in no order.
    pub(crate) fn records(&self) -> impl ExactSizeIterator<Item = &RecordRef> {
        self.held.keys()
    }

    /// All changed heads, encoded and in key order. `None` marks a removed record.
    pub(crate) fn encoded(&self) -> impl Iterator<Item = (&RecordRef, Option<Bytes>)> {
        let mut all: Vec<_> = self.held.iter().collect();
        all.sort_unstable_by_key(|(record, _)| *record);
        let last = Bytes::copy_from_slice(&self.last);
        all.into_iter().map(move |(record, held)| match *held {
            Held::Open(ref head) => (record, Some(codec::encode(&**head))),
            Held::Encoded { chunk, start, end } => {
                (record, Some(self.full.get(chunk as usize).unwrap_or(&last).slice(range(start, end))))
            }
            Held::Removed => (record, None),
        })
    }
}
