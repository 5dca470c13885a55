//! Internal crate, no stable API. The parts of a member that the server and the simulator share.

pub mod watch;
