//! `CLIENT TRACKING`: the options of client-side caching.

use std::collections::BTreeSet;

/// Selects the keys for which a client receives invalidations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TrackingMode {
    /// All keys that the client reads.
    #[default]
    Read,
    /// Keys read directly after `CLIENT CACHING YES`.
    OptIn,
    /// All keys read, except directly after `CLIENT CACHING NO`.
    OptOut,
    /// All keys with one of the given prefixes.
    Broadcast,
}

/// A connection's tracking options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tracking {
    /// The keys to track.
    pub mode: TrackingMode,
    /// `NOLOOP`: skips invalidations for the connection's own writes.
    pub skips_own: bool,
    /// `REDIRECT`: the id of the connection that receives the invalidations instead.
    pub redirect: Option<u64>,
    /// For [`TrackingMode::Broadcast`]; the empty one stands for all keys.
    pub prefixes: BTreeSet<Box<[u8]>>,
}

/// The state of `CLIENT CACHING`, which applies to the next command or transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Caching {
    #[default]
    Unspecified,
    /// It applies to a later command.
    Next,
    /// It applies to the current command.
    Now,
}

impl Caching {
    pub(crate) fn end_command(self) -> Caching {
        if self == Caching::Next { Caching::Now } else { Caching::Unspecified }
    }
}

impl Tracking {
    /// Whether the keys of a command are to be remembered.
    pub(crate) fn remembers(&self, caching: Caching) -> bool {
        match self.mode {
            TrackingMode::Read => true,
            TrackingMode::OptIn => caching == Caching::Now,
            TrackingMode::OptOut => caching != Caching::Now,
            TrackingMode::Broadcast => false,
        }
    }
}
