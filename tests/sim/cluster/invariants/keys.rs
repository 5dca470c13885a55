//! An independent model of the clients' commands, which keeps every past state.
//!
//! A write's reply must match the effect of its entry. A read's reply must match the state at an
//! index that was the latest committed one between its call and its return. Together these give
//! linearizability, with the log as the order.

use std::collections::{BTreeMap, VecDeque};

use kvorum_core::state::store::{Item as Stored, Store};
use kvorum_protocol::{LogIndex, LogTimeMs};
use kvorum_replica::watch::Target;

use crate::cluster::commands::{BLOCKS, Check, Commands, QUEUE, StreamModel};
use crate::cluster::frontend::Outcome;

/// A key that exists until its deadline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    value: String,
    version: LogIndex,
    created: LogIndex,
    deadline: Option<LogTimeMs>,
}

impl Item {
    fn is(&self, stored: &Stored) -> bool {
        self.value.as_bytes() == stored.value()
            && (self.version, self.created) == (stored.version(), stored.created())
            && self.deadline == stored.deadline()
    }
}

/// An entry that has changed a key.
#[derive(Clone, Copy, Debug)]
pub struct Written<'a> {
    pub version: LogIndex,
    pub key: &'a str,
    /// `None` for a deletion.
    pub value: Option<&'a str>,
    /// Whether a watch may omit it: only the TTL has changed, and the key has since changed again
    /// or expired.
    pub may_be_skipped: bool,
}

/// The effect of a command on a key.
enum Change {
    Nothing,
    Stored(Item),
    Removed,
}

/// The commit index and the leader's log time at the start of a read.
pub type From = (LogIndex, LogTimeMs);

/// The state at every index.
#[derive(Default)]
pub struct Keys {
    /// The history of each key.
    changes: BTreeMap<String, Vec<(LogIndex, Option<Item>)>>,
    /// The list at [`QUEUE`] after the last entry. No read or watch reports it.
    queue: VecDeque<String>,
    stream: StreamModel,
    /// Whether the queue is empty, and the outline of the stream, after each of their commands.
    outlines: Vec<(LogIndex, bool, StreamModel)>,
    /// The last index and the log time of each batch.
    times: Vec<(LogIndex, LogTimeMs)>,
    /// The entries that have set the time back, and the time before each.
    rewinds: Vec<(LogIndex, LogTimeMs)>,
}

impl Keys {
    /// The entries up to `last` have this log time.
    pub fn advance(&mut self, last: LogIndex, time: LogTimeMs) {
        let before = self.times.last().map(|(_, before)| *before).filter(|before| *before > time);
        self.rewinds.extend(before.map(|before| (last, before)));
        self.times.push((last, time));
    }

    fn time_at(&self, index: LogIndex) -> LogTimeMs {
        let at = self.times.partition_point(|(last, _)| *last < index);
        self.times.get(at).or(self.times.last()).map_or(LogTimeMs(0), |(_, time)| *time)
    }

    /// A key as the entry at `index` has left it, if it exists at `time`.
    fn find(&self, key: &str, index: LogIndex, time: LogTimeMs) -> Option<&Item> {
        let changes = self.changes.get(key)?;
        let next = changes.partition_point(|(at, _)| *at <= index);
        let item = changes[..next].last()?.1.as_ref()?;
        (!self.has_expired(item, index, time)).then_some(item)
    }

    /// Whether an item has expired at `index` and `time`, or before the time was set back.
    fn has_expired(&self, item: &Item, index: LogIndex, time: LogTimeMs) -> bool {
        let rewinds = self.rewinds.iter().filter(|(at, _)| item.version < *at && *at <= index);
        let latest = rewinds.map(|(_, before)| *before).fold(time, Ord::max);
        item.deadline.is_some_and(|deadline| deadline <= latest)
    }

    /// `SET` of all protocols.
    pub fn set(&mut self, index: LogIndex, key: &str, value: &str) {
        self.run(index, &["SET", key, value]);
    }

    /// `DELETE` of all protocols. Returns whether the key existed.
    pub fn delete(&mut self, index: LogIndex, key: &str) -> bool {
        self.run(index, &["DEL", key]) == ":1\r\n"
    }

    /// Runs a command of the entry at `index`, and returns its reply.
    pub fn run(&mut self, index: LogIndex, words: &[&str]) -> String {
        let reply = self.run_on_keys(index, words);
        if words[1] == QUEUE || words[0].starts_with('X') {
            self.outlines.push((index, self.queue.is_empty(), self.stream.outline()));
        }
        reply
    }

    /// Returns the reply of a command after the entry at `index`, if it changes nothing there.
    pub fn dry_run(&self, words: &[&str], index: LogIndex, from: From) -> Option<String> {
        let find = |key| self.find_for_read(key, index, from);
        let next = self.outlines.partition_point(|(at, ..)| *at <= index);
        let first = (index, true, StreamModel::default());
        let (_, is_queue_empty, stream) = self.outlines[..next].last().unwrap_or(&first);
        let (is_unchanged, reply) = match *words {
            ["MSETNX", key, _, other, _] => (find(key).or(find(other)).is_some(), ":0\r\n".into()),
            ["DEL", key, other] => (find(key).or(find(other)).is_none(), ":0\r\n".into()),
            ["MSET" | "RPUSH", ..] => return None,
            ["LPOP", QUEUE] => (*is_queue_empty, "_\r\n".into()),
            ["BLPOP", QUEUE, _] => (*is_queue_empty, BLOCKS.into()),
            [name, ..] if name.starts_with('X') => {
                let mut after = stream.clone();
                let reply = after.run(words, from.1);
                (after == *stream, reply)
            }
            _ => {
                let (reply, change) = run(words, find(words[1]), index, from.1);
                (matches!(change, Change::Nothing), reply)
            }
        };
        is_unchanged.then_some(reply)
    }

    fn run_on_keys(&mut self, index: LogIndex, words: &[&str]) -> String {
        let exists = |key| self.find(key, index, self.time_at(index)).is_some();
        match *words {
            ["MSETNX", key, _, other, _] if exists(key) || exists(other) => ":0\r\n".to_owned(),
            [name @ ("MSET" | "MSETNX"), key, value, other, other_value] => {
                self.set(index, key, value);
                self.set(index, other, other_value);
                (if name == "MSET" { "+OK\r\n" } else { ":1\r\n" }).to_owned()
            }
            ["RPUSH", QUEUE, ref jobs @ ..] => {
                self.queue.extend(jobs.iter().map(|job| (*job).to_owned()));
                format!(":{}\r\n", self.queue.len())
            }
            ["LPOP", QUEUE] => self.queue.pop_front().map_or("_\r\n".to_owned(), |job| bulk(&job)),
            ["BLPOP", QUEUE, _] => {
                let reply = |job: String| format!("*2\r\n{}{}", bulk(QUEUE), bulk(&job));
                self.queue.pop_front().map_or(BLOCKS.to_owned(), reply)
            }
            [name, ..] if name.starts_with('X') => self.stream.run(words, self.time_at(index)),
            ["DEL", key, other] => {
                let deleted = [key, other].into_iter().filter(|key| self.delete(index, key));
                format!(":{}\r\n", deleted.count())
            }
            _ => self.run_on_one_key(index, words),
        }
    }

    fn run_on_one_key(&mut self, index: LogIndex, words: &[&str]) -> String {
        let (key, time) = (words[1], self.time_at(index));
        let (reply, change) = run(words, self.find(key, index, time), index, time);
        let item = match change {
            Change::Nothing => return reply,
            Change::Stored(item) => Some(item),
            Change::Removed => None,
        };
        self.changes.entry(key.to_owned()).or_default().push((index, item));
        reply
    }

    /// Whether this holds where the entry at `index` is executed.
    pub fn holds(&self, index: LogIndex, check: &Check) -> bool {
        let found = self.find(&check.key, index, self.time_at(index));
        found.map_or(0, |item| item.version.0) == check.version
    }

    /// Finds a key for a read, which sees no key that has expired by `from.1`. Log time alone
    /// decides for a change after the index `from.0`, which was concurrent with the read.
    fn find_for_read(&self, key: &str, index: LogIndex, from: From) -> Option<&Item> {
        let item = self.find(key, index, self.time_at(index))?;
        let is_over = item.deadline.is_some_and(|deadline| deadline <= from.1);
        (item.version > from.0 || !is_over).then_some(item)
    }

    /// Whether the state at one of these indexes gives this reply, without the keys that have
    /// expired by `time`.
    pub fn explain(
        &self,
        read: &Commands,
        outcome: &Outcome,
        (first, last): (LogIndex, LogIndex),
        time: LogTimeMs,
    ) -> bool {
        let from = (first, time);
        (first.0..=last.0).rev().map(LogIndex).any(|index| match outcome {
            Outcome::Value(version, value) => {
                let item = self.find_for_read(read.key(), index, from);
                item.is_some_and(|item| (item.version, &item.value) == (*version, value))
            }
            Outcome::NotFound => self.find_for_read(read.key(), index, from).is_none(),
            Outcome::Reply(_, reply) => *reply == self.look(read, index, from).unwrap(),
            _ => false,
        })
    }

    /// Returns the reply of commands, if they change nothing.
    pub fn look(&self, commands: &Commands, index: LogIndex, from: From) -> Option<String> {
        let answer = |words: &Vec<String>| {
            self.dry_run(&Vec::from_iter(words.iter().map(String::as_str)), index, from)
        };
        let holds = |check: &Check| {
            let found = self.find_for_read(&check.key, index, from);
            found.map_or(0, |item| item.version.0) == check.version
        };
        let Commands { calls, checks, .. } = commands;
        match commands.is_transaction {
            false => answer(&calls[0]),
            true if checks.iter().all(holds) => {
                let replies = calls.iter().map(answer).collect::<Option<String>>()?;
                Some(format!("*{}\r\n{replies}", calls.len()))
            }
            true => Some("*-1\r\n".to_owned()),
        }
    }

    /// The keys of a target as the entry at `index` has left them, and their values.
    pub fn at(&self, target: &Target, index: LogIndex) -> BTreeMap<String, String> {
        let time = self.time_at(index);
        let keys = self.changes.keys().filter(|key| target.contains(0, key.as_bytes()));
        let found = keys.filter_map(|key| Some((key, self.find(key, index, time)?)));
        found.map(|(key, item)| (key.clone(), item.value.clone())).collect()
    }

    /// Returns the changes of a target's keys after `position`, up to `last`, by key and then in
    /// order.
    pub fn written(&self, target: &Target, position: LogIndex, last: LogIndex) -> Vec<Written<'_>> {
        let (end, now) = self.times.last().copied().unwrap_or_default();
        let mut written = Vec::new();
        for (key, changes) in &self.changes {
            if !target.contains(0, key.as_bytes()) {
                continue;
            }
            let place = |index| changes.partition_point(|(at, _)| *at <= index);
            for at in place(position)..place(last) {
                let value = |at: usize| changes[at].1.as_ref().map(|item| item.value.as_str());
                let has_same_value = at > 0 && value(at) == value(at - 1);
                let (version, item) = &changes[at];
                let is_over = at + 1 < changes.len()
                    || item.as_ref().is_some_and(|it| self.has_expired(it, end, now));
                let (version, may_be_skipped) = (*version, has_same_value && is_over);
                written.push(Written { version, key, value: value(at), may_be_skipped });
            }
        }
        written
    }

    /// Whether a key had expired before the entry at `index`.
    pub fn has_lapsed(&self, key: &str, index: LogIndex) -> bool {
        let Some(changes) = self.changes.get(key) else { return false };
        let next = changes.partition_point(|(at, _)| *at < index);
        let item = changes[..next].last().and_then(|(_, item)| item.as_ref());
        item.is_some_and(|item| self.has_expired(item, index, self.time_at(index)))
    }

    /// Returns the first difference between the last state and a node's store.
    pub fn differ_from(&self, store: &Store) -> Option<String> {
        let (index, time) = self.times.last().copied().unwrap_or_default();
        let queue = store.item(0, QUEUE.as_bytes()).and_then(|item| item.collection()?.list());
        let queue = queue.unwrap_or_default();
        if !queue.range(0..queue.len()).eq(self.queue.iter().map(String::as_bytes)) {
            return Some(format!("the queue of {} jobs is not {:?}", queue.len(), self.queue));
        }
        if !self.stream.is_in(store) {
            return Some(format!("the stream is not {:?}", self.stream));
        }
        let mut keys = usize::from(!queue.is_empty()) + usize::from(self.stream.exists());
        for key in self.changes.keys() {
            let known = self.find(key, index, time);
            let stored = store.item(0, key.as_bytes());
            keys += usize::from(known.is_some());
            let is_same = match (known, stored) {
                (Some(known), Some(stored)) => known.is(stored),
                (known, stored) => known.is_none() && stored.is_none(),
            };
            if !is_same {
                let fields = stored.map(|stored| (stored.version(), stored.fields()));
                return Some(format!("{key} is {fields:?} and not {known:?} at {time:?}"));
            }
        }
        let (stored, _) = store.database(0).count();
        (stored != keys).then(|| format!("{stored} keys instead of {keys}"))
    }
}

/// Returns the reply of a command, and its effect on its key.
fn run(words: &[&str], found: Option<&Item>, index: LogIndex, time: LogTimeMs) -> (String, Change) {
    let value = || found.map_or("_\r\n".to_owned(), |item| bulk(&item.value));
    let number = |number: u64| format!(":{number}\r\n");
    let before = found.and_then(|item| item.deadline);
    let created = found.map_or(index, |item| item.created);
    let store = |value: &str, deadline| {
        Change::Stored(Item { value: value.to_owned(), version: index, created, deadline })
    };
    let later = |ms: &str| Some(LogTimeMs(time.0 + ms.parse::<u64>().expect("a lifetime")));
    match (words[0], &words[2..]) {
        ("GET", []) => (value(), Change::Nothing),
        ("VERSION", []) => (number(found.map_or(0, |item| item.version.0)), Change::Nothing),
        ("PEXPIRETIME", []) => {
            let reply = match found {
                None => ":-2\r\n".to_owned(),
                Some(_) => before.map_or(":-1\r\n".to_owned(), |deadline| number(deadline.0)),
            };
            (reply, Change::Nothing)
        }
        ("SET", [new, options @ ..]) => {
            let (mut deadline, mut holds, mut gets) = (None, true, false);
            let mut options = options.iter();
            while let Some(option) = options.next() {
                match *option {
                    "PX" => deadline = later(options.next().expect("its number")),
                    "KEEPTTL" => deadline = before,
                    "NX" => holds = found.is_none(),
                    "XX" => holds = found.is_some(),
                    "GET" => gets = true,
                    other => panic!("SET with {other}"),
                }
            }
            let reply = match (gets, holds) {
                (true, _) => value(),
                (false, true) => "+OK\r\n".to_owned(),
                (false, false) => "_\r\n".to_owned(),
            };
            (reply, if holds { store(new, deadline) } else { Change::Nothing })
        }
        ("INCR", []) => {
            let sum = found.map_or(0, |item| item.value.parse().expect("all are numbers")) + 1_u64;
            (number(sum), store(&sum.to_string(), before))
        }
        ("PERSIST", []) => match found.filter(|_| before.is_some()) {
            Some(item) => (number(1), store(&item.value, None)),
            None => (number(0), Change::Nothing),
        },
        ("PEXPIRE", [ms]) => match found {
            Some(item) => (number(1), store(&item.value, later(ms))),
            None => (number(0), Change::Nothing),
        },
        ("CAS", [version, new]) => {
            let found = found.map_or(0, |item| item.version.0);
            match found.to_string() == *version {
                true => ("+OK\r\n".to_owned(), store(new, None)),
                false => (number(found), Change::Nothing),
            }
        }
        ("GETDEL", []) => (value(), found.map_or(Change::Nothing, |_| Change::Removed)),
        ("DEL", []) => match found {
            Some(_) => (number(1), Change::Removed),
            None => (number(0), Change::Nothing),
        },
        _ => panic!("no client sends {words:?}"),
    }
}

fn bulk(value: &str) -> String {
    format!("${}\r\n{value}\r\n", value.len())
}
