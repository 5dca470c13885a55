//! Multi-node tests: client and operator behaviour, membership and fault tolerance.

mod blocking;
mod bucket;
mod clients;
mod conditions;
mod details;
mod durability;
mod events;
mod examples;
mod failover;
mod forwarding;
mod guarantees;
mod job_queues;
mod kills;
mod large_values;
mod libraries;
mod limits;
mod listeners;
mod long_commands;
mod machines;
mod many_keys;
mod membership;
mod messages;
mod monitoring;
mod one_server;
mod peer_port;
mod peer_tls;
mod reads;
mod revocation;
mod scripts;
mod search;
mod settings;
mod sharding;
mod shortcuts;
mod upgrades;
mod waits;

use kvorum_test_support as support;
