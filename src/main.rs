//! The `kvorum` binary: see [`kvorum_cli`].

use std::process::ExitCode;

use kvorum_server::allocator::Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    kvorum_cli::main()
}
