//! Finds out whether a write would change the state, and computes its reply if not.
//!
//! The write runs on the applied state as if it were the next entry, at the time of reads. Whatever
//! has expired between log time and then needs an entry, so seeing it counts as a change.
//!
//! So does drawing a random number. The entry would draw another one, and a script that writes by
//! chance would then write only if both runs did.

use std::borrow::Cow;
use std::cell::Cell;
use std::ops::ControlFlow;

use kvorum_collections::{Collection, Kind};
use kvorum_commands::key_order::Visit;
use kvorum_commands::keyspace::{
    Attributes, Found, KeyCount, Keyspace, KeyspaceMut, LazyValue, Script, ShardGroup,
    SharedString, Value,
};
use kvorum_commands::{DryKeyspace, ScriptTrace, consul, run_dry, run_dry_transaction};
use kvorum_protocol::{Class, Command, LogIndex, LogTimeMs, Op, Request};
use prost::Message as _;

use crate::consul::Keys;
use crate::import::is_read_only;
use crate::keyspace::KeyspaceReader;
use crate::outcome::{Applied, ApplyResult};
use crate::shards::{Route, route};
use crate::store::Item;
use crate::{State, settings};

impl State {
    /// Returns `None` if a write may change the state. Otherwise returns its outcome, with the
    /// version of the last applied entry, and stores its reply in `reply`.
    ///
    /// If the reply goes to a `connection`, the calls of its scripts are traced.
    pub fn dry_run(
        &self,
        command: &Command<'_>,
        connection: Option<u64>,
        reply: &mut Vec<u8>,
    ) -> Option<ApplyResult> {
        let (store, version, mut args) =
            (&self.store, self.metadata.version, self.read_args.take());
        let (time, has_changed) = (store.time().max(self.read_time), Cell::new(false));
        let mut keys = DryRun { state: self, view: self.view(0), has_changed: &has_changed };
        self.scripts.begin(version);
        let mut own = ScriptTrace::default();
        own.keeps_calls = self.scripts.trace.borrow().keeps_calls;
        let earlier = self.scripts.trace.replace(own);
        let is_refused = |args: &mut _| {
            is_read_only(store, version)
                || store.slots.is_sharded()
                    && route(store, &Request::Write(*command), version, args, |_| {})
                        != Route::Serve
        };
        reply.clear();
        let applied = match command.op {
            _ if store.field_expiry.has_expired(time) || is_refused(&mut args) => None,
            Op::Delete { key } => keys.find(key).is_none().then_some(Applied::Deleted(0)),
            Op::DeleteMany(all) => {
                all.iter().all(|key| keys.find(key).is_none()).then_some(Applied::Deleted(0))
            }
            Op::Call(call) if call.is_etcd() => kvorum_etcd::Write::decode(call, version)
                .is_ok_and(|write| {
                    self.metadata.rules().has_etcd && self.etcd().dry_run(&write, reply)
                })
                .then_some(Applied::Replied),
            Op::Call(call) => {
                run_dry(&mut keys, call, &mut args, reply).then_some(Applied::Replied)
            }
            Op::Transaction(all) => {
                run_dry_transaction(&mut keys, all, &mut args, reply).then_some(Applied::Replied)
            }
            _ => None,
        };
        let applied = applied.filter(|_| !has_changed.get() && !self.scripts.has_drawn());
        args.trim();
        self.read_args.set(args);
        let own = self.scripts.trace.replace(earlier);
        if applied.is_some() && connection.is_some() && !own.is_empty() {
            let mut trace = self.scripts.trace.borrow_mut();
            trace.absorb(own);
            trace.end_request(connection);
        }
        Some(ApplyResult { version: store.applied(), applied: applied? })
    }
}

/// The keyspace of a dry run. It ignores all writes.
#[derive(Clone, Copy)]
struct DryRun<'a> {
    state: &'a State,
    view: KeyspaceReader<'a>,
    has_changed: &'a Cell<bool>,
}

impl<'a> DryRun<'a> {
    fn change(&self) {
        self.has_changed.set(true);
    }

    /// Notes that a command has looked up a key, and returns what that command sees.
    fn note<'f>(&self, key: &[u8], found: Found<'f>) -> Found<'f> {
        if found.deadline.is_some_and(|deadline| deadline <= self.time()) {
            self.change();
        }
        match self.is_in_memory(key) {
            true => found,
            // A cold value counts as a change, so the reply is discarded.
            false => Found { value: LazyValue::Resident(Value::String(b"")), ..found },
        }
    }

    /// Whether a key's value is in memory. Otherwise it needs an entry, which can wait for it.
    fn is_in_memory(&self, key: &[u8]) -> bool {
        let (store, db_index) = (&self.state.store, self.state.metadata.db_index(self.database()));
        let is_absent =
            store.tier.is_some() && store.item(db_index, key).is_some_and(Item::is_absent);
        if is_absent {
            self.change();
        }
        !is_absent
    }

    /// Returns the view for a command that depends on all keys.
    fn all_keys(&self) -> &KeyspaceReader<'a> {
        if self.state.store.expiry().ends_by(self.time()) {
            self.change();
        }
        &self.view
    }

    fn scripts(&self) -> &'a kvorum_scripting::Scripts {
        self.state.scripts.limited(|| settings::script_steps_max(&self.state.store))
    }
}

impl DryKeyspace for DryRun<'_> {
    fn has_changed(&self) -> bool {
        self.has_changed.get()
    }

    fn with_overlay(&mut self, run: &mut dyn FnMut(&mut dyn KeyspaceMut)) {
        self.state.scripts.with_overlay(self, run);
    }
}

impl Keyspace for DryRun<'_> {
    fn count_work(&self, work: usize) {
        self.view.count_work(work);
    }

    fn time(&self) -> LogTimeMs {
        self.view.time()
    }

    fn version(&self) -> LogIndex {
        self.view.version().next()
    }

    fn cluster_version(&self) -> u16 {
        self.view.cluster_version()
    }

    fn database(&self) -> u8 {
        self.view.database()
    }

    fn of(&self, database: u8) -> Box<dyn Keyspace + '_> {
        let mut other = *self;
        other.select(database);
        Box::new(other)
    }

    fn mute_usage(&self, is_muted: bool) -> bool {
        self.view.mute_usage(is_muted)
    }

    fn find(&self, key: &[u8]) -> Option<Found<'_>> {
        self.view.find(key).map(|found| self.note(key, found))
    }

    fn find_with_attributes(&self, key: &[u8]) -> Option<(Found<'_>, Attributes)> {
        let (found, attributes) = self.view.find_with_attributes(key)?;
        Some((self.note(key, found), attributes))
    }

    fn share(&self, key: &[u8]) -> Option<SharedString> {
        self.is_in_memory(key).then(|| self.view.share(key))?
    }

    fn count(&self, database: u8) -> KeyCount {
        self.all_keys().count(database)
    }

    fn scan(&self, at: u64, count: usize, each: &mut dyn FnMut(&[u8], &Found<'_>)) -> Option<u64> {
        // The writer sorts a page, and so does this.
        let mut keys = Vec::new();
        let next = self.all_keys().scan(at, count, &mut |key, _| keys.push(key.to_vec()));
        keys.sort_unstable();
        keys.iter().for_each(|key| _ = self.find(key).inspect(|found| each(key, found)));
        next
    }

    fn range(
        &self,
        _: &[u8],
        _: Option<&[u8]>,
        _: &mut dyn FnMut(&[u8], &Found<'_>) -> ControlFlow<()>,
    ) {
        // Without an ordered index, this would sort all keys, and the entry would do so again.
        self.change();
    }

    fn each(&self, each: &mut dyn FnMut(&[u8])) {
        self.all_keys().each(each);
    }

    fn each_matching(&self, is_match: &mut dyn FnMut(&[u8]) -> bool, each: &mut dyn FnMut(&[u8])) {
        let mut keys = Vec::new();
        self.each(&mut |key| keys.extend(is_match(key).then(|| key.to_vec())));
        keys.sort_unstable();
        keys.iter().for_each(|key| each(key));
    }

    fn walk(&self, from: u64, visit: Visit<'_>) -> ControlFlow<()> {
        self.all_keys().walk(from, visit)
    }

    fn any(&self) -> Option<Cow<'_, [u8]>> {
        self.change();
        None
    }

    fn random(&self) -> u64 {
        self.change();
        0
    }

    fn group(&self) -> Option<&dyn ShardGroup> {
        self.view.group()
    }

    fn key_set(&self) -> u8 {
        self.view.key_set()
    }

    fn last_swap(&self) -> LogIndex {
        self.view.last_swap()
    }

    fn may_have_existed(&self, key: &[u8], since: LogIndex) -> bool {
        self.view.may_have_existed(key, since)
    }

    fn evaluate(&self, script: &Script<'_>, reply: &mut Vec<u8>) {
        self.scripts().read_in_entry(script, self, reply);
        // It may have exceeded only the lower limit of a dry run.
        if self.scripts().is_exhausted() {
            self.change();
        }
    }

    fn compiles(&self, source: &[u8], reply: &mut Vec<u8>) -> bool {
        self.scripts().compiles(source, reply)
    }
}

impl KeyspaceMut for DryRun<'_> {
    fn set_with_attributes(&mut self, _: &[u8], _: &[u8], _: Option<LogTimeMs>, _: Attributes) {
        self.change();
    }

    fn schedule_flush(&mut self, _: Option<LogTimeMs>) {
        self.change();
    }

    fn update(&mut self, _: &[u8], _: Kind, _: &mut dyn FnMut(&mut Collection)) {
        self.change();
    }

    fn put(&mut self, _: &[u8], _: Collection, _: Option<LogTimeMs>) {
        self.change();
    }

    fn draft_splice(&mut self, _: &[u8], _: &kvorum_json::Splice) {
        self.change();
    }

    fn is_dry_run(&self) -> bool {
        true
    }

    fn patch(&mut self, _: &[u8], _: usize, _: &[u8]) {
        self.change();
    }

    fn patch_all(&mut self, _: &[u8], _: &[(usize, &[u8])], _: Option<LogTimeMs>) {
        self.change();
    }

    fn set_deadline(&mut self, _: &[u8], _: Option<LogTimeMs>) -> bool {
        self.change();
        true
    }

    fn remove(&mut self, _: &[u8]) -> bool {
        self.change();
        true
    }

    fn flush(&mut self, _: u8) {
        self.change();
    }

    fn drop_indexes(&mut self) {
        self.change();
    }

    fn select(&mut self, database: u8) {
        self.view.database = database;
    }

    fn swap(&mut self, _: u8, _: u8) {
        self.change();
    }

    fn notify(&mut self, _: Class, _: &'static str, _: &[u8]) {
        self.change();
    }

    fn publish(&mut self, _: &[u8], _: &[u8], _: bool) {
        self.change();
    }

    fn apply_consul(&mut self, write: consul::Write<'_>) -> Result<Vec<u8>, String> {
        let outcome = match (write, Keys::new(&self.state.store, self.key_set())) {
            (consul::Write::Transaction(all), Ok(keys)) => keys.dry_run(all, self.time()),
            _ => None,
        };
        if outcome.is_none() {
            self.change();
        }
        Ok(outcome.unwrap_or_default().encode_to_vec())
    }

    fn evaluate_mut(&mut self, script: &Script<'_>, reply: &mut Vec<u8>) -> bool {
        let is_compiled = self.scripts().dry_run(script, self, reply);
        if is_compiled.is_none() {
            self.change();
        }
        is_compiled == Some(true)
    }
}
