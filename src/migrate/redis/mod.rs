//! Reads from and writes to a running Redis.

pub mod replay;
