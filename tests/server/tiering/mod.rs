//! Servers with cold values (`--resident-max`).

mod settings;
