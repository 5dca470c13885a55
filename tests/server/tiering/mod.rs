//! Servers with cold values (`--resident-max`).

mod faults;
mod incremental;
mod paths;
mod settings;
