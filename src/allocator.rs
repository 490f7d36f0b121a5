//! The allocator of the binary and of the benchmarks: mimalloc. That of glibc keeps the pages of short-lived bursts.

#![allow(unsafe_code, reason = "mimalloc's options are only reachable through its C API")]

use libmimalloc_sys::{mi_option_get, mi_option_set_default, mi_option_t};
pub use mimalloc::MiMalloc as Allocator;
use semel_core::limits;

/// `mi_option_purge_delay` of mimalloc 3: the bindings have no name for it.
const PURGE_DELAY: mi_option_t = 15;
const PURGE_DELAY_DEFAULT_MS: std::ffi::c_long = 1000;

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
}
