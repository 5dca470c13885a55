//! The `kvorum` binary: see [`kvorum::cli`].

use std::process::ExitCode;

use kvorum::allocator::Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    kvorum::cli::main()
}
