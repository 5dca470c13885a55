//! Compares the data of a Redis with that of kvorum, in both directions and with bounded memory.
//!
//! The two sides cannot be read at the same instant, so a key that differs is compared again. While
//! an import is following the source, each further attempt first waits until the import has
//! committed the source's offset. A key that is being written all the time may differ in every
//! attempt, but in another way, and is counted separately.

mod key;
mod opaque;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use kvorum_client::{CallOptions, Client, Value};
use kvorum_protocol::command::TransactionBuilder;
use kvorum_protocol::detail::states_changed_key;
use kvorum_protocol::limits::DATABASES;

use super::connection::{Connection, SCAN_COUNT, libraries, page};
use super::copy::identities;
use super::follow::ledger;
use super::indexes::{DENIED, Indexes, UNREADABLE};
use super::switch::clients::PROBE_NAME;
use super::topology::Nodes;
use super::{Endpoint, Error, Stop, Words, quoted, words};
use crate::Notify;
use crate::groups::{Groups, if_permitted};
use crate::target::Capacity;
use key::{Comparison, Dialect, Difference};

/// The approximate size of the requests or replies of one round trip.
const ROUND_BYTES: u64 = 512 << 10;

/// Keys that differ are compared again in groups of this size.
const SUSPECTS_MAX: usize = 4096;

/// How often a key is compared again while an import is following the source.
const ATTEMPTS_WHILE_FOLLOWING: usize = 5;

/// An import that does not reach the source's offset within this time is not waited for again.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause before a key is compared again. `HLEN` in the source counts expired fields until its
/// expiry cycle, which runs ten times a second, has removed them.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The keys of one database that differ.
type Differences = BTreeMap<Vec<u8>, Difference>;

/// The progress or the result of a comparison.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The source's keys that have been compared.
    pub keys: u64,
    /// The differences.
    pub differences: u64,
    /// The keys that changed too often to be compared.
    pub unsettled: u64,
    /// The source forbids reading its functions.
    pub lacks_functions: bool,
    /// The reason that the search indexes were not compared.
    pub index_refusal: Option<&'static str>,
}

/// Compares all keys and functions. Calls `report` with the progress, and with a line for each
/// difference.
///
/// # Errors
/// Either side failed or refused a command, slots of kvorum moved meanwhile, or the source is a
/// replica that has lost its primary.
pub fn verify(
    source: &Endpoint,
    client: &Client,
    notify: Notify<'_>,
    report: &mut dyn FnMut(&Summary, Option<&str>),
) -> Result<Summary, Error> {
    let mut nodes = Nodes::connect(source)?;
    // The name keeps a switch from closing the connections.
    for node in &mut nodes.connections {
        node.try_call(&["CLIENT", "SETNAME", PROBE_NAME])?;
    }
    let (groups, stop) = (Groups::hold(client, notify)?, Stop::default());
    let (own, first) = (if_permitted(identities(&groups))?, &mut nodes.connections[0]);
    if own.zip(first.info_text("kvorum", "cluster_id")?).is_some_and(|(own, id)| own.contains(&id))
    {
        let cause = "is this cluster itself; check --against and --servers";
        return Err(Error::fatal(format!("{} {cause}", first.address)));
    }
    Verifier::new(nodes, &groups, &stop, report)?.compare_all()
}

/// Fails if a node is a replica that receives nothing from its primary. Waits for evidence: its
/// offset must pass the `earlier` one, if only by a `PING`.
fn check_link(node: &mut Connection, earlier: Option<u64>, stop: &Stop) -> Result<(), Error> {
    while let Some(info) = node.info("replication")?.filter(|it| !it.is_primary()) {
        if info.is_stale() {
            return Err(Error::fatal(format!(
                "Redis at {} is a replica whose link to its primary is down, so both sides may \
                 lack writes; repair the link, or verify against the primary",
                node.address
            )));
        }
        let is_fresh = info.number("master_last_io_seconds_ago").is_none_or(|it| it == 0);
        if is_fresh || info.number("master_repl_offset") != earlier {
            break;
        }
        if stop.wait(RETRY_PAUSE) {
            return Err(Error::fatal("stopped"));
        }
    }
    Ok(())
}

pub(super) struct Verifier<'a> {
    nodes: Nodes,
    groups: &'a Groups,
    stop: &'a Stop,
    dialect: Dialect,
    report: &'a mut dyn FnMut(&Summary, Option<&str>),
    summary: Summary,
    /// The keys of the current database that have differed once.
    suspects: Differences,
    /// The first [`SUSPECTS_MAX`] keys of each database that changed too often to be compared.
    unsettled: BTreeMap<u8, Words>,
    may_be_following: bool,
}

impl<'a> Verifier<'a> {
    pub(super) fn new(
        mut nodes: Nodes,
        groups: &'a Groups,
        stop: &'a Stop,
        report: &'a mut dyn FnMut(&Summary, Option<&str>),
    ) -> Result<Verifier<'a>, Error> {
        let first = &mut nodes.connections[0];
        let dialect = Dialect {
            has_expiry_times: first.has_command("PEXPIRETIME")?,
            has_field_ttls: first.has_command("HPEXPIRETIME")?,
            is_paused: false,
        };
        let (summary, suspects, unsettled) = Default::default();
        Ok(Verifier {
            nodes,
            groups,
            stop,
            dialect,
            report,
            summary,
            suspects,
            unsettled,
            may_be_following: true,
        })
    }

    pub(super) fn compare_all(&mut self) -> Result<Summary, Error> {
        let (groups, nodes) = (self.groups, self.nodes.connections.iter_mut());
        let offsets = nodes.map(Connection::replication_offset).collect::<Result<Vec<_>, _>>()?;
        let reserved = Capacity::of(groups)?.reserved.number();
        for database in 0..DATABASES {
            self.compare_source_keys(database)?;
            for client in groups.clients().iter().filter(|_| Some(database) != reserved) {
                self.find_extra_keys(client, database)?;
            }
            self.recheck(database)?;
        }
        self.find_extra_databases()?;
        self.compare_functions()?;
        self.compare_indexes()?;
        if groups.have_slots_moved()? {
            return Err(Error::fatal(
                "slots moved between kvorum's groups meanwhile; verify again",
            ));
        }
        self.nodes
            .connections
            .iter_mut()
            .zip(offsets)
            .try_for_each(|(node, offset)| check_link(node, offset, self.stop))?;
        Ok(self.summary)
    }

    /// Compares the keys that changed too often, as far as the time allows. The source must be
    /// paused, and kvorum must have all its writes.
    pub(super) fn compare_unsettled(&mut self, deadline: Instant) -> Result<Summary, Error> {
        self.dialect.is_paused = true;
        for (database, keys) in std::mem::take(&mut self.unsettled) {
            let count = keys.len();
            let (found, unfinished) = self.compare_until(database, keys, Some(deadline))?;
            // A key can expire between the reads of the two sides.
            let (found, unconfirmed) =
                self.compare_until(database, found.into_keys().collect(), Some(deadline))?;
            self.summary.unsettled -= (count - unfinished - unconfirmed) as u64;
            for (key, difference) in found {
                self.key_differs(database, &key, &difference);
            }
        }
        Ok(self.summary)
    }

    fn key_differs(&mut self, database: u8, key: &[u8], difference: &Difference) {
        self.differs(&format!("db{database} {}: {}", quoted(key), difference.text));
    }

    fn differs(&mut self, line: &str) {
        self.summary.differences += 1;
        (self.report)(&self.summary, Some(line));
    }

    fn compare_source_keys(&mut self, database: u8) -> Result<(), Error> {
        for shard in 0..self.nodes.connections.len() {
            let mut cursor =
                self.nodes.connections[shard].select(database.into())?.then(|| "0".into());
            while cursor.is_some() {
                let keys = self.nodes.connections[shard].scan(&mut cursor)?;
                self.summary.keys += keys.len() as u64;
                self.check(database, keys)?;
            }
        }
        Ok(())
    }

    /// Checks the keys that only one group of the target has.
    fn find_extra_keys(&mut self, client: &Client, database: u8) -> Result<(), Error> {
        let mut cursor = Some("0".to_owned());
        while let Some(at) = cursor {
            let keys;
            (cursor, keys) = scan_target(client, database, &at)?;
            let types: Vec<_> = keys.iter().map(|key| (&**key, words(&[b"TYPE", key]))).collect();
            let mut types = self.ask_source(database, &types)?.into_iter();
            let mut is_absent =
                || types.next().is_none_or(|it| it.as_bytes().is_none_or(|it| it == b"none"));
            self.check(database, keys.into_iter().filter(|_| is_absent()).collect())?;
        }
        Ok(())
    }

    /// Reports the databases of the source that kvorum does not have.
    fn find_extra_databases(&mut self) -> Result<(), Error> {
        let mut extra = BTreeSet::new();
        for connection in &mut self.nodes.connections {
            extra.extend(connection.databases()?.into_iter().filter(|it| *it >= DATABASES.into()));
        }
        extra.iter().for_each(|number| self.differs(&format!("db{number}: missing in kvorum")));
        Ok(())
    }

    fn compare_functions(&mut self) -> Result<(), Error> {
        self.catch_up()?;
        let Some(theirs) = self.nodes.connections[0].libraries()? else {
            self.summary.lacks_functions = true;
            return Ok(());
        };
        let (theirs, groups) = (BTreeMap::from_iter(theirs), self.groups);
        // Each group has its own functions. A difference that several have is reported once.
        let mut differences = BTreeSet::new();
        for (_, client) in groups.clients().iter().enumerate().filter(|it| groups.has_slots(it.0)) {
            let list = ask_group(client, 0, &[words(&[b"FUNCTION", b"LIST", b"WITHCODE"])])?;
            let ours = BTreeMap::from_iter(list.first().and_then(libraries).unwrap_or_default());
            for name in theirs.keys().chain(ours.keys()) {
                let text = match (theirs.get(name), ours.get(name)) {
                    (theirs, ours) if theirs == ours => continue,
                    (_, None) => "missing in kvorum",
                    (None, _) => "missing in Redis",
                    _ => "the code differs",
                };
                differences.insert((name.clone(), text));
            }
        }
        for (name, text) in differences {
            self.differs(&format!("library {}: {text}", quoted(&name)));
        }
        Ok(())
    }

    fn compare_indexes(&mut self) -> Result<(), Error> {
        let ours = Indexes::of_kvorum_if_permitted(&self.groups.clients()[0])?;
        let aliases = ours.as_ref().map(Indexes::aliases).unwrap_or_default();
        let theirs = Indexes::of_redis(&mut self.nodes.connections[0], &aliases)?;
        let (Some(ours), Some(theirs)) = (&ours, &theirs) else {
            let refusal = if ours.is_none() { DENIED } else { UNREADABLE };
            self.summary.index_refusal = Some(refusal);
            // An application without search needs no permissions for it.
            let has_indexes = ours.or(theirs).is_some_and(|it| !it.is_empty());
            return if has_indexes { Err(Error::fatal(refusal)) } else { Ok(()) };
        };
        for (what, exists) in theirs.unmatched_in(ours) {
            let text = if exists { "the definition differs" } else { "missing in kvorum" };
            self.differs(&format!("{what}: {text}"));
        }
        for (what, _) in ours.unmatched_in(theirs).filter(|(_, exists)| !exists) {
            self.differs(&format!("{what}: missing in Redis"));
        }
        Ok(())
    }

    /// Compares keys for the first time.
    fn check(&mut self, database: u8, keys: Words) -> Result<(), Error> {
        let found = self.compare(database, keys)?;
        self.suspects.extend(found);
        (self.report)(&self.summary, None);
        if self.suspects.len() >= SUSPECTS_MAX { self.recheck(database) } else { Ok(()) }
    }

    /// Compares the suspects again, and reports those that still differ.
    fn recheck(&mut self, database: u8) -> Result<(), Error> {
        let (mut suspects, mut changing) = (std::mem::take(&mut self.suspects), BTreeSet::new());
        for _ in 0..ATTEMPTS_WHILE_FOLLOWING {
            if suspects.is_empty() {
                break;
            }
            Stop::default().wait(RETRY_PAUSE);
            self.catch_up()?;
            let found = self.compare(database, suspects.keys().cloned().collect())?;
            let has_changed =
                |key: &&Vec<u8>| suspects[*key].fingerprint != found[*key].fingerprint;
            changing.extend(found.keys().filter(has_changed).cloned());
            suspects = found;
            if !self.may_be_following {
                changing.clear();
                break;
            }
        }
        for (key, difference) in suspects {
            if changing.contains(&key) {
                self.summary.unsettled += 1;
                let kept = self.unsettled.entry(database).or_default();
                kept.extend((kept.len() < SUSPECTS_MAX).then_some(key));
            } else {
                self.key_differs(database, &key, &difference);
            }
        }
        Ok(())
    }

    /// Waits until a running import has committed everything that the source has now.
    fn catch_up(&mut self) -> Result<(), Error> {
        let start = Instant::now();
        for (shard, node) in self.nodes.topology.shards.iter().zip(&mut self.nodes.connections) {
            let offset = node.replication_offset()?.unwrap_or(u64::MAX);
            while self.may_be_following {
                // A user who may not read the positions can still compare.
                let recorded =
                    self.groups.clients().iter().filter_map(|it| ledger::recorded(it).ok());
                let recorded: BTreeMap<_, _> = recorded.flatten().collect();
                match ledger::offset_of(&recorded, shard) {
                    Some(committed) if committed.bytes >= offset => break,
                    Some(_) if start.elapsed() < CATCH_UP_TIMEOUT => {
                        Stop::default().wait(POLL_INTERVAL);
                    }
                    _ => self.may_be_following = false,
                }
            }
        }
        Ok(())
    }

    /// Compares keys, and returns those that differ.
    fn compare(&mut self, database: u8, keys: Words) -> Result<Differences, Error> {
        Ok(self.compare_until(database, keys, None)?.0)
    }

    /// Also returns the number of keys that are left at the deadline.
    fn compare_until(
        &mut self,
        database: u8,
        keys: Words,
        deadline: Option<Instant>,
    ) -> Result<(Differences, usize), Error> {
        let mut open: VecDeque<_> =
            keys.into_iter().map(|it| Comparison::new(it, self.dialect)).collect();
        let mut differences = BTreeMap::new();
        while !open.is_empty() && deadline.is_none_or(|deadline| Instant::now() < deadline) {
            if self.stop.is_set() {
                return Err(Error::fatal("stopped"));
            }
            let mut bytes = 0;
            let fits = |it: &&Comparison| {
                let has_capacity = bytes < ROUND_BYTES;
                bytes += it.step_bytes();
                has_capacity
            };
            let round: Vec<_> = open.drain(..open.iter().take_while(fits).count()).collect();
            let commands: Vec<_> = round.iter().map(Comparison::source_commands).collect();
            let counts: Vec<_> = commands.iter().map(Vec::len).collect();
            let keyed = round.iter().zip(commands);
            let keyed = keyed.flat_map(|(it, all)| all.into_iter().map(|words| (&*it.key, words)));
            let source = regroup(self.ask_source(database, &keyed.collect::<Vec<_>>())?, &counts);

            let commands = round.iter().zip(&source);
            let commands = commands.map(|(it, replies)| (&*it.key, it.target_commands(replies)));
            let target = self.ask_target(database, commands)?;

            for (mut comparison, (source, target)) in
                round.into_iter().zip(source.iter().zip(&target))
            {
                match comparison.advance(source, target) {
                    Ok(true) => open.push_back(comparison),
                    Ok(false) => {}
                    Err(difference) => _ = differences.insert(comparison.key, difference),
                }
            }
        }
        Ok((differences, open.len()))
    }

    /// Returns the source's replies. They are null for a database or a slot that it does not have.
    fn ask_source(
        &mut self,
        database: u8,
        commands: &[(&[u8], Words)],
    ) -> Result<Vec<Value>, Error> {
        let replies = self.nodes.call_each(database, commands)?;
        let replies: Vec<_> = replies.into_iter().map(|it| it.unwrap_or(Value::Null)).collect();
        check_replies("Redis", replies)
    }

    /// Returns the replies to the commands of each key, with one request to each group concerned.
    fn ask_target<'k>(
        &self,
        database: u8,
        commands: impl Iterator<Item = (&'k [u8], Vec<Words>)>,
    ) -> Result<Vec<Vec<Value>>, Error> {
        let (mut requests, mut places) = (BTreeMap::<usize, Vec<Words>>::new(), Vec::new());
        for (key, commands) in commands {
            let group = self.groups.position(key);
            places.push((group, commands.len()));
            requests.entry(group).or_default().extend(commands);
        }
        let mut replies = BTreeMap::new();
        for (group, commands) in requests {
            let client = &self.groups.clients()[group];
            replies.insert(group, ask_group(client, database, &commands)?.into_iter());
        }
        let take = |(group, count)| {
            replies.get_mut(&group).expect("the group was asked").take(count).collect()
        };
        Ok(places.into_iter().map(take).collect())
    }
}

/// Returns the next cursor, unless the scan is complete, and a page of kvorum's keys.
pub(super) fn scan_target(
    client: &Client,
    database: u8,
    cursor: &str,
) -> Result<(Option<String>, Words), Error> {
    let scan = words(&[b"SCAN", cursor.as_bytes(), b"COUNT", SCAN_COUNT.as_bytes()]);
    let reply = ask_group(client, database, &[scan])?.pop();
    reply.and_then(page).ok_or(Error::fatal("kvorum cannot scan"))
}

fn ask_group(client: &Client, database: u8, commands: &[Words]) -> Result<Vec<Value>, Error> {
    let mut reads = TransactionBuilder::default();
    commands.iter().for_each(|it| reads.call(database, it.iter().map(Vec::as_slice)));
    check_replies("kvorum", client.with(CallOptions::default()).read_each(&reads)?)
}

/// Fails on an error reply that a concurrent write does not explain.
fn check_replies(side: &str, replies: Vec<Value>) -> Result<Vec<Value>, Error> {
    for reply in &replies {
        if let Value::Error(text) = reply
            && !states_changed_key(text)
        {
            return Err(Error::fatal(format!("{side} refused a read: {text}")));
        }
    }
    Ok(replies)
}

fn regroup(replies: Vec<Value>, counts: &[usize]) -> Vec<Vec<Value>> {
    let mut replies = replies.into_iter();
    counts.iter().map(|count| replies.by_ref().take(*count).collect()).collect()
}
