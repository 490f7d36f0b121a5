//! The `semel` binary.

use semel::allocator::{self, Allocator};

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> std::process::ExitCode {
    allocator::for_a_node();
    semel::cli::run()
}
