//! The bytes of a file in memory. Most of a log's segment is zeros, and every crash copies a disk: so zeros at the end take no
//! room, and copies share what neither has changed.

use std::sync::Arc;

use crate::disk::set_bytes;

#[derive(Debug, Clone, Default)]
pub(super) struct Content {
    /// Its beginning; zeros follow.
    held: Arc<Vec<u8>>,
    len: usize,
}

impl Content {
    pub fn of(bytes: &[u8]) -> Self {
        Self { held: Arc::new(bytes[..set_bytes(bytes)].to_vec()), len: bytes.len() }
    }

    pub fn zeros(len: usize) -> Self {
        Self { len, ..Self::default() }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    /// Cuts it, or adds zeros.
    pub fn resize(&mut self, len: usize) {
        if len < self.held.len() {
            Arc::make_mut(&mut self.held).truncate(len);
        }
        self.len = len;
    }

    /// What is held of `from..to`.
    fn held(&self, from: usize, to: usize) -> &[u8] {
        self.held.get(from..to.min(self.held.len())).unwrap_or_default()
    }

    /// The bytes `from..to`, which it has.
    pub fn part(&self, from: usize, to: usize) -> Self {
        Self { len: to - from, ..Self::of(self.held(from, to)) }
    }

    /// Fills `buf` from `offset` on, as far as there are bytes: how many.
    pub fn read(&self, buf: &mut [u8], offset: usize) -> usize {
        let count = buf.len().min(self.len.saturating_sub(offset));
        let held = self.held(offset, offset + count);
        buf[..held.len()].copy_from_slice(held);
        buf[held.len()..count].fill(0);
        count
    }

    /// Writes `data` at `offset`, and grows as far as that takes.
    pub fn put(&mut self, offset: usize, data: &Self) {
        if data.len == 0 {
            return;
        }
        self.len = self.len.max(offset + data.len);
        let held = Arc::make_mut(&mut self.held);
        if !data.held.is_empty() {
            held.resize(held.len().max(offset + data.held.len()), 0);
        }
        data.read(held.get_mut(offset..).unwrap_or_default(), 0);
    }

    pub fn to_vec(&self) -> Vec<u8> {
        let mut bytes = self.held.to_vec();
        bytes.resize(self.len, 0);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::Content;

    proptest! {
        #[test]
        fn it_is_a_plain_vector_to_whoever_looks(steps in vec((0..40_usize, vec(0..2_u8, 0..8)), 0..20)) {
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
