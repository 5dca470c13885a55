//! Stores of several groups.

mod backup;
mod failures;
mod functions;
mod kills;
mod libraries;
mod library;
mod links;
mod moves;
mod old_root;
mod operator;
mod ports;
mod production;
mod root;
mod tap;

/// The flags of a group that must have no unplanned election, even on a loaded machine.
const STABLE: [&str; 2] = ["--election-timeout-ms", "1000"];
