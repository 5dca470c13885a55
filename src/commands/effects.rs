//! The actions that commands request from the node, and their side effects on it.

use std::fmt;

use kvorum_protocol::notices::{Class, Notices};
use kvorum_protocol::request::Request;
use kvorum_protocol::resp::Shape;

use crate::connection::subscriptions::SubscriptionKind;
use crate::connection::tracking::Tracking;
use crate::database_limits::{DatabaseLimits, EvictionPolicy};

/// One of the logs of `COMMANDLOG`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogKind {
    /// Commands by their execution time, in microseconds.
    Slow,
    /// RESP commands by their size, in bytes.
    LargeRequest,
    /// RESP commands by the size of their reply, in bytes.
    LargeReply,
}

impl LogKind {
    /// All logs, in the order of their declaration.
    pub const ALL: [LogKind; 3] = [LogKind::Slow, LogKind::LargeRequest, LogKind::LargeReply];

    /// Returns the names of the settings for its threshold and for its length.
    pub(crate) fn settings(self) -> [&'static str; 2] {
        match self {
            LogKind::Slow => ["slowlog-log-slower-than", "slowlog-max-len"],
            LogKind::LargeRequest => {
                ["commandlog-request-larger-than", "commandlog-large-request-max-len"]
            }
            LogKind::LargeReply => {
                ["commandlog-reply-larger-than", "commandlog-large-reply-max-len"]
            }
        }
    }
}

/// The name of the replicated setting that selects the keyspace events to publish.
pub const NOTIFY_KEYSPACE_EVENTS: &str = "notify-keyspace-events";

/// The name of the replicated setting that limits the steps of scripts.
pub const SCRIPT_STEPS_MAX: &str = "script-steps-max";

/// An effect that the node applies after replying.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerEffect {
    /// Close the connections with these ids.
    Kill(Vec<u64>),
    /// End the wait of a blocked connection (`CLIENT UNBLOCK`).
    Unblock {
        /// The connection's id.
        id: u64,
        /// Whether its command fails. Otherwise it times out.
        with_error: bool,
    },
    /// Apply these validated settings.
    Configure(Vec<Setting>),
    /// Reset the counters of `INFO stats`.
    ResetStatistics,
    /// Clear the ACL log.
    ForgetDenials,
    /// Clear the slow log, or another log of `COMMANDLOG`.
    ResetLog(LogKind),
    /// Clear the latency monitor.
    ResetLatency,
    /// Stop the node, and close the connection.
    Shutdown,
    /// Subscribe the connection to these channels or patterns.
    Subscribe(SubscriptionKind, Vec<Box<[u8]>>),
    /// Unsubscribe the connection from these channels or patterns.
    Unsubscribe(SubscriptionKind, Vec<Box<[u8]>>),
    /// Enable client-side cache tracking with these options, or disable it.
    Track(Option<Tracking>),
    /// Put the connection into `MONITOR` mode.
    Monitor,
    /// Stop all push messages to the connection.
    StopPushes,
}

/// A setting that can be changed at runtime.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Setting {
    /// `client-output-max`, in bytes.
    ClientOutputMax(usize),
    /// `maxclients`.
    ConnectionsMax(usize),
    /// `maxmemory`, in bytes; `None`: no limit.
    MemoryMax(Option<u64>),
    /// The threshold of a log, such as `slowlog-log-slower-than`. `None` disables the log.
    LogThreshold(LogKind, Option<u64>),
    /// `notify-keyspace-events`.
    Notices(Notices),
    /// `script-steps-max`.
    ScriptStepsMax(i64),
    /// The length of a log, such as `slowlog-max-len`.
    LogLength(LogKind, usize),
    /// `loglevel`.
    LogLevel(LogLevel),
    /// `maxmemory-policy`.
    EvictionPolicy(EvictionPolicy),
    /// `database-limits`.
    DatabaseLimits(DatabaseLimits),
    /// `latency-monitor-threshold`, in milliseconds. 0 disables the monitor.
    LatencyThreshold(u64),
    /// `tracking-table-max-keys`. 0 means no limit.
    TrackedKeysMax(usize),
    /// The name and value of a parameter of Redis that has no effect.
    Tuning(&'static str, String),
}

impl Setting {
    /// Whether it is a setting of the cluster, which is stored in the log, and not one of a node.
    #[must_use]
    pub fn is_replicated(&self) -> bool {
        matches!(self, Setting::Notices(_) | Setting::ScriptStepsMax(_))
    }

    /// Returns the name and the value, as `CONFIG SET` takes them.
    pub(crate) fn pair(&self) -> (&'static str, String) {
        match self {
            Setting::ClientOutputMax(bytes) => ("client-output-max", bytes.to_string()),
            Setting::ConnectionsMax(count) => ("maxclients", count.to_string()),
            Setting::MemoryMax(bytes) => ("maxmemory", bytes.unwrap_or(0).to_string()),
            Setting::LogThreshold(kind, least) => {
                (kind.settings()[0], least.map_or_else(|| "-1".into(), |it| it.to_string()))
            }
            Setting::Notices(notices) => {
                // The printed form hides `n` beside `A`, as in Redis, but it must be stored.
                let letters = notices.to_string();
                let is_hidden = notices.have(Class::New) && !letters.contains('n');
                (NOTIFY_KEYSPACE_EVENTS, if is_hidden { letters + "n" } else { letters })
            }
            Setting::ScriptStepsMax(steps) => (SCRIPT_STEPS_MAX, steps.to_string()),
            Setting::LogLength(kind, length) => (kind.settings()[1], length.to_string()),
            Setting::LogLevel(level) => ("loglevel", level.word().into()),
            Setting::EvictionPolicy(policy) => ("maxmemory-policy", policy.word().into()),
            Setting::DatabaseLimits(limits) => ("database-limits", limits.to_string()),
            Setting::LatencyThreshold(ms) => ("latency-monitor-threshold", ms.to_string()),
            Setting::TrackedKeysMax(count) => ("tracking-table-max-keys", count.to_string()),
            Setting::Tuning(name, value) => (name, value.clone()),
        }
    }
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self, self.pair()) {
            (Setting::Notices(_), (name, value)) => write!(f, "{name} \"{value}\""),
            (_, (name, value)) => write!(f, "{name} {value}"),
        }
    }
}

/// A Redis log level. Each level includes the ones listed after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    /// Everything.
    Debug,
    /// Details for troubleshooting.
    Verbose,
    /// Events of interest to an operator.
    Notice,
    /// Problems that need attention.
    Warning,
}

impl LogLevel {
    const ALL: [LogLevel; 4] =
        [LogLevel::Debug, LogLevel::Verbose, LogLevel::Notice, LogLevel::Warning];

    pub(crate) fn word(self) -> &'static str {
        match self {
            LogLevel::Debug => "debug",
            LogLevel::Verbose => "verbose",
            LogLevel::Notice => "notice",
            LogLevel::Warning => "warning",
        }
    }

    pub(crate) fn read(word: &[u8]) -> Option<LogLevel> {
        LogLevel::ALL.into_iter().find(|level| word.eq_ignore_ascii_case(level.word().as_bytes()))
    }
}

/// The action to take for one command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action<'a> {
    /// Execute `request`, and [`encode`](kvorum_protocol::resp::encode()) its response in request
    /// order.
    Request {
        /// The request, within all limits.
        request: Request<'a>,
        /// The reply format.
        shape: Shape,
    },
    /// Reply with the replica count of the connection's last write, once it is high enough.
    Wait {
        /// For how many to wait, and how long.
        wait: Wait,
        /// The reply format.
        shape: Shape,
    },
    /// The whole reply was appended to `out`; it needs nothing from the node.
    Reply,
    /// Stop reading from this connection, and dispatch the command again when all earlier ones are
    /// answered.
    Later,
    /// Stop reading from this connection, and call [`execute`](crate::execute()) once all
    /// commands before this one are answered.
    Barrier,
}

/// The condition of WAIT and WAITAOF.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wait {
    /// This node has to hold the write durably.
    pub here: bool,
    /// The number of other nodes that must hold it durably.
    pub others: usize,
    /// Reply with the current count after this many milliseconds. `None` waits indefinitely.
    pub timeout_ms: Option<u64>,
}

/// The follow-up to a barrier command.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum After {
    /// Keep the connection open.
    Continue,
    /// Start a snapshot in the background, and keep the connection open.
    Snapshot,
    /// Transfer leadership to the voter with this client address, or to any. The result replaces
    /// the reply.
    Transfer(Option<String>),
    /// Ask the leader, which is another node, to transfer leadership. A failure replaces the reply.
    RequestTransfer,
    /// Append the reply of `SHARD STATUS`.
    ShardStatus,
    /// Let the connection use the keys of one group as if they were all.
    ShardAware,
    /// Apply this effect to the node, and keep the connection open.
    Effect(ServerEffect),
    /// Close it when all its replies are sent.
    Close,
}
