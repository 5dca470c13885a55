//! Names the log entry that a thread was applying when the process crashed.
//!
//! Internal crate, no stable API.
//!
//! An entry that crashes one node crashes every node, and again at each restart. The operator needs
//! its index to leave it out with `kvorum restore --skip-entry`.
//!
//! The core wraps each entry in [`applying`], which only stores a pointer: nothing flows back, so
//! the core stays deterministic. After [`install`], a panic or a fatal signal follows that pointer
//! and writes one line to standard error.
//!
//! [`injected_bugs`] has the deliberate faults of test builds, for the crates above this one.

pub mod injected_bugs;
mod report;
#[cfg(feature = "seeded-bugs")]
mod seeded;
mod signals;
mod users;

use std::cell::Cell;
use std::ptr;
use std::sync::atomic::{Ordering::SeqCst, compiler_fence};

use kvorum_protocol::{Command, LogIndex};

pub use signals::install;
pub use users::set_user;

/// A log entry as a crash report shows it. Displays as `index=7 command=eval user=ada`.
#[derive(Clone, Copy, Debug)]
pub struct Suspect<'a> {
    /// The entry's index.
    pub index: LogIndex,
    /// The entry's command.
    pub command: Command<'a>,
    /// The connection that sent the command to this node and waits for the reply.
    pub connection: Option<u64>,
}

/// Computes the [`Suspect`]. It runs in a signal handler, so it must not lock or allocate.
type Describe<'a> = &'a dyn Fn() -> Suspect<'a>;

thread_local! {
    /// Points to a [`Describe`] in the frame of a running [`applying`] call, or is null.
    static CURRENT: Cell<*const ()> = const { Cell::new(ptr::null()) };
}

/// Runs `apply`. If the thread crashes meanwhile, the report names the entry that `describe`
/// returns.
#[inline(always)]
pub fn applying<'a, T>(describe: Describe<'a>, apply: impl FnOnce() -> T) -> T {
    /// Clears the pointer, also when a panic unwinds.
    struct Clear;

    impl Drop for Clear {
        #[inline(always)]
        fn drop(&mut self) {
            compiler_fence(SeqCst);
            CURRENT.set(ptr::null());
        }
    }

    // The fences emit no instructions. They keep the stores in the order that a handler expects.
    compiler_fence(SeqCst);
    CURRENT.set(ptr::from_ref(&describe).cast());
    let _clear = Clear;
    compiler_fence(SeqCst);
    #[cfg(feature = "seeded-bugs")]
    seeded::crash_if_requested(describe);
    apply()
}

/// Passes the entry that this thread is applying to `report`, at most once per entry: a panic ends
/// in SIGABRT, which must not repeat the line.
fn take_suspect(report: impl FnOnce(Suspect<'_>)) {
    let current = CURRENT.replace(ptr::null()).cast::<Describe<'_>>();
    // SAFETY: a pointer that is not null was stored by an `applying` call of this thread that has
    // not returned, so the reference and all that it borrows are alive and not mutated.
    if let Some(describe) = unsafe { current.as_ref() } {
        report(describe());
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::Op;

    use super::*;

    #[test]
    fn an_entry_is_a_suspect_once_and_only_while_it_is_applied() {
        let current = || {
            let mut index = None;
            take_suspect(|suspect| index = Some(suspect.index.0));
            index
        };
        let describe =
            || Suspect { index: LogIndex(7), command: Command::new(Op::Noop), connection: None };
        assert_eq!(applying(&describe, || [current(), current()]), [Some(7), None]);
        applying(&describe, || ());
        assert_eq!(current(), None);
    }
}
