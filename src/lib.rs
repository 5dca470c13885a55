//! The kvorum server and its tools: durable before acknowledged, linearizable by default.
//!
//! Programs that only need the Rust client can depend on `kvorum-client`, which is [`client`].

pub use kvorum_bench as bench;
pub use kvorum_client as client;
pub use kvorum_core as core;
pub use kvorum_crash as crash;
pub use kvorum_storage::{self as storage, disk, snapshot, wal};
pub use kvorum_tls as tls;

/// The global allocator of the server.
pub mod allocator {
    pub use kvorum_server::allocator::{Allocator, release_free_memory, save_memory, start};
}

/// The command line.
pub mod cli {
    pub use kvorum_cli::main;
}

/// The settings of a node.
pub mod config {
    pub use kvorum_config::{
        CgroupLimits, Config, ConfigError, ConsulSettings, EtcdSettings, Evict, FollowerWrites,
        Fsync, LISTEN_DEFAULT, LogFormat, MemcachedSettings, Origin, PortAddresses, RawConfig,
        RedisSettings, Relaxed, ServeFlags, SettingFlags, Settings, ShareLimits, TlsMode,
        closest_name, is_wildcard, redacted, setting_of_redis,
    };
}

/// Runs a node in this process.
pub mod server {
    pub use kvorum_server::{
        AskMembers, Fetched, LogReader, LogStyle, Repaired, ServeError, Tone, finish_log, repair,
        say, say_event, serve, serve_with, start_log,
    };
}

/// The server's side of key watches.
pub mod watch {
    pub use kvorum_replica::watch::{
        Backpressure, Index, Listeners, Target, TooMany, WatchRequest, Watchers,
    };
}
