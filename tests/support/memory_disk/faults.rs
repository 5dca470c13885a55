//! Which operations of a disk fail, and how.

use std::io;

/// Linux's value. The fuzz targets use this disk too, and have no crate that defines it.
const EMFILE: i32 = 24;

/// How an operation fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// EIO; a failed sync leaves the data readable and marks it clean, as Linux does.
    Io,
    /// ENOSPC.
    Full,
    /// Half of a write is done, then EIO.
    Short,
    /// EMFILE.
    Descriptors,
}

#[derive(Clone, Copy, Debug, Default)]
pub enum Plan {
    #[default]
    Run,
    /// The power fails during this operation, which may complete partially.
    Crash {
        at: u64,
    },
    Fail {
        at: u64,
        how: Failure,
    },
}

/// The kinds of operation that can fail individually.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Write,
    /// Syncing a file.
    Sync,
    /// Renaming or removing a file.
    Name,
    SyncDirectory,
}

/// A scheduled failure for one kind of operation.
#[derive(Clone, Copy, Debug)]
struct Trap {
    operation: Operation,
    /// The number of operations that succeed first.
    after: u64,
    how: Failure,
}

impl Failure {
    pub fn error(self) -> io::Error {
        match self {
            Failure::Full => io::ErrorKind::StorageFull.into(),
            Failure::Io | Failure::Short => io::Error::other("EIO"),
            Failure::Descriptors => io::Error::from_raw_os_error(EMFILE),
        }
    }
}

/// The outcome of an operation.
pub enum Outcome {
    Good,
    Fails(Failure),
    /// The power fails during the operation.
    PowerCut,
}

/// The scheduled faults, and the operation count.
#[derive(Default)]
pub struct Faults {
    plan: Plan,
    traps: Vec<Trap>,
    operations: u64,
}

impl Faults {
    /// Counts operations from now.
    pub fn plan(&mut self, plan: Plan) {
        (self.plan, self.operations) = (plan, 0);
    }

    pub fn set_trap(&mut self, operation: Operation, after: u64, how: Failure) {
        self.traps.push(Trap { operation, after, how });
    }

    /// Cancels all scheduled faults.
    pub fn heal(&mut self) {
        self.plan = Plan::Run;
        self.traps.clear();
    }

    pub fn operations(&self) -> u64 {
        self.operations
    }

    /// Counts an operation, and returns its outcome.
    pub fn next(&mut self, operation: Operation) -> Outcome {
        self.operations += 1;
        let trapped = self.spring(operation);
        match self.plan {
            Plan::Crash { at } if at == self.operations => Outcome::PowerCut,
            Plan::Fail { at, how } if at == self.operations => Outcome::Fails(how),
            _ => trapped.map_or(Outcome::Good, Outcome::Fails),
        }
    }

    /// Whether a trap is set for this very operation.
    fn spring(&mut self, operation: Operation) -> Option<Failure> {
        let mut sprung = None;
        self.traps.retain_mut(|trap| {
            let is_due = trap.operation == operation && trap.after == 0;
            if trap.operation == operation {
                trap.after = trap.after.saturating_sub(1);
            }
            if is_due {
                sprung = Some(trap.how);
            }
            !is_due
        });
        sprung
    }
}
