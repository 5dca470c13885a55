//! The former methods of `Store`, until the other crates call its parts.
#![allow(missing_docs)]

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use kvorum_commands::keyspace::KeyUsage;
use kvorum_protocol::shards::{Record, Totals};

use super::*;
use crate::store::extension::Extension;

impl Store {
    #[inline]
    pub fn data_bytes(&self) -> u64 {
        self.databases.data_bytes()
    }
    #[inline]
    pub fn key_bytes(&self) -> u64 {
        self.databases.key_bytes()
    }
    #[inline]
    pub fn print_of(&self, database: u8) -> u64 {
        self.databases.fingerprint(database)
    }
    #[inline]
    pub fn has_items(&self, database: u8) -> bool {
        self.databases.has_items(database)
    }
    #[inline]
    pub fn count_with_expired(&self, database: u8) -> (usize, usize) {
        self.database(database).count_with_expired()
    }
    #[inline]
    pub fn count(&self, database: u8) -> (usize, usize) {
        self.database(database).count()
    }
    #[inline]
    pub fn is_evictable(&self, item: &Item) -> bool {
        self.eviction().is_evictable(item)
    }
    #[inline]
    pub fn is_reclaiming(&self) -> bool {
        self.eviction().is_reclaiming()
    }
    #[inline]
    pub fn lowest_ranked(
        &self,
        goal_bytes: u64,
        rank: impl Fn(&Item) -> Option<u64>,
    ) -> Vec<&Item> {
        self.eviction().lowest_ranked(goal_bytes, rank)
    }
    #[inline]
    pub fn has_expired_fields(&self, time: LogTimeMs) -> bool {
        self.field_expiry.has_expired(time)
    }
    #[inline]
    pub fn lazy_free_counts(&self) -> [u64; 2] {
        self.discarded.counts()
    }
    #[inline]
    pub fn has_leases(&self) -> bool {
        self.databases.has_leases()
    }
    #[inline]
    pub fn first_end(&self) -> Option<LogTimeMs> {
        self.expiry().first_end()
    }
    #[inline]
    pub fn counts_leases(&self) -> bool {
        self.leases.has_any()
    }
    #[inline]
    pub fn due_leases(&self, time: LogTimeMs) -> impl Iterator<Item = &Item> {
        self.expiry().due_leases(time)
    }
    #[inline]
    pub fn keys_awaited_by_root_leases(&self) -> impl Iterator<Item = &[u8]> {
        self.leases.keys_awaited_by_root_leases()
    }
    #[inline]
    pub fn lease_keys_max(&self, id: LogIndex) -> usize {
        self.leases.keys_max(id)
    }
    #[inline]
    pub fn keys_ending_with(&self, lease: &Item) -> usize {
        self.leased_keys().ending_with(lease)
    }
    #[inline]
    pub fn lease_key_count(&self, id: LogIndex) -> usize {
        self.leased_keys().count(id)
    }
    #[inline]
    pub fn lease_keys(&self, id: LogIndex) -> Vec<(u8, Box<[u8]>)> {
        self.leased_keys().of(id)
    }
    #[inline]
    pub fn lease_has_capacity(&self, id: LogIndex, more: usize) -> bool {
        self.leased_keys().has_capacity(id, more)
    }
    #[inline]
    pub fn holder(&self, db_index: u8, key: &[u8]) -> Option<LogIndex> {
        self.leases.holder(db_index, key)
    }
    #[inline]
    pub fn holder_of(&self, item: &Item) -> Option<LogIndex> {
        self.leases.holder_of(item)
    }
    #[inline]
    pub fn next_waiting(&self, db_index: u8, key: &[u8]) -> Option<LogIndex> {
        self.leases.next_waiting(db_index, key)
    }
    #[inline]
    pub fn locks_at(&self, db_index: u8) -> impl Iterator<Item = (&[u8], LogIndex)> {
        self.leases.locks_at(db_index)
    }
    #[inline]
    pub fn has_vacated(&self) -> bool {
        self.leases.has_vacated()
    }
    #[inline]
    pub fn take_vacated(&mut self) -> Vec<Box<[u8]>> {
        self.leases.take_vacated()
    }
    #[inline]
    pub fn has_deadlines(&self) -> bool {
        self.expiry().has_deadlines()
    }
    #[inline]
    pub fn take_new_deadlines(&mut self) -> usize {
        self.deadlines.take_inserted()
    }
    #[inline]
    pub fn first_deadline(&self) -> Option<LogTimeMs> {
        self.deadlines.first()
    }
    #[inline]
    pub fn first_removable_deadline(&self) -> Option<LogTimeMs> {
        self.deadlines.first_unskipped()
    }
    #[inline]
    pub fn ends_by(&self, time: LogTimeMs) -> bool {
        self.expiry().ends_by(time)
    }
    #[inline]
    pub fn due_items(&self, time: LogTimeMs) -> impl Iterator<Item = &Item> {
        self.expiry().due_items(time)
    }
    #[inline]
    pub fn ending(&self) -> impl Iterator<Item = &Item> {
        self.expiry().ending()
    }
    #[inline]
    pub fn digest(&self) -> Sum {
        self.databases.digest()
    }
    #[inline]
    pub fn previous_time(&self) -> LogTimeMs {
        self.clock.previous_time()
    }
    #[inline]
    pub fn advance(&mut self, index: LogIndex, time: LogTimeMs) {
        self.clock.advance(index, time)
    }
    #[inline]
    pub fn hash(&self, key: &[u8]) -> KeyHash {
        self.table.hash(key)
    }
    #[inline]
    pub fn hash_in(&self, database: u8, key: &[u8]) -> KeyHash {
        self.table.hash_in(database, key)
    }
    #[inline]
    pub fn end_tracking(&mut self) {
        self.tracking.end()
    }
    #[inline]
    pub fn tracker(&self) -> Option<&Tracker> {
        self.tracking.tracker()
    }
    #[inline]
    pub fn take_changed(&mut self) -> BTreeSet<Name> {
        self.tracking.take_changed()
    }
    #[inline]
    pub fn mark_visited(&mut self) {
        self.tracking.mark_visited()
    }
    #[inline]
    pub fn discard(&mut self, large: Large) {
        self.discarded.push(large)
    }
    #[inline]
    pub fn range<'a>(
        &'a self,
        database: u8,
        prefix: &[u8],
        after: Option<&[u8]>,
        each: impl FnMut(&'a Item) -> ControlFlow<()>,
    ) {
        self.database(database).range(prefix, after, each)
    }
    #[inline]
    pub fn announce(&self, database: u8, key: &[u8]) -> KeyHash {
        self.table.announce(database, key)
    }
    #[inline]
    pub fn prefetch_lines(&self, hashes: impl IntoIterator<Item = KeyHash>) {
        self.table.prefetch_lines(hashes)
    }
    #[inline]
    pub fn prefetch(&self, hashes: impl IntoIterator<Item = KeyHash>) {
        self.table.prefetch(hashes)
    }
    #[inline]
    pub fn prefetch_all(&self, hashes: impl Iterator<Item = KeyHash> + Clone) {
        self.table.prefetch_all(hashes)
    }
    #[inline]
    pub fn prefetched<T: Copy>(
        &self,
        things: impl Iterator<Item = (T, KeyHash)>,
    ) -> impl Iterator<Item = (T, KeyHash)> {
        self.table.prefetched(things)
    }
    #[inline]
    pub fn prefetch_value(&self, hash: KeyHash) {
        self.table.prefetch_value(hash)
    }
    #[inline]
    pub fn prefetch_elements<'a>(&self, elements: impl Iterator<Item = (KeyHash, &'a [u8])>) {
        self.table.prefetch_elements(elements)
    }
    #[inline]
    pub fn is_settled(&self) -> bool {
        self.table.is_settled()
    }
    #[inline]
    pub fn scan<'a>(
        &'a self,
        database: u8,
        cursor: u64,
        count: usize,
        each: impl FnMut(&'a Item),
    ) -> Option<u64> {
        self.database(database).scan(cursor, count, each)
    }
    #[inline]
    pub fn each<'a>(&'a self, database: u8, each: impl FnMut(&'a Item)) {
        self.database(database).each(each)
    }
    #[inline]
    pub fn some(&self, random: u64) -> impl Iterator<Item = &Item> {
        self.table.sample(random)
    }
    #[inline]
    pub fn hash_of(&self, item: &Item) -> KeyHash {
        self.table.hash_of(item)
    }
    #[inline]
    pub fn any(&self, database: u8, random: u64) -> Option<&Item> {
        self.database(database).any(random)
    }
    #[inline]
    pub fn is_sharded(&self) -> bool {
        self.slots.is_sharded()
    }
    #[inline]
    pub fn record(&self) -> Option<&Record> {
        self.slots.record()
    }
    #[inline]
    pub fn extension(&self) -> &Extension {
        self.slots.extension()
    }
    #[inline]
    pub fn record_version(&self) -> LogIndex {
        self.slots.record_version()
    }
    #[inline]
    pub fn slots_generation(&self) -> u64 {
        self.slots.generation()
    }
    #[inline]
    pub fn slot_state(&self, slot: u16) -> SlotState {
        self.slots.state(slot)
    }
    #[inline]
    pub fn shows(&self, key: &[u8]) -> bool {
        self.slots.shows(key)
    }
    #[inline]
    pub fn is_leftover(&self, database: u8, key: &[u8]) -> bool {
        self.slots.is_leftover(database, key)
    }
    #[inline]
    pub fn leftovers(&self) -> u64 {
        self.slots.leftovers()
    }
    #[inline]
    pub fn is_counting(&self) -> bool {
        self.slots.is_counting()
    }
    #[inline]
    pub fn totals(&self, slots: impl Iterator<Item = u16>) -> Totals {
        self.slots.totals(slots)
    }
    #[inline]
    pub fn removable(
        &self,
        times: [Option<LogTimeMs>; 2],
        visited_max: usize,
    ) -> [impl Iterator<Item = &Item>; 2] {
        self.expiry().removable(times, visited_max)
    }
    #[inline]
    pub fn track_usage(&mut self, tracking: Option<(Measure, u64)>, reports: bool) {
        self.usage.track(tracking, reports)
    }
    #[inline]
    pub fn set_usage_time(&mut self, now: LogTimeMs) {
        self.usage.set_time(now)
    }
    #[inline]
    pub fn usage_of(&self, item: &Item) -> Option<KeyUsage> {
        self.eviction().usage_of(item)
    }
    #[inline]
    pub fn take_reads(&mut self, count_min: usize) -> Option<Vec<u8>> {
        self.usage.take_reads(count_min)
    }
    #[inline]
    pub fn note_reported_reads(&self, report: &[u8]) {
        self.eviction().note_reported_reads(report)
    }
    #[inline]
    pub fn idleness(&self, item: &Item) -> u8 {
        self.eviction().idleness(item)
    }
}
