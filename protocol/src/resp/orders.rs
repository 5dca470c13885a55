//! What a command tells the node to do beyond its reply.

use std::fmt;

use super::subscriptions::SubscriptionKind;
use super::tracking::Tracking;
use crate::notices::Notices;

/// The name of the replicated setting that selects the keyspace events to publish.
pub const NOTIFY_KEYSPACE_EVENTS: &str = "notify-keyspace-events";

/// The name of the replicated setting that limits the steps of scripts.
pub const SCRIPT_STEPS_MAX: &str = "script-steps-max";

/// What the node does once the command is answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Close the connections with these numbers.
    Kill(Vec<u64>),
    /// Carry out no more commands for a while.
    Pause {
        /// For so long, in milliseconds.
        for_ms: u64,
        /// Only those that may change the state have to wait.
        writes_only: bool,
    },
    /// Carry them out again.
    Unpause,
    /// Change settings, all of which are checked.
    Configure(Vec<Setting>),
    /// Begin the counters of `INFO stats` again.
    ResetStatistics,
    /// Forget what was denied.
    ForgetDenials,
    /// Forget the slow commands.
    ForgetSlow,
    /// Bring the connection the messages of these channels.
    Subscribe(SubscriptionKind, Vec<Box<[u8]>>),
    /// Bring it those of these no more.
    Unsubscribe(SubscriptionKind, Vec<Box<[u8]>>),
    /// Tell it when keys change that it knows, in this way; `None`: no more.
    Track(Option<Tracking>),
    /// Show it what others do.
    Monitor,
    /// Tell it nothing any more that it does not ask for.
    TellNothing,
}

/// What can be changed while a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// `client-output-max`, in bytes.
    ClientOutputMax(usize),
    /// `maxclients`.
    ConnectionsMax(usize),
    /// `maxmemory`, in bytes; `None`: no limit.
    MemoryMax(Option<u64>),
    /// `slowlog-log-slower-than`, in microseconds; `None`: nothing is kept.
    SlowerThan(Option<u64>),
    /// `notify-keyspace-events`.
    Notices(Notices),
    /// `script-steps-max`.
    ScriptStepsMax(i64),
    /// `slowlog-max-len`.
    SlowLogLength(usize),
    /// `loglevel`.
    LogLevel(LogLevel),
}

impl Setting {
    /// Whether it is a setting of the cluster, which is stored in the log, and not one of a node.
    #[must_use]
    pub fn is_replicated(&self) -> bool {
        matches!(self, Setting::Notices(_) | Setting::ScriptStepsMax(_))
    }

    /// Returns the name and the value, as `CONFIG SET` takes them.
    pub(super) fn pair(&self) -> (&'static str, String) {
        match self {
            Setting::ClientOutputMax(bytes) => ("client-output-max", bytes.to_string()),
            Setting::ConnectionsMax(count) => ("maxclients", count.to_string()),
            Setting::MemoryMax(bytes) => ("maxmemory", bytes.unwrap_or(0).to_string()),
            Setting::SlowerThan(us) => {
                ("slowlog-log-slower-than", us.map_or_else(|| "-1".into(), |us| us.to_string()))
            }
            Setting::Notices(notices) => (NOTIFY_KEYSPACE_EVENTS, notices.to_string()),
            Setting::ScriptStepsMax(steps) => (SCRIPT_STEPS_MAX, steps.to_string()),
            Setting::SlowLogLength(length) => ("slowlog-max-len", length.to_string()),
            Setting::LogLevel(level) => ("loglevel", level.word().into()),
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

/// What a node logs, in Redis's words: from each level on, all of those below it here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    /// All there is.
    Debug,
    /// What helps to find a mistake.
    Verbose,
    /// What an operator may want to know.
    Notice,
    /// What needs somebody's attention.
    Warning,
}

impl LogLevel {
    const ALL: [LogLevel; 4] =
        [LogLevel::Debug, LogLevel::Verbose, LogLevel::Notice, LogLevel::Warning];

    pub(super) fn word(self) -> &'static str {
        match self {
            LogLevel::Debug => "debug",
            LogLevel::Verbose => "verbose",
            LogLevel::Notice => "notice",
            LogLevel::Warning => "warning",
        }
    }

    pub(super) fn read(word: &[u8]) -> Option<LogLevel> {
        LogLevel::ALL.into_iter().find(|level| word.eq_ignore_ascii_case(level.word().as_bytes()))
    }
}
