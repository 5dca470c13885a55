//! Unmodified Consul clients, on three nodes in a production setup whose leader is killed.
//!
//! Each script in this directory reads Consul's environment variables. It prints `ready for a
//! failover`, waits for a line while the leader is killed, and finally prints `done`.

mod command_line;
mod deployment;
mod nomad;
mod programs;
mod shared_store;
