//! Reads and writes Redis's files.
