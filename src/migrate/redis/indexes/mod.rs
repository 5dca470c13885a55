//! Reads, compares and recreates the definitions of search indexes.
//!
//! Redis before 8.10 cannot list aliases, but `FT.INFO` resolves one. Callers therefore pass
//! *candidates*: names that may be aliases, such as the strings of the search module's record in a
//! snapshot. Valkey has no aliases, but has indexes in every database.

mod info;
mod valkey;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use kvorum_client::{CallOptions, Client, Quorum, Value};
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::command::TransactionBuilder;
use kvorum_protocol::detail::Detail;
use kvorum_search::{Catalog, Schema};

use super::connection::{Connection, elements, field, is_transient};
use super::replay::is;
use super::{Error, Words, default_if_refused, quoted, words};
use crate::Notify;
use crate::groups::{Groups, if_permitted};
use crate::target::{Mode, Target};
use info::{text, texts};

pub(super) const DENIED: &str =
    "the search indexes of kvorum cannot be read without +ft._definitions";
pub(super) const UNREADABLE: &str =
    "the search indexes of Redis cannot be read without +ft._list +ft.info and ~*";
const HIDDEN_ALIASES: &str = "Redis cannot list the aliases of its search indexes before release \
    8.10, or without +ft.aliaslist; if it has any, add them with FT.ALIASADD";
pub(super) const ONLY_DATABASE_0: &str = "kvorum has search indexes only in database 0";

/// The definitions of all search indexes of a server.
#[derive(Clone, Debug, Default)]
pub struct Indexes {
    /// The arguments of `FT.CREATE` after each name, or none if `FT.INFO` has an unknown format.
    schemas: BTreeMap<Vec<u8>, Words>,
    /// The index of each alias.
    aliases: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The descriptions of Valkey's indexes in the other databases than 0.
    elsewhere: Vec<String>,
    is_of_valkey: bool,
    /// The server has not listed the aliases of an index.
    may_lack_aliases: bool,
}

impl Indexes {
    /// Decodes the record of a snapshot of kvorum.
    #[must_use]
    pub fn decode(record: &[u8]) -> Indexes {
        Indexes::of_commands(Catalog::decode(record).commands().iter().map(|it| words(it)))
    }

    /// Collects the commands `FT.CREATE` and `FT.ALIASADD`.
    pub fn of_commands(commands: impl Iterator<Item = Words>) -> Indexes {
        let mut all = Indexes::default();
        for command in commands {
            match &command[..] {
                [_, alias, index] => _ = all.aliases.insert(alias.clone(), index.clone()),
                [_, name, schema @ ..] => _ = all.schemas.insert(name.clone(), portable(schema)),
                _ => {}
            }
        }
        all
    }

    /// Reads those of kvorum.
    pub(super) fn of_kvorum(client: &Client) -> Result<Indexes, Error> {
        Indexes::of_kvorum_if_permitted(client)?.ok_or_else(|| Error::fatal(DENIED))
    }

    /// Reads those of kvorum. Returns `None` if the user may not even list them.
    pub(crate) fn of_kvorum_if_permitted(client: &Client) -> Result<Option<Indexes>, Error> {
        let options = CallOptions { read_quorum: Some(Quorum::Majority), ..CallOptions::default() };
        let call = |command| if_permitted(client.with(options).command(&[command]));
        let definitions = match call("FT._DEFINITIONS") {
            Err(error) if error.detail() == Some(Detail::UnknownCommand) => {
                return Ok(Some(Indexes::default()));
            }
            Ok(None) => match call("FT._LIST")? {
                Some(names) if names != Value::Set(Vec::new()) => return Err(Error::fatal(DENIED)),
                empty_or_denied => empty_or_denied,
            },
            reply => reply?,
        };
        Ok(definitions.map(|all| Indexes::of_commands(elements(&all).iter().map(texts))))
    }

    /// Reads those of a Redis. Returns `None` if it denies that.
    pub(super) fn of_redis(
        node: &mut Connection,
        candidates: &[Vec<u8>],
    ) -> Result<Option<Indexes>, Error> {
        node.select(0)?;
        let mut all = Indexes::default();
        let names = match node.call(&["FT._LIST"])? {
            Value::Error(text) if is_transient(&text) => {
                return Err(node.refusal("FT._LIST", &text));
            }
            Value::Error(text) => return Ok((!text.starts_with("NOPERM")).then_some(all)),
            reply => texts(&reply),
        };
        let candidates = candidates.iter().filter(|_| !names.is_empty());
        for name in BTreeSet::from_iter(names.iter().chain(candidates)) {
            let info = match node.call(&[&b"FT.INFO"[..], name])? {
                Value::Error(text) if is_unknown_index(&text) => continue,
                Value::Error(text) if text.starts_with("NOPERM") => return Ok(None),
                Value::Error(text) => return Err(node.refusal("FT.INFO", &text)),
                info => info,
            };
            all.add(name, &info);
        }
        if names.is_empty() || all.is_of_valkey {
            all.find_elsewhere(node)?;
        } else {
            all.list_aliases(node)?;
        }
        Ok(Some(all))
    }

    /// Adds the reply to `FT.INFO` for an index or an alias.
    fn add(&mut self, name: &[u8], info: &Value) {
        self.is_of_valkey = valkey::has_sent(info);
        let schema =
            if self.is_of_valkey { valkey::schema_of(info) } else { info::schema_of(info) };
        let index = field(info, "index_name").map_or(name.into(), text);
        self.aliases.extend((index != name).then(|| (name.into(), index.clone())));
        self.schemas.insert(index, schema.unwrap_or_default());
    }

    fn list_aliases(&mut self, node: &mut Connection) -> Result<(), Error> {
        for index in self.schemas.keys() {
            let reply = node.call(&[&b"FT.ALIASLIST"[..], index])?;
            self.may_lack_aliases |= matches!(reply, Value::Error(_));
            self.aliases.extend(texts(&reply).into_iter().map(|alias| (alias, index.clone())));
        }
        Ok(())
    }

    /// Finds the indexes in the other databases that have keys.
    fn find_elsewhere(&mut self, node: &mut Connection) -> Result<(), Error> {
        for database in node.databases()?.into_iter().filter(|it| *it != 0) {
            // A user that only receives snapshots may lack the permission.
            if default_if_refused(node.select(database))? {
                let names = node.try_call(&["FT._LIST"])?.as_ref().map(texts).unwrap_or_default();
                let describe =
                    |name: &Vec<u8>| format!("{} in database {database}", describe(name));
                self.elsewhere.extend(names.iter().map(describe));
            }
        }
        node.select(0).map(drop)
    }

    /// Probes a Redis for the options that `FT.INFO` omits, and reports what no probe reveals,
    /// given whether the candidates were complete.
    pub(super) fn check_hidden(
        &self,
        node: &mut Connection,
        had_all_candidates: bool,
        notify: Notify<'_>,
        skips: &dyn Fn(&dyn Display) -> bool,
    ) -> Result<(), Error> {
        if self.is_empty() || self.is_of_valkey {
            return Ok(());
        }
        for name in self.schemas.keys() {
            let synonyms = node.call(&[&b"FT.SYNDUMP"[..], name])?;
            // The plan of a query has the phonetic code of each word, after a `<`.
            let plan = node.call(&[&b"FT.EXPLAIN"[..], name, b"john"])?;
            let is_temporary = info::is_temporary(&node.call(&[&b"FT.INFO"[..], name])?);
            let lost = [
                (is_temporary, "TEMPORARY (unless Redis runs with NOGC)"),
                (!elements(&synonyms).is_empty(), "synonyms"),
                (plan.as_bytes().is_some_and(|it| it.contains(&b'<')), "PHONETIC"),
            ];
            for (_, option) in lost.into_iter().filter(|it| it.0) {
                let what = format!("{option} of {}: kvorum lacks this option", describe(name));
                if !skips(&what) {
                    return Err(Error::unsupported(&what));
                }
            }
            if [synonyms, plan]
                .iter()
                .any(|it| matches!(it, Value::Error(text) if text.starts_with("NOPERM")))
            {
                notify(&format!(
                    "cannot check {} for synonyms and PHONETIC; grant +ft.syndump +ft.explain",
                    describe(name)
                ));
            }
        }
        if self.may_lack_aliases && !had_all_candidates {
            notify(HIDDEN_ALIASES);
        }
        Ok(())
    }

    /// Reads the indexes of a Redis that has some, without those that are unsupported and skipped.
    pub(super) fn to_import(
        node: &mut Connection,
        candidates: &[Vec<u8>],
        groups: &Groups,
        skips: &dyn Fn(&dyn Display) -> bool,
    ) -> Result<Indexes, Error> {
        match Indexes::of_redis(node, candidates)? {
            Some(all) => all.supported(groups, skips),
            None if skips(&UNREADABLE) => Ok(Indexes::default()),
            None => Err(Error::unsupported(&UNREADABLE)),
        }
    }

    /// Leaves out the indexes that a kvorum cannot have.
    ///
    /// # Errors
    /// `skips` returned false for one, or a request failed.
    pub fn supported(
        mut self,
        groups: &Groups,
        skips: &dyn Fn(&dyn Display) -> bool,
    ) -> Result<Indexes, Error> {
        let skip =
            |what: String| if skips(&what) { Ok(()) } else { Err(Error::unsupported(&what)) };
        self.elsewhere.drain(..).try_for_each(|it| skip(format!("{it}: {ONLY_DATABASE_0}")))?;
        if self.is_empty() {
            return Ok(self);
        }
        let target = Target::connect(groups.clone())?;
        for (name, schema) in self.schemas.clone() {
            let words = Vec::from_iter(schema.iter().map(Vec::as_slice));
            let rules = Rules::of(target.cluster_version());
            let cause = match Schema::parse(&words) {
                _ if schema.is_empty() => "the reply to FT.INFO has an unknown format".into(),
                Err(error) => error.0,
                _ if groups.map().is_some() => "a sharded store has no search".into(),
                _ if Schema::parse_under(rules, &words).is_err() => {
                    "FILTER and LANGUAGE need cluster version 11, so all members must run release \
                     0.1.5 or later without --hold-cluster-version"
                        .into()
                }
                _ if rules.has_modules => continue,
                _ => "search needs cluster version 10, so all members must run release 0.1.4 or \
                      later without --hold-cluster-version"
                    .into(),
            };
            skip(format!("{}: {}", describe(&name), cause.trim_start_matches("ERR ")))?;
            self.schemas.remove(&name);
            self.aliases.retain(|_, index| *index != name);
        }
        Ok(self)
    }

    /// Adds the indexes to a kvorum, and reports each name that has another definition there.
    ///
    /// # Errors
    /// A request failed.
    pub fn store(&self, client: &Client, mode: Mode, notify: Notify<'_>) -> Result<(), Error> {
        if self.is_empty() {
            return Ok(());
        }
        let own = Indexes::of_kvorum(client)?;
        let (merged, winner) = match mode {
            Mode::KeepExisting | Mode::DryRun { keeps_existing: true } => {
                (self.with(&own), "target")
            }
            _ => (own.with(self), "source"),
        };
        for (what, _) in self.unmatched_in(&own).filter(|(_, exists)| *exists) {
            notify(&format!("{what} differs in the target; using the {winner}'s definition"));
        }
        let mut writes = TransactionBuilder::default();
        own.changes_to(&merged).iter().for_each(|it| writes.call(0, it.iter().map(Vec::as_slice)));
        if writes.calls() > 0 && !matches!(mode, Mode::DryRun { .. }) {
            client.with(CallOptions::default()).write_all(&writes)?;
        }
        Ok(())
    }

    /// Whether there is no index.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.schemas.is_empty()
    }

    pub(super) fn aliases(&self) -> Words {
        self.aliases.keys().cloned().collect()
    }

    /// Returns the union, in which `other` takes precedence.
    pub(super) fn with(&self, other: &Indexes) -> Indexes {
        let mut all = self.clone();
        all.schemas.extend(other.schemas.clone());
        all.aliases.extend(other.aliases.clone());
        all
    }

    fn shares(&self, other: &Indexes, name: &[u8]) -> bool {
        let has_valkey = self.is_of_valkey || other.is_of_valkey;
        let both = self.schemas.get(name).zip(other.schemas.get(name));
        both.is_some_and(|(own, other)| {
            own == other || meaning(own, has_valkey) == meaning(other, has_valkey)
        })
    }

    /// Describes each index and alias without an equal in `other`, and whether its name is there.
    pub(super) fn unmatched_in(&self, other: &Indexes) -> impl Iterator<Item = (String, bool)> {
        let indexes = self.schemas.keys().filter(|name| !self.shares(other, name));
        let aliases =
            self.aliases.keys().filter(|it| other.aliases.get(*it) != self.aliases.get(*it));
        indexes
            .map(|it| (describe(it), other.schemas.contains_key(it)))
            .chain(self.elsewhere.iter().map(|it| (it.clone(), false)))
            .chain(
                aliases.map(|it| (format!("alias {}", quoted(it)), other.aliases.contains_key(it))),
            )
    }

    /// Returns the commands that turn these definitions into `new`. They delete no document.
    pub(super) fn changes_to(&self, new: &Indexes) -> Vec<Words> {
        let has_moved = |(alias, index): &(&Vec<u8>, &Vec<u8>)| {
            self.aliases.get(*alias) != new.aliases.get(*alias) || !self.shares(new, index)
        };
        let has_changed = |(name, _): &(&Vec<u8>, &Words)| !self.shares(new, name);
        let mut all = Vec::new();
        all.extend(self.aliases.iter().filter(has_moved).map(|it| words(&[b"FT.ALIASDEL", it.0])));
        all.extend(
            self.schemas.iter().filter(has_changed).map(|it| words(&[b"FT.DROPINDEX", it.0])),
        );
        for (name, schema) in new.schemas.iter().filter(has_changed) {
            // The documents may arrive first.
            let schema = without_options(schema, &["SKIPINITIALSCAN"]);
            all.push(words(&[&[&b"FT.CREATE"[..], name], &schema[..]].concat()));
        }
        all.extend(
            new.aliases.iter().filter(has_moved).map(|it| words(&[b"FT.ALIASUPDATE", it.0, it.1])),
        );
        all
    }
}

fn describe(index: &[u8]) -> String {
    format!("search index {}", quoted(index))
}

fn portable(schema: &[Vec<u8>]) -> Words {
    let given = Vec::from_iter(schema.iter().map(Vec::as_slice));
    Schema::portable(&given).map_or_else(|_| schema.into(), |it| words(&it))
}

fn is_unknown_index(error: &str) -> bool {
    let error = error.to_ascii_lowercase();
    ["unknown index", "no such index", "not found"].iter().any(|it| error.contains(it))
}

fn without_options<'a>(schema: &'a Words, options: &[&str]) -> Vec<&'a [u8]> {
    let (head, fields) =
        schema.split_at(schema.iter().position(|it| is(it, "SCHEMA")).unwrap_or(0));
    let head = head.iter().filter(|word| !options.iter().any(|it| is(word, it)));
    head.chain(fields).map(Vec::as_slice).collect()
}

/// Returns a text that is equal for all spellings of a schema, whatever their tuning options.
fn meaning(schema: &Words, is_in_valkey: bool) -> String {
    let tuning = ["MAXTEXTFIELDS", "NOOFFSETS", "NOHL", "NOFIELDS", "NOFREQS", "SKIPINITIALSCAN"];
    let parsed = Schema::parse(&without_options(schema, &tuning)).map(Schema::without_ef_runtime);
    format!("{:?}", if is_in_valkey { parsed.map(Schema::reduced_to_valkey) } else { parsed })
}
