//! Reads and writes a running Redis.
