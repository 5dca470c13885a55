//! Servers with cold values (`--resident-max`).

mod faults;
mod settings;
mod paths;
