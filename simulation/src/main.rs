//! A deterministic simulation. It runs three or five real nodes and their clients in one process, on a simulated
//! network, disk and clocks, and injects faults. The same seed gives the same run, byte for byte. README.md explains
//! how to use it.
//!
//! # Reading order
//!
//! `cli`, `parent`, `report` (a process for each seed, and what it says) · `options`, `fault`, `handlers` (what a seed draws) ·
//! `history`, `ledger`, `orders`, `calls`, `log` (what a run leaves behind) · `workload` (the clients) · `world` (the run itself) ·
//! `invariants`, `witness`, `wgl`, `checks` (what must hold) · `story` (how a failure is told) · `shrink` (a smaller
//! run that fails the same way).

mod calls;
mod checks;
mod cli;
mod fault;
mod handlers;
mod history;
mod invariants;
mod ledger;
mod log;
#[cfg(test)]
mod made;
mod options;
mod orders;
mod parent;
#[cfg(feature = "planted")]
mod planted;
mod report;
mod shrink;
mod story;
mod told;
mod wgl;
mod witness;
mod workload;
mod world;

/// A run allocates all the time, on one thread.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    // The allocator reads the simulated clock too: it would give pages back, and take them again, fifty times a second.
    // SAFETY: writes a number that the allocator keeps, and no other thread runs yet.
    unsafe { libmimalloc_sys::mi_option_set(libmimalloc_sys::mi_option_purge_delay, -1) };
    cli::main()
}
