//! The behaviour that depends on a connection's client library. No other module tests the name of
//! a library.

use kvorum_search::Dialect;

use super::{ConnectionState, Mode, Name};

/// A deviation from Redis, without which a library would not survive a failover. Each applies
/// only to a client that treats the node as a standalone server.
#[derive(Clone, Copy, Debug)]
pub enum Workaround {
    /// A former leader closes the connection after `READONLY`. ioredis asks Sentinel for the
    /// master only when it reconnects.
    CloseAfterReadOnly,
    /// A new leader closes the connection, as Sentinel does on a promoted server.
    /// StackExchange.Redis sends no write to a server that it knows as a replica, and reads the
    /// role again only when it reconnects.
    CloseAtPromotion,
    /// A node without a leader closes the connection instead of replying `TRYAGAIN`. The workers
    /// of RQ and Celery, which use redis-py, exit at that error but reconnect after a close.
    CloseDuringOutage,
    /// The pattern `*` matches Sentinel's events. Lettuce follows a failover only through it.
    EventsMatchAnyPattern,
}

impl Workaround {
    /// Returns the name that the library sends.
    fn library(self) -> &'static str {
        match self {
            Workaround::CloseAfterReadOnly => "ioredis",
            Workaround::CloseAtPromotion => "SE.Redis",
            Workaround::CloseDuringOutage => "redis-py",
            Workaround::EventsMatchAnyPattern => "Lettuce",
        }
    }
}

impl ConnectionState {
    /// Whether a workaround applies to this connection.
    #[must_use]
    pub fn needs(&self, workaround: Workaround) -> bool {
        self.mode() == Mode::Standalone && self.uses_library_of(workaround)
    }

    /// Whether the client uses the library of a workaround, in any mode. Releases from before
    /// `CLIENT SETINFO` put their name into that of the connection.
    #[must_use]
    pub fn uses_library_of(&self, workaround: Workaround) -> bool {
        let library = workaround.library();
        self.name_of(Name::Library).starts_with(library) || self.name().contains(library)
    }

    /// Returns the server whose search the client expects. Only GLIDE needs Valkey's.
    #[inline]
    #[must_use]
    pub fn search_dialect(&self) -> Dialect {
        let is_glide = self.names.as_deref().is_some_and(|it| it.library.starts_with("Glide"));
        if is_glide { Dialect::Valkey } else { Dialect::Redis }
    }
}
