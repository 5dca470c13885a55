//! Background threads. They perform I/O for the reactor and never touch the state machine.

pub mod archive;
pub mod archive_location;
pub mod snapshots;
pub mod values;
pub mod wal;
pub mod watchdog;
