//! Sparse, copy-on-write file contents for the in-memory disk.
//!
//! Log segments are mostly zeros, each file has a cached and a durable version, and every simulated crash copies the
//! disk. So zeros take no memory, and written bytes are shared between all copies.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use bytes::Bytes;

use crate::disk::set_bytes;

#[derive(Debug, Clone, Default)]
pub(super) struct Content {
    /// The stored ranges, by offset. They are not empty and don't overlap. The gaps between them are zeros.
    pieces: Arc<BTreeMap<usize, Bytes>>,
    len: usize,
}

impl Content {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        let set = Some(&bytes[..set_bytes(bytes)]).filter(|set| !set.is_empty());
        let pieces = set.map(|set| (0, Bytes::copy_from_slice(set))).into_iter().collect();
        Self { pieces: Arc::new(pieces), len: bytes.len() }
    }

    pub(crate) fn zeros(len: usize) -> Self {
        Self { len, ..Self::default() }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Truncates the contents, or extends them with zeros.
    pub(crate) fn resize(&mut self, len: usize) {
        self.clear(len, len.max(self.len));
        self.len = len;
    }

    /// The bytes `from..to`, which must be in range.
    pub(crate) fn part(&self, from: usize, to: usize) -> Self {
        let pieces = self.within(from, to).map(|(at, piece, range)| (at, piece.slice(range))).collect();
        Self { pieces: Arc::new(pieces), len: to - from }
    }

    /// Copies the bytes from `offset` on into `buf`, and returns how many there were.
    pub(crate) fn read(&self, buf: &mut [u8], offset: usize) -> usize {
        let count = buf.len().min(self.len.saturating_sub(offset));
        let mut filled = 0;
        for (at, piece, range) in self.within(offset, offset + count) {
            buf[filled..at].fill(0);
            filled = at + range.len();
            buf[at..filled].copy_from_slice(&piece[range]);
        }
        buf[filled..count].fill(0);
        count
    }

    /// Writes `data` at `offset`, extending the contents if necessary.
    pub(crate) fn put(&mut self, offset: usize, data: &Self) {
        if data.len == 0 {
            return;
        }
        self.len = self.len.max(offset + data.len);
        self.clear(offset, offset + data.len);
        Arc::make_mut(&mut self.pieces).extend(data.pieces.iter().map(|(at, piece)| (offset + at, piece.clone())));
    }

    pub(crate) fn to_vec(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.len];
        self.read(&mut bytes, 0);
        bytes
    }

    /// The pieces that overlap `from..to`, each with the overlap's offset from `from` and its range within the piece.
    fn within(&self, from: usize, to: usize) -> impl Iterator<Item = (usize, &Bytes, Range<usize>)> {
        let first = self.pieces.range(..from).next_back().map_or(from, |(at, _)| *at);
        self.pieces.range(first..to).filter_map(move |(at, piece)| {
            let (start, end) = (from.max(*at), to.min(at + piece.len()));
            (start < end).then(|| (start - from, piece, start - at..end - at))
        })
    }

    /// Sets `from..to` to zeros.
    fn clear(&mut self, from: usize, to: usize) {
        let pieces = Arc::make_mut(&mut self.pieces);
        for edge in [from, to] {
            if let Some((at, piece)) = pieces.range_mut(..edge).next_back()
                && at + piece.len() > edge
            {
                let behind = piece.split_off(edge - at);
                pieces.insert(edge, behind);
            }
        }
        pieces.extract_if(from..to, |_, _| true).for_each(drop);
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::Content;

    proptest! {
        #[test]
        fn it_behaves_like_a_vector_of_bytes(steps in vec((0..40_usize, vec(0..2_u8, 0..8)), 0..20)) {
            let (mut content, mut plain) = (Content::default(), Vec::new());
            for (at, data) in steps {
                let before = (content.clone(), plain.clone());
                if data.is_empty() {
                    content.resize(at);
                    plain.resize(at, 0);
                } else {
                    content.put(at, &Content::of(&data));
                    plain.resize(plain.len().max(at + data.len()), 0);
                    plain[at..at + data.len()].copy_from_slice(&data);
                }
                let mut read = [9; 64];
                let count = content.read(&mut read, at / 2);
                prop_assert_eq!(&read[..count], &plain[at / 2..]);
                prop_assert_eq!(content.part(at / 2, at).to_vec(), &plain[at / 2..at]);
                prop_assert_eq!(before.0.to_vec(), before.1);
            }
        }
    }
}
