//! The allocator of the binary and of the benchmarks: mimalloc. That of glibc keeps the pages of short-lived bursts.

#![allow(unsafe_code, reason = "mimalloc's options are only reachable through its C API")]

use libmimalloc_sys::{mi_option_purge_delay, mi_option_set_default};
pub use mimalloc::MiMalloc as Allocator;
use semel_core::limits;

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
    // SAFETY: it only writes a number that the allocator keeps for each option.
    unsafe { mi_option_set_default(mi_option_purge_delay, limits::FREED_KEPT_MS) }
}
