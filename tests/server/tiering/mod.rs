//! Servers with cold values (`--resident-max`).
