//! Servers with cold values (`--resident-max`).

mod faults;
mod paths;
mod settings;
