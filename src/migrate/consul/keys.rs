//! Reads Consul's keys, and stores them as they would be after the end of all sessions.

use std::collections::HashSet;
use std::fmt::Display;

use kvorum_client::{CallOptions, Client};
use kvorum_commands::consul::{Operation, Verb};
use kvorum_core::state::consul::{Failure, TxnResult};
use kvorum_formats::utf8;
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::Limits;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use super::source::{Source, escaped};
use super::stream::{self, Spool};
use super::{Summary, decode};
use crate::Notify;
use crate::ports::{FLAGS_BYTES, Options};
use crate::redis::Error;
use crate::target::key_memory;
use kvorum_formats::json::consul_value;
use kvorum_formats::{Input, Name};

/// The most operations in a transaction of Consul.
const PAGE_KEYS: usize = 64;

/// The size of a write to the target, unless a single key needs more.
const BATCH_BYTES: u64 = 128 << 10;

/// A key in a response or, with names in lower case, in an export.
#[derive(Deserialize, prost::Message)]
struct Pair {
    #[prost(string)]
    #[serde(alias = "Key")]
    key: String,
    #[prost(uint64)]
    #[serde(alias = "Flags", default)]
    flags: u64,
    #[prost(bytes)]
    #[serde(alias = "Value", deserialize_with = "from_base64")]
    value: Vec<u8>,
    #[prost(string)]
    #[serde(rename = "Session", default)]
    session: String,
}

impl Pair {
    fn memory(&self) -> u64 {
        key_memory(self.key.as_bytes(), false, self.value.len() as u64) + FLAGS_BYTES
    }
}

fn from_base64<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
    let text = Option::<String>::deserialize(from)?.unwrap_or_default();
    consul_value(&text).ok_or_else(|| serde::de::Error::custom("the value is not base64"))
}

/// The keys that are read, and not stored yet.
pub(super) struct Keys<'a> {
    pairs: Spool<Pair>,
    /// The memory that they need in the target.
    pub(super) memory: u64,
    limits: Limits,
    notify: Notify<'a>,
}

impl<'a> Keys<'a> {
    pub(super) fn new(limits: Limits, notify: Notify<'a>) -> Result<Keys<'a>, Error> {
        Ok(Keys { pairs: Spool::new()?, memory: 0, limits, notify })
    }

    pub(super) fn read_export(
        &mut self,
        input: Input<'_>,
        summary: &mut Summary,
    ) -> Result<(), Error> {
        let invalid = |number: u64, error: &dyn Display| {
            Error::fatal(format!(
                "cannot read element {number} of the output of `consul kv export`: {error}; \
                 nothing was imported, export the keys again, or use --format json for plain values"
            ))
        };
        let mut number = 1;
        let mut input = utf8(input);
        // The exports of several prefixes may follow each other, and jq prints single objects.
        while let Some(first) = stream::peek(&mut input).map_err(|error| invalid(number, &error))? {
            let pairs: &mut dyn Iterator<Item = std::io::Result<Pair>> = match first {
                b'{' => &mut std::iter::once(stream::value(&mut input)),
                _ => &mut stream::elements(&mut input),
            };
            for pair in pairs {
                self.add(&pair.map_err(|error| invalid(number, &error))?, summary)?;
                number += 1;
            }
        }
        Ok(())
    }

    /// Reads the values in pages, because Consul builds each response in memory.
    pub(super) fn read(
        &mut self,
        source: &Source<'_>,
        prefix: &str,
        summary: &mut Summary,
        progress: &mut dyn FnMut(u64, Option<u64>),
    ) -> Result<(), Error> {
        let path = format!("kv/{}?keys&", escaped(prefix));
        let (list, mut names) = (source.send("GET", &path, "")?, Spool::<String>::new()?);
        let index = list.index.clone();
        // Only the index distinguishes an unused prefix from the 404 of a proxy.
        if list.status != 404 || index.is_none() {
            source.elements(source.accept(list)?).try_for_each(|name| names.push(&name?))?;
        }
        if names.count == 0 && !prefix.is_empty() {
            (self.notify)(&format!(
                "no key has the prefix {}; check --from",
                Name(prefix.as_bytes())
            ));
        }
        let mut deleting = HashSet::new();
        for session in source.elements(source.get("session/list")?) {
            let session: Value = session?;
            summary.sessions += 1;
            if session["Behavior"] == "delete" {
                deleting.extend(session["ID"].as_str().map(str::to_owned));
            }
        }
        let mut names = names.read()?.peekable();
        while names.peek().is_some() {
            let page = names.by_ref().take(PAGE_KEYS).collect::<Result<_, _>>()?;
            for pair in self.fetch(source, page, summary)? {
                match deleting.contains(&pair.session) {
                    true => summary.ephemeral += 1,
                    false => self.add(&pair, summary)?,
                }
            }
            progress(self.pairs.count, None);
        }
        summary.has_changed = source.send("GET", &path, "")?.index != index;
        Ok(())
    }

    /// Reads the keys that still exist, with a transaction that only reads.
    fn fetch(
        &self,
        source: &Source<'_>,
        mut names: Vec<String>,
        summary: &mut Summary,
    ) -> Result<Vec<Pair>, Error> {
        while !names.is_empty() {
            let gets = names.iter().map(|key| json!({ "KV": { "Verb": "get", "Key": key } }));
            let response = source.send("PUT", "txn?", &gets.collect::<Value>().to_string())?;
            if response.status != 409 {
                let reply: Value = source.value(source.accept(response)?)?;
                let pair = |at: usize| Pair::deserialize(&reply["Results"][at]["KV"]);
                return (0..names.len())
                    .map(|at| pair(at).map_err(|it| source.invalid(it)))
                    .collect();
            }
            let error = &source.value::<Value>(response)?["Errors"][0];
            let is_missing = error["What"].as_str().is_some_and(|it| it.ends_with("doesn't exist"));
            let at = (0..names.len()).find(|at| is_missing && error["OpIndex"] == *at);
            let name = names.remove(at.ok_or_else(|| source.invalid(&error["What"]))?);
            if name.contains(char::REPLACEMENT_CHARACTER) {
                self.skip(&name, "its name is not UTF-8", summary);
            }
        }
        Ok(Vec::new())
    }

    fn add(&mut self, pair: &Pair, summary: &mut Summary) -> Result<(), Error> {
        if pair.key.len() > self.limits.key_bytes_max {
            self.skip(&pair.key, "it exceeds the target's --key-bytes-max", summary);
        } else if pair.value.len() > self.limits.value_bytes_max {
            self.skip(&pair.key, "its value exceeds the target's --value-bytes-max", summary);
        } else {
            summary.held += u64::from(!pair.session.is_empty());
            self.memory += pair.memory();
            self.pairs.push(pair)?;
        }
        Ok(())
    }

    fn skip(&self, key: &str, cause: &str, summary: &mut Summary) {
        summary.unsupported += 1;
        (self.notify)(&format!("skipped: key {}: {cause}", Name(key.as_bytes())));
    }

    pub(super) fn store(
        self,
        client: &Client,
        database: u8,
        options: Options,
        summary: &mut Summary,
        progress: &mut dyn FnMut(u64, Option<u64>),
    ) -> Result<(), Error> {
        let (total, mut pairs) = (self.pairs.count, self.pairs.read()?.peekable());
        while let Some(first) = pairs.next().transpose()? {
            let (mut bytes, mut batch) = (first.memory(), vec![first]);
            while let Some(Ok(pair)) =
                pairs.next_if(|it| it.as_ref().is_ok_and(|it| bytes + it.memory() <= BATCH_BYTES))
            {
                bytes += pair.memory();
                batch.push(pair);
            }
            summary.counts.keys += batch.len() as u64;
            for failure in write(client, database, batch, options)? {
                if failure.is_conflict {
                    summary.counts.kept_keys += 1;
                } else {
                    summary.counts.keys -= 1;
                    summary.unsupported += 1;
                    (self.notify)(&format!(
                        "skipped: {}",
                        failure.cause.replace(char::is_control, " ")
                    ));
                }
            }
            progress(summary.counts.keys, Some(total));
        }
        Ok(())
    }
}

/// Stores keys, and returns the failures of those that exist or have another type.
fn write(
    client: &Client,
    database: u8,
    pairs: Vec<Pair>,
    options: Options,
) -> Result<Vec<Failure>, Error> {
    let operation = |Pair { key, flags, value, .. }| {
        let create = Operation { verb: Verb::Cas, key: key.into(), flags, ..Operation::default() };
        match options {
            // No key has this version, so the operation only checks the permissions.
            Options { is_dry_run: true, .. } => Operation { index: u64::MAX, ..create },
            Options { replaces: true, .. } => {
                Operation { verb: Verb::Set, value: value.into(), ..create }
            }
            _ => Operation { value: value.into(), ..create },
        }
    };
    let (mut operations, mut failed) =
        (Vec::from_iter(pairs.into_iter().map(operation)), Vec::new());
    // One failure rolls the transaction back, so the other operations are sent again.
    while !operations.is_empty() {
        let call = Operation::encode_all(database, &operations);
        let (_, reply) = client.with(CallOptions::default()).run_call(Call::written(&call))?;
        let TxnResult { failures, .. } = decode(&reply)?;
        if failures.is_empty() || options.is_dry_run {
            break;
        }
        let has_failed = |at| failures.binary_search_by_key(&at, |it| it.position).is_ok();
        operations = (0..).zip(operations).filter(|it| !has_failed(it.0)).map(|it| it.1).collect();
        failed.extend(failures);
    }
    Ok(failed)
}
