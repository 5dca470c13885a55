//! Tests of the files in `docs/packaging`, and of the server's part in them.

mod chart;
mod containers;
mod engine;
mod notify;
