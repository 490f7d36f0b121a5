//! The allocator of the binary and of the benchmarks: mimalloc. That of glibc keeps the pages of short-lived bursts.

#![allow(unsafe_code, reason = "an allocator can't be named, nor mimalloc be told anything, without it")]

use std::alloc::{GlobalAlloc, Layout};

use libmimalloc_sys::{mi_malloc, mi_option_get, mi_option_set_default, mi_option_t};
use mimalloc::MiMalloc;

use crate::limits;

/// As of any `malloc`, a block is aligned to this, or to its size where that is less (`MI_MAX_ALIGN_SIZE`).
const ALIGNED_ANYWAY: usize = 16;
/// `mi_option_purge_delay` of mimalloc 3: the bindings have no name for it.
const PURGE_DELAY: mi_option_t = 15;
const PURGE_DELAY_DEFAULT_MS: std::ffi::c_long = 1000;

/// [`MiMalloc`], but asked for an alignment only where one is needed. Asked for any, it takes a slow path, and a larger block, for
/// most sizes that are no power of two.
pub struct Allocator;

// SAFETY: all blocks are mimalloc's, which frees and moves them alike however they were asked for. `alloc` keeps the alignment.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let is_aligned_anyway = layout.align() <= ALIGNED_ANYWAY.min(layout.size());
        unsafe { if is_aligned_anyway { mi_malloc(layout.size()).cast() } else { MiMalloc.alloc(layout) } }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        unsafe { MiMalloc.realloc(block, layout, size) }
    }
}

/// Sets the allocator up for a node. To be called before any thread is begun.
pub fn for_a_node() {
    // It asks for pages of 2 MiB, and a node that holds a million records is no faster with them, but a third larger. Where the
    // system has no such switch, it stays so.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    give_back_soon();
}

/// mimalloc keeps freed pages for a second. A member that catches up moves tens of MiB a second through its memory, each a few
/// times: it would hold twice what it needs. `MIMALLOC_PURGE_DELAY` in the environment goes before this.
fn give_back_soon() {
    // SAFETY: both only read or write a number that the allocator keeps for each option.
    unsafe {
        // Another option, of another release, is left alone.
        if mi_option_get(PURGE_DELAY) == PURGE_DELAY_DEFAULT_MS {
            mi_option_set_default(PURGE_DELAY, limits::FREED_KEPT_MS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_allocator_is_told() {
        give_back_soon();
        // SAFETY: reads a number.
        let delay = unsafe { mi_option_get(PURGE_DELAY) };
        assert_eq!(delay, limits::FREED_KEPT_MS, "another release of mimalloc numbers its options otherwise");
    }

    #[test]
    fn blocks_of_every_size_are_aligned_as_asked() {
        for size in (1..=1100).chain([5000, 70_001, 600_001, 5_000_001]) {
            for layout in (0..8).map(|bits| Layout::from_size_align(size, 1 << bits).unwrap()) {
                // SAFETY: no size is 0. Several at once, because the first of a page is aligned to more than its neighbours.
                let blocks = [(); 8].map(|()| unsafe { Allocator.alloc(layout) });
                assert!(
                    blocks.iter().all(|block| !block.is_null() && block.addr() % layout.align() == 0),
                    "{layout:?}"
                );
                // SAFETY: each was just given out, for this layout.
                blocks.into_iter().for_each(|block| unsafe { Allocator.dealloc(block, layout) });
            }
        }
    }
}
