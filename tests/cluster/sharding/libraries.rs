//! Unmodified cluster clients during moves and failovers.
