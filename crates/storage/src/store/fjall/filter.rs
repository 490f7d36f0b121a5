//! A run's Bloom filter and a sample of its keys, both held in memory.
//!
//! Every new claim looks for an absent key in every run. A blocked Bloom filter answers that from one cache line, without
//! entering the tree. It is partitioned by key range, so that it can be built without knowing the number of keys.

use bincode::{Decode, Encode};
use semel_records::codec::keys::DEADLINES;
use xxhash_rust::xxh3::xxh3_128;

/// This gives a false positive rate below 1 in 1,000.
const BITS_PER_KEY: usize = 18;
const PARTITION_KEYS_MAX: usize = 1 << 18;
/// The most samples of a run. It has at least half as many.
const SAMPLES_MAX: usize = 128;

/// A key sets one bit in each word of one block.
type Block = [u32; 8];

/// The deadline index has half of all keys and is nearly always scanned, so filters leave it out.
pub(super) fn is_filtered(key: &[u8]) -> bool {
    key.first() != Some(&DEADLINES)
}

#[derive(Clone, Copy)]
struct Hash(u128);

impl Hash {
    fn block(self, blocks: usize) -> usize {
        (((self.0 >> 64) * blocks as u128) >> 64) as usize
    }

    fn bits(self) -> Block {
        (self.0 as u64).to_le_bytes().map(|byte| 1 << (byte % 32))
    }
}

/// A key, hashed once for all runs.
pub(super) struct Probe<'a> {
    key: &'a [u8],
    hash: Hash,
    bits: Block,
}

impl<'a> Probe<'a> {
    pub(super) fn new(key: &'a [u8]) -> Self {
        let hash = Hash(xxh3_128(key));
        Self { key, hash, bits: hash.bits() }
    }
}

#[derive(Clone, Encode, Decode)]
pub(super) struct Sample {
    pub key: Vec<u8>,
    pub is_deletion: bool,
}

#[derive(Default, Encode, Decode)]
pub(super) struct Filter {
    /// The first key of each partition but the first.
    bounds: Vec<Vec<u8>>,
    partitions: Vec<Vec<Block>>,
    /// Keys sampled at equal distances in bytes, so each represents an equal share of the run's size.
    pub samples: Vec<Sample>,
}

impl Filter {
    /// False only if the run has no entry for the key.
    pub(super) fn may_contain(&self, probe: &Probe<'_>) -> bool {
        let blocks = &self.partitions[self.bounds.partition_point(|bound| **bound <= *probe.key)];
        let words = blocks[probe.hash.block(blocks.len())].iter().zip(probe.bits);
        words.fold(0, |missing, (word, bit)| missing | (bit & !word)) == 0 || !is_filtered(probe.key)
    }
}

/// Builds a filter from ascending keys.
#[derive(Default)]
pub(super) struct FilterBuilder {
    filter: Filter,
    hashes: Vec<Hash>,
    bytes: u64,
    /// The base-2 logarithm of the distance between samples, in bytes.
    spacing: u32,
}

impl FilterBuilder {
    pub(super) fn add(&mut self, key: &[u8], bytes: usize, is_deletion: bool) {
        if self.hashes.len() == PARTITION_KEYS_MAX {
            self.end_partition();
            self.filter.bounds.push(key.to_vec());
        }
        if is_filtered(key) {
            self.hashes.push(Hash(xxh3_128(key)));
        }
        self.bytes += bytes as u64;
        let samples = &mut self.filter.samples;
        while self.bytes >> self.spacing > SAMPLES_MAX as u64 {
            *samples = samples.drain(..).skip(1).step_by(2).collect();
            self.spacing += 1;
        }
        samples.resize_with((self.bytes >> self.spacing) as usize, || Sample { key: key.to_vec(), is_deletion });
    }

    fn end_partition(&mut self) {
        let count = self.hashes.len() * BITS_PER_KEY / (8 * size_of::<Block>()) + 1;
        let mut blocks = vec![Block::default(); count];
        for hash in self.hashes.drain(..) {
            blocks[hash.block(count)].iter_mut().zip(hash.bits()).for_each(|(word, bit)| *word |= bit);
        }
        self.filter.partitions.push(blocks);
    }

    pub(super) fn finish(mut self) -> Filter {
        self.end_partition();
        self.filter
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_passes_across_partitions_and_few_absent_keys_do() {
        let (mut builder, keys) = (FilterBuilder::default(), PARTITION_KEYS_MAX as u64 + 1000);
        (0..keys).for_each(|key| builder.add(&(2 * key).to_be_bytes(), 8, false));
        let filter = builder.finish();
        let passes = |key: u64| filter.may_contain(&Probe::new(&key.to_be_bytes()));
        assert_eq!(filter.partitions.len(), 2);
        assert!((0..keys).all(|key| passes(2 * key)));
        assert!((0..100_000).filter(|key| passes(2 * key + 1)).count() < 100);
        assert!(filter.may_contain(&Probe::new(&[DEADLINES, 1])));
    }

    #[test]
    fn samples_are_weighted_by_size() {
        let mut builder = FilterBuilder::default();
        (0..1000_u32).for_each(|key| builder.add(&key.to_be_bytes(), if key == 400 { 30_000 } else { 10 }, false));
        let samples = builder.finish().samples;
        let large = samples.iter().filter(|sample| sample.key == 400_u32.to_be_bytes()).count();
        assert!((72..=78).contains(&(100 * large / samples.len())), "{large} of {}", samples.len());
    }
}
