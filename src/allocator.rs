//! The allocator of the binary and of the benchmarks: mimalloc. That of glibc keeps the pages of short-lived bursts.

#![allow(unsafe_code, reason = "an allocator can't be named, nor mimalloc be told anything, without it")]

mod spares;

use std::alloc::{GlobalAlloc, Layout};

use libmimalloc_sys::{mi_free, mi_malloc, mi_option_get, mi_option_set_default, mi_option_t, mi_zalloc};
use mimalloc::MiMalloc;
use tokio::runtime;

use self::spares::Class;
use crate::limits;

/// As of any `malloc`, a block is aligned to this, or to its size where that is less (`MI_MAX_ALIGN_SIZE`).
const ALIGNED_ANYWAY: usize = 16;
/// `mi_option_purge_delay` of mimalloc 3: the bindings have no name for it.
const PURGE_DELAY: mi_option_t = 15;
const PURGE_DELAY_DEFAULT_MS: std::ffi::c_long = 1000;

/// [`MiMalloc`], behind the spares of threads that keep any ([`with_spares`]). It is asked for an alignment only where one is needed:
/// asked for any, it takes a slow path, and a larger block, for most sizes that are no power of two.
pub struct Allocator;

// SAFETY: all blocks are mimalloc's, which frees and moves them alike however they were asked for. One whose layout has a class has
// all the bytes of that class, on whichever thread it was made or changed its size, and so does for each layout of the class.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match Class::of(layout) {
            Some(class) => class.take().unwrap_or_else(|| unsafe { mi_malloc(class.bytes).cast() }),
            None if layout.align() <= ALIGNED_ANYWAY => unsafe { mi_malloc(layout.size()).cast() },
            None => unsafe { MiMalloc.alloc(layout) },
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        match Class::of(layout) {
            Some(class) => unsafe { mi_zalloc(class.bytes).cast() },
            None => unsafe { MiMalloc.alloc_zeroed(layout) },
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if !Class::of(layout).is_some_and(|class| class.keep(block)) {
            unsafe { mi_free(block.cast()) }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: that this is a layout is the caller's promise.
        let wanted = unsafe { Layout::from_size_align_unchecked(size, layout.align()) };
        match Class::of(wanted) {
            None => unsafe { MiMalloc.realloc(block, layout, size) },
            class if class == Class::of(layout) => block,
            Some(_) => unsafe {
                let moved = self.alloc(wanted);
                if !moved.is_null() {
                    moved.copy_from_nonoverlapping(block, size.min(layout.size()));
                    self.dealloc(block, layout);
                }
                moved
            },
        }
    }
}

/// Has the workers of a runtime keep small blocks that they free for their next allocations: 4 MiB each at most. Without
/// [`Allocator`] as the global allocator it changes nothing.
pub fn with_spares(runtime: &mut runtime::Builder) -> &mut runtime::Builder {
    // Only workers park. The threads for what blocks may be hundreds.
    runtime.on_thread_park(keep_spares).on_thread_stop(free_spares)
}

/// The same for this thread, which must last as long as the process: else what it keeps is never freed.
pub fn keep_spares() {
    spares::begin();
}

fn free_spares() {
    // SAFETY: each was given to `dealloc`, and to nobody since.
    spares::end().for_each(|block| unsafe { mi_free(block.cast()) });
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
    use std::{cell::Cell, sync::mpsc, time::Duration};

    use libmimalloc_sys::mi_usable_size;
    use proptest::{collection::vec, prelude::*, sample::Index};

    use super::*;

    #[test]
    fn the_allocator_is_told() {
        give_back_soon();
        // SAFETY: reads a number.
        let delay = unsafe { mi_option_get(PURGE_DELAY) };
        assert_eq!(delay, limits::FREED_KEPT_MS, "another release of mimalloc numbers its options otherwise");
    }

    /// A block, filled with one byte.
    struct Filled(*mut u8, Layout, u8);

    impl Filled {
        fn new(block: *mut u8, layout: Layout, byte: u8) -> Self {
            assert!(!block.is_null() && block.addr().is_multiple_of(layout.align()), "{layout:?}");
            // SAFETY: it was just given out, for this layout.
            unsafe {
                assert!(mi_usable_size(block.cast()) >= Class::of(layout).map_or(layout.size(), |class| class.bytes));
                block.write_bytes(byte, layout.size());
            }
            Self(block, layout, byte)
        }
    }

    /// SAFETY: so many bytes of the block were written.
    unsafe fn holds(block: *mut u8, bytes: usize, byte: u8) -> bool {
        unsafe { std::slice::from_raw_parts(block, bytes) == vec![byte; bytes] }
    }

    fn layouts() -> impl Strategy<Value = Layout> {
        let sizes = prop_oneof![8 => 1..200_usize, 4 => 1..2 * limits::SPARE_BYTES_MAX, 1 => 1..700_000_usize];
        (sizes, 0..8_u32).prop_map(|(size, bits)| Layout::from_size_align(size, 1_usize << bits).unwrap())
    }

    proptest! {
        /// Spares come and go meanwhile, as for blocks that pass between threads with and without any.
        #[test]
        fn blocks_are_as_asked_for_and_keep_their_bytes(steps in vec((0..13, layouts(), any::<Index>()), 1..300)) {
            let mut held = Vec::new();
            for (byte, (step, layout, which)) in (1..=u8::MAX).cycle().zip(steps) {
                // SAFETY: no size is 0, and each block is given back once, with its layout.
                unsafe {
                    match step {
                        0..2 => spares::begin(),
                        2 => free_spares(),
                        3..6 => held.push(Filled::new(Allocator.alloc(layout), layout, byte)),
                        6 => {
                            let block = Allocator.alloc_zeroed(layout);
                            prop_assert!(holds(block, layout.size(), 0));
                            held.push(Filled::new(block, layout, byte));
                        }
                        _ if held.is_empty() => {}
                        7..10 => {
                            let Filled(block, had, old) = held.swap_remove(which.index(held.len()));
                            let block = Allocator.realloc(block, had, layout.size());
                            prop_assert!(holds(block, had.size().min(layout.size()), old));
                            held.push(Filled::new(block, Layout::from_size_align(layout.size(), had.align()).unwrap(), byte));
                        }
                        _ => {
                            let Filled(block, had, old) = held.swap_remove(which.index(held.len()));
                            prop_assert!(holds(block, had.size(), old));
                            Allocator.dealloc(block, had);
                        }
                    }
                }
            }
            // SAFETY: as above.
            held.into_iter().for_each(|Filled(block, layout, _)| unsafe { Allocator.dealloc(block, layout) });
            free_spares();
        }
    }

    #[test]
    fn workers_keep_spares_until_they_end_and_threads_for_what_blocks_do_not() {
        let is_kept = || {
            let layout = Layout::new::<[u8; 100]>();
            // SAFETY: its size is not 0.
            Class::of(layout).unwrap().keep(unsafe { Allocator.alloc(layout) })
        };
        let runtime =
            with_spares(runtime::Builder::new_multi_thread().worker_threads(1).enable_time()).build().unwrap();
        let has_parked = async move {
            while !is_kept() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let worker = runtime.spawn(async { tokio::time::timeout(Duration::from_secs(20), has_parked).await });
        assert!(runtime.block_on(worker).unwrap().is_ok());
        assert!(!runtime.block_on(runtime.spawn_blocking(is_kept)).unwrap());

        /// Tells how many spares its thread has when that ends.
        struct Left(mpsc::Sender<usize>);
        impl Drop for Left {
            fn drop(&mut self) {
                self.0.send(spares::end().count()).unwrap();
            }
        }
        thread_local!(static LEFT: Cell<Option<Left>> = const { Cell::new(None) });
        let (tell, left) = mpsc::channel();
        runtime.block_on(runtime.spawn(async { LEFT.set(Some(Left(tell))) })).unwrap();
        drop(runtime);
        assert_eq!(left.recv_timeout(Duration::from_secs(20)), Ok(0));
    }
}
