//! The behaviour of each port in a sharded store.
