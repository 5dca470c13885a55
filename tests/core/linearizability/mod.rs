//! Client histories stay linearizable while a real server is killed, restarted and paused.
//!
//! The checker, `tests/support/linearizable.rs`, is itself tested here: on small histories with
//! known verdicts, against a brute-force search, and on etcd histories with published verdicts.

mod all_orders;
mod clients;
mod jepsen_etcd;
mod judge;
mod single_node;
