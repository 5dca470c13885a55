//! A crash on request, for tests. It is compiled only with the feature `seeded-bugs`.

use std::hint::black_box;
use std::sync::LazyLock;

use kvorum_protocol::Op;

use super::Describe;

/// A command with this argument crashes.
const TRIGGER: &[u8] = b"seeded-crash";

/// How it crashes: `panic`, `abort`, `overflow` or `hang`. Without the variable, nothing does.
static KIND: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("SEEDED_CRASH").ok());

pub(super) fn crash_if_requested(describe: Describe<'_>) {
    let Some(kind) = KIND.as_deref() else { return };
    let Op::Call(call) = describe().command.op else { return };
    if !call.iter().any(|word| word == TRIGGER) {
        return;
    }
    match kind {
        "abort" => std::process::abort(),
        "overflow" => _ = recurse(0),
        "hang" => loop {
            println!("hanging");
            std::thread::park();
        },
        _ => panic!("a seeded crash"),
    }
}

fn recurse(depth: u64) -> u64 {
    if black_box(depth) == u64::MAX { 0 } else { black_box(recurse(depth + 1)) + 1 }
}
