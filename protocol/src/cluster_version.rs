//! What the members of a cluster compute.
//!
//! All nodes execute the same entries of the log, and must come to the same state. So whatever a
//! new release adds to the commands, or changes in what one does, holds from a *cluster version*
//! on: an entry of the log raises it, when all members run a release that knows it.

/// That of releases which say nothing of it: values, sessions and members.
pub const OLDEST: u16 = 1;

/// Commands with their arguments, transactions, deadlines, databases.
pub const COMMANDS: u16 = 2;

/// Scripts count the loops of the interpreter as steps, `redis.acl_check_cmd` asks the user's
/// rights, and a `BITFIELD` that changes nothing leaves the version of its key.
pub const COUNTED_LOOPS: u16 = 3;

/// Hardens scripts, leases and memory admission, and adds replicated settings. The table in
/// `docs/operations.md` lists the changes.
pub const HARDENED: u16 = 4;

/// The highest one that this release computes.
pub const NEWEST: u16 = HARDENED;
