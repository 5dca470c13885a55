//! The Rust client in a sharded store.
