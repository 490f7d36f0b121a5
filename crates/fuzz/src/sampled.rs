//! The engine of ordinary tests: proptest draws edits, and an input that the decoder accepts is edited further.

use proptest::{
    collection::vec,
    prelude::*,
    sample::{Index, select},
    strategy::ValueTree,
    test_runner::{Config, RngSeed, TestRunner},
};

use crate::Target;

const POOL_INPUTS_MAX: usize = 512;
const INPUT_BYTES_MAX: usize = 1 << 20;
/// Powers of two around which lengths and counts change their meaning.
const BOUNDARY_BITS: &[u32] = &[0, 7, 8, 16, 24, 31, 32, 63, 64];

/// A change at one position of an input.
#[derive(Clone, Debug)]
enum Edit {
    Flip(u8),
    Remove(usize),
    Insert(Vec<u8>),
    Overwrite(Vec<u8>),
    /// Inserts a part of an input of the pool.
    Splice {
        other: Index,
        start: Index,
        length: usize,
    },
}

fn edits(target: &Target) -> impl Strategy<Value = Edit> + use<> {
    let length = || prop_oneof![3 => 1..=16_usize, 1 => 1..=1024_usize, 1 => Just(usize::MAX)];
    let boundaries = BOUNDARY_BITS.iter().map(|bits| 1_u64.checked_shl(*bits).unwrap_or(0));
    let numbers: Vec<_> = boundaries.chain(target.good.iter().take(4).map(|good| good.len() as u64)).collect();
    let number = (select(numbers), -2..=1_i64, select(&[1, 2, 4, 8][..]), any::<bool>());
    let number = number.prop_map(|(number, offset, width, is_big_endian)| {
        let number = number.wrapping_add_signed(offset);
        if is_big_endian { number.to_be_bytes()[8 - width..].to_vec() } else { number.to_le_bytes()[..width].to_vec() }
    });
    // The longest varint, and one that never ends.
    let varints = [0x01, 0xff].map(|last| [&[0xff; 9][..], &[last]].concat());
    let words: Vec<_> = target.words.iter().map(|word| word.as_bytes().to_vec()).chain(varints).collect();
    prop_oneof![
        1 => (0..8_u8).prop_map(Edit::Flip),
        1 => any::<u8>().prop_map(|byte| Edit::Overwrite(vec![byte])),
        2 => number.prop_map(Edit::Overwrite),
        2 => length().prop_map(Edit::Remove),
        1 => vec(any::<u8>(), 1..=8).prop_map(Edit::Insert),
        3 => select(words).prop_map(Edit::Insert),
        2 => (any::<[Index; 2]>(), length()).prop_map(|([other, start], length)| Edit::Splice { other, start, length }),
    ]
}

fn apply(edit: Edit, at: usize, input: &mut Vec<u8>, pool: &[Vec<u8>]) {
    match edit {
        Edit::Flip(bit) => input.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= 1 << bit),
        Edit::Remove(length) => drop(input.drain(at..at.saturating_add(length).min(input.len()))),
        Edit::Insert(bytes) => drop(input.splice(at..at, bytes)),
        Edit::Overwrite(bytes) => input[at..].iter_mut().zip(bytes).for_each(|(old, new)| *old = new),
        Edit::Splice { other, start, length } => {
            let other = other.get(pool);
            input.splice(at..at, other[start.index(other.len() + 1)..].iter().take(length).copied());
        }
    }
    input.truncate(INPUT_BYTES_MAX);
}

pub(crate) fn run(
    target: &Target,
    mut pool: Vec<Vec<u8>>,
    mend: &dyn Fn(&mut Vec<u8>),
    takes: &mut dyn FnMut(&[u8]) -> bool,
) {
    let mut runner = TestRunner::new(Config { rng_seed: RngSeed::Fixed(crate::seed()), ..Config::default() });
    let cases = (any::<[Index; 2]>(), vec((any::<Index>(), edits(target)), 1..=5), prop::bool::weighted(0.875));
    for _ in 0..target.cases {
        let ([base, replaced], edits, is_mended) = cases.new_tree(&mut runner).expect("nothing is filtered").current();
        let mut input = base.get(&pool).clone();
        for (at, edit) in edits {
            apply(edit, at.index(input.len() + 1), &mut input, &pool);
        }
        if is_mended {
            mend(&mut input);
        }
        match takes(&input) {
            true if pool.len() < POOL_INPUTS_MAX => pool.push(input),
            true => *replaced.get_mut(&mut pool) = input,
            false => {}
        }
    }
}
