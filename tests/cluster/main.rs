//! Multi-node tests: client and operator behaviour, membership and fault tolerance.

#[path = "../support/mod.rs"]
mod support;

mod clients;
mod examples;
mod kills;
mod large_values;
mod libraries;
mod listeners;
mod long_commands;
mod many_keys;
mod membership;
mod messages;
mod milestones;
mod peer_port;
mod peer_tls;
mod scripts;
mod settings;
mod windows;
