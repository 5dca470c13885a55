//! Reads of a database that the script has not selected.

use std::borrow::Cow;
use std::ops::ControlFlow;

use kvorum_commands::keyspace::{Attributes, Found, KeyCount, Keyspace, ShardGroup};
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::WriteOverlay;
use super::layer::Layer;

/// A read-only view of another database of the overlay.
pub(super) struct OtherDatabase<'a, 'd> {
    pub(super) overlay: &'a WriteOverlay<'d>,
    pub(super) database: u8,
    pub(super) state: Box<dyn Keyspace + 'a>,
}

impl OtherDatabase<'_, '_> {
    fn layer(&self) -> Layer<'_> {
        let db_index = usize::from(self.overlay.db_indexes[usize::from(self.database)]);
        let WriteOverlay { changed, version, effort, .. } = self.overlay;
        Layer { pending: &changed[db_index], state: &*self.state, version: *version, effort }
    }
}

impl Keyspace for OtherDatabase<'_, '_> {
    fn time(&self) -> LogTimeMs {
        self.overlay.time()
    }

    fn version(&self) -> LogIndex {
        self.overlay.version
    }

    fn cluster_version(&self) -> u16 {
        self.state.cluster_version()
    }

    fn group(&self) -> Option<&dyn ShardGroup> {
        self.state.group()
    }

    fn database(&self) -> u8 {
        self.database
    }

    fn of(&self, database: u8) -> Box<dyn Keyspace + '_> {
        self.overlay.of(database)
    }

    fn mute_usage(&self, is_muted: bool) -> bool {
        self.overlay.mute_usage(is_muted)
    }

    fn find(&self, key: &[u8]) -> Option<Found<'_>> {
        self.layer().find(key)
    }

    fn find_with_attributes(&self, key: &[u8]) -> Option<(Found<'_>, Attributes)> {
        self.layer().find_with_attributes(key)
    }

    fn count(&self, database: u8) -> KeyCount {
        self.overlay.count(database)
    }

    fn scan(&self, at: u64, count: usize, each: &mut dyn FnMut(&[u8], &Found<'_>)) -> Option<u64> {
        Some(self.layer().scan(at, count, each))
    }

    fn range(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        each: &mut dyn FnMut(&[u8], &Found<'_>) -> ControlFlow<()>,
    ) {
        self.layer().range(prefix, after, each);
    }

    fn each(&self, each: &mut dyn FnMut(&[u8])) {
        self.layer().each(each);
    }

    fn any(&self) -> Option<Cow<'_, [u8]>> {
        self.layer().any(self.overlay.next_random())
    }

    fn random(&self) -> u64 {
        self.overlay.random()
    }
}
