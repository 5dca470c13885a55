//! The data behind INFO, SLOWLOG, HOTKEYS, MONITOR and the audit log. The server collects it.

pub(crate) mod cluster_view;
pub(crate) mod commands;
pub(crate) mod facts;
pub(crate) mod hot_keys;
pub(crate) mod info;
pub(crate) mod latency;
pub(crate) mod observed;
pub(crate) mod script_trace;
pub(crate) mod slow_log;
pub(crate) mod spelled;
pub(crate) mod topology;
