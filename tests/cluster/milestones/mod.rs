//! Acceptance tests for the project's six milestones.

mod client;
mod elections;
mod log;
mod quorums;
mod replicas;
mod store;
