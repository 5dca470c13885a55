//! The flags of a command. Permissions, client-side caching and transactions read them, so that
//! they need not know any command by its name.

/// A property of a command: first those that `COMMAND INFO` reports, then kvorum's internal ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flag {
    /// Changes the state.
    Write,
    /// Only reads keys.
    ReadOnly,
    /// May grow the data, so it is refused when memory is full.
    DenyOom,
    /// Administers the server.
    Admin,
    /// Belongs to pub/sub.
    PubSub,
    /// Is not allowed in scripts.
    NoScript,
    /// May wait for another client's write.
    Blocking,
    /// Is allowed while Redis loads its data.
    Loading,
    /// Is allowed on a stale Redis replica.
    Stale,
    /// Implies `ASKING` in Redis Cluster.
    Asking,
    /// Takes constant or logarithmic time.
    Fast,
    /// Is allowed before authentication, and for every user.
    NoAuth,
    /// Is allowed while Redis runs a long script.
    AllowBusy,
    /// Is refused while a Redis replica loads in the background.
    NoAsyncLoading,
    /// May have no keys.
    NoMandatoryKeys,
    /// Is not allowed in a transaction.
    NoMulti,
    /// Has keys whose positions depend on the arguments.
    MovableKeys,
    /// Is hidden from `MONITOR` in Redis.
    SkipMonitor,
    /// Is hidden from the slow log in Redis.
    SkipSlowLog,
    /// Runs a script or a function, which may read every key that the call names.
    RunsScript,
    /// Runs at once after `MULTI`.
    NotQueued,
    /// Changes how later commands are served, which cannot happen within a transaction.
    ChangesMode,
    /// Is allowed for a RESP2 subscriber, which cannot tell other replies from messages.
    ForSubscribers,
    /// Needs permission for the channel in its first argument.
    OneChannel,
    /// Needs permission for the channel in each argument.
    Channels,
    /// Needs permission for the channel pattern in each argument.
    ChannelPatterns,
    /// Needs read permission for all keys that begin with its first argument.
    KeyPrefix,
    /// Needs read permission for all keys.
    AllKeys,
    /// Needs no key permission if a rule allows it by name, and not just by category.
    GrantedByName,
}

impl Flag {
    /// Returns the name that `COMMAND INFO` prints, or `None` for an internal flag.
    pub(crate) fn name(self) -> Option<&'static str> {
        Some(match self {
            Flag::Write => "write",
            Flag::ReadOnly => "readonly",
            Flag::DenyOom => "denyoom",
            Flag::Admin => "admin",
            Flag::PubSub => "pubsub",
            Flag::NoScript => "noscript",
            Flag::Blocking => "blocking",
            Flag::Loading => "loading",
            Flag::Stale => "stale",
            Flag::Asking => "asking",
            Flag::Fast => "fast",
            Flag::NoAuth => "no_auth",
            Flag::AllowBusy => "allow_busy",
            Flag::NoAsyncLoading => "no_async_loading",
            Flag::NoMandatoryKeys => "no_mandatory_keys",
            Flag::NoMulti => "no_multi",
            Flag::MovableKeys => "movablekeys",
            Flag::SkipMonitor => "skip_monitor",
            Flag::SkipSlowLog => "skip_slowlog",
            Flag::RunsScript
            | Flag::NotQueued
            | Flag::ChangesMode
            | Flag::ForSubscribers
            | Flag::OneChannel
            | Flag::Channels
            | Flag::ChannelPatterns
            | Flag::KeyPrefix
            | Flag::AllKeys
            | Flag::GrantedByName => return None,
        })
    }
}
