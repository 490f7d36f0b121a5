//! Incremental parser for length-prefixed streams, such as HTTP/2 frames or gRPC messages. Each chunk has a fixed-size
//! header that gives its length, and the input may be split at any byte.

/// Tracks the chunk boundaries of a stream.
#[derive(Debug)]
pub struct Chunks<const HEAD_BYTES: usize> {
    head: [u8; HEAD_BYTES],
    have: usize,
    /// Bytes until the next header.
    rest: usize,
}

impl<const HEAD_BYTES: usize> Chunks<HEAD_BYTES> {
    /// Starts a stream whose first header comes after `rest` bytes.
    pub fn behind(rest: usize) -> Self {
        Self { head: [0; HEAD_BYTES], have: 0, rest }
    }

    /// Whether the input so far ends on a chunk boundary.
    pub fn is_between(&self) -> bool {
        self.rest == 0 && self.have == 0
    }

    /// Consumes `bytes`. Calls `length` with each completed header, to get the length of the payload that follows it.
    pub fn pass(&mut self, mut bytes: &[u8], mut length: impl FnMut([u8; HEAD_BYTES]) -> usize) {
        while !bytes.is_empty() {
            if self.rest > 0 {
                let over = self.rest.min(bytes.len());
                self.rest -= over;
                bytes = &bytes[over..];
                continue;
            }
            let part = (HEAD_BYTES - self.have).min(bytes.len());
            self.head[self.have..self.have + part].copy_from_slice(&bytes[..part]);
            self.have += part;
            bytes = &bytes[part..];
            if self.have == HEAD_BYTES {
                (self.rest, self.have) = (length(self.head), 0);
            }
        }
    }
}
