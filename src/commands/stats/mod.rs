//! The data behind INFO, SLOWLOG, COMMANDLOG and HOTKEYS. The server collects it.

pub(crate) mod cluster_view;
pub(crate) mod commands;
pub(crate) mod facts;
pub(crate) mod hot_keys;
pub(crate) mod indexes;
pub(crate) mod info;
pub(crate) mod latency;
pub(crate) mod modules;
pub(crate) mod slow_log;
pub(crate) mod topology;
