//! Bounds the memory of the cold collections that a script or a transaction reads.
//!
//! The store cannot unload a value before the request ends, and a decoded collection cannot be
//! mapped from its file as a string can. So once a turn has read too much, each command gets its
//! own copies.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::ops::ControlFlow;

use elsa::FrozenVec;
use kvorum_collections::{CollectionRef, Kind, Large};
use kvorum_protocol::types::{LogIndex, LogTimeMs};

use super::{
    Attributes, ChangesRefusal, ChangesRequest, ColdValue, Found, KeyCount, KeyUsage, Keyspace,
    LazyValue, Lease, LeaseDirectory, LeaseOwner, Library, RoundEnd, Script, ShardGroup,
    SharedString, Value,
};
use crate::key_order::Visit;

/// The keyspace of one command, which owns those copies.
pub(crate) struct Transient<'k> {
    keys: &'k dyn Keyspace,
    values: FrozenVec<Box<TransientValue<'k>>>,
}

#[derive(Debug)]
struct TransientValue<'k> {
    cold: &'k dyn ColdValue,
    copy: OnceCell<Option<Large>>,
}

impl ColdValue for TransientValue<'_> {
    fn describe(&self) -> (Option<Kind>, usize) {
        self.cold.describe()
    }

    fn large_bytes(&self) -> usize {
        self.cold.large_bytes()
    }

    fn document(&self) -> kvorum_json::Node<'_> {
        self.cold.document()
    }

    fn load(&self) -> Value<'_> {
        match self.copy.get_or_init(|| self.cold.copy_if_excessive()) {
            Some(copy) => Value::Collection(CollectionRef::Large(copy)),
            None => self.cold.load(),
        }
    }
}

impl<'k> Transient<'k> {
    #[inline]
    pub(crate) fn new(keys: &'k dyn Keyspace) -> Transient<'k> {
        Transient { keys, values: FrozenVec::new() }
    }
}

macro_rules! forward {
    ($(fn $name:ident($($argument:ident: $kind:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $($argument: $kind),*) -> $result {
            self.keys.$name($($argument),*)
        })*
    };
}

#[warn(clippy::missing_trait_methods, reason = "a default would change the results")]
impl Keyspace for Transient<'_> {
    fn find(&self, key: &[u8]) -> Option<Found<'_>> {
        let found = self.keys.find(key)?;
        let LazyValue::Cold(cold) = found.value else { return Some(found) };
        let value = self.values.push_get(Box::new(TransientValue { cold, copy: OnceCell::new() }));
        Some(Found { value: LazyValue::Cold(value), ..found })
    }

    forward! {
        fn time() -> LogTimeMs;
        fn expiry_time() -> LogTimeMs;
        fn version() -> LogIndex;
        fn cluster_version() -> u16;
        fn database() -> u8;
        fn of(database: u8) -> Box<dyn Keyspace + '_>;
        fn find_with_attributes(key: &[u8]) -> Option<(Found<'_>, Attributes)>;
        fn share(key: &[u8]) -> Option<SharedString>;
        fn count(database: u8) -> KeyCount;
        fn scan(cursor: u64, count: usize, each: &mut dyn FnMut(&[u8], &Found<'_>)) -> Option<u64>;
        fn range(
            prefix: &[u8],
            after: Option<&[u8]>,
            each: &mut dyn FnMut(&[u8], &Found<'_>) -> ControlFlow<()>
        ) -> ();
        fn each(each: &mut dyn FnMut(&[u8])) -> ();
        fn each_matching(
            is_match: &mut dyn FnMut(&[u8]) -> bool,
            each: &mut dyn FnMut(&[u8])
        ) -> ();
        fn walk(from: u64, visit: Visit<'_>) -> ControlFlow<()>;
        fn any() -> Option<Cow<'_, [u8]>>;
        fn random() -> u64;
        fn mute_usage(is_muted: bool) -> bool;
        fn usage(key: &[u8]) -> Option<KeyUsage>;
        fn lease(id: LogIndex) -> Option<Lease<'_>>;
        fn lease_owner(id: LogIndex) -> Option<LeaseOwner<'_>>;
        fn lease_keys(id: LogIndex) -> Vec<(u8, Box<[u8]>)>;
        fn lease_directory() -> Option<Box<dyn LeaseDirectory + '_>>;
        fn read_changes(
            request: &ChangesRequest,
            page: &mut Vec<u8>
        ) -> Result<Option<RoundEnd>, ChangesRefusal>;
        fn catalog() -> Option<Vec<u8>>;
        fn group() -> Option<&dyn ShardGroup>;
        fn key_set() -> u8;
        fn last_swap() -> LogIndex;
        fn may_have_existed(key: &[u8], since: LogIndex) -> bool;
        fn count_work(work: usize) -> ();
        fn evaluate(script: &Script<'_>, reply: &mut Vec<u8>) -> ();
        fn library(code: &[u8], reply: &mut Vec<u8>) -> Option<Library>;
        fn compiles(source: &[u8], reply: &mut Vec<u8>) -> bool;
    }
}
