//! The commands of RediSearch. Log entries change only the [`Catalog`] of definitions. A command
//! that [reads an index](Role::ReadsIndex) runs in steps outside the table, on its node's index.

use kvorum_protocol::cluster_version::{RELEASE_0_1_4, RELEASE_0_1_5, Rules};
use kvorum_protocol::command::{Call, Transaction};
use kvorum_protocol::limits::{DATABASES, SETTINGS};
use kvorum_protocol::resp::{Arguments, Reply, parse_integer};
use kvorum_protocol::{LogIndex, Op};
use kvorum_search::{Catalog, Definition, Deletion, Deletions, Error, Result, Schema, shown};

use super::keys::delete_one;
use crate::command_error::{Checked, CommandError, SEARCH_IN_WRITE};
use crate::keyspace::{Keyspace, KeyspaceMut, Permissions, within};
use crate::spec::flag::Flag::{Admin, DenyOom, NoScript, ReadOnly, Write};
use crate::spec::traits::{Growth, Role};
use crate::spec::{
    ABOUT, About, Argument, CommandSpec, Handler, Kind, argument, many, optional, row, token, word,
};
use crate::words::is;

const INDEX: Argument = argument("index", Kind::String);
const ALIAS: Argument = argument("alias", Kind::String);
const OPTIONS: Argument = optional(many(argument("option", Kind::String)));

const READ: About = About {
    flags: &[ReadOnly, NoScript],
    categories: &["@read", "@search", "@slow"],
    since: "8.0.0",
    group: "search",
    complexity: "O(N) where N is the size of all definitions",
    cluster_version: RELEASE_0_1_4,
    ..ABOUT
};

const QUERY: About = About {
    role: Role::ReadsIndex,
    complexity: "O(N) where N is the number of candidate documents",
    arguments: &[INDEX, argument("query", Kind::String), OPTIONS],
    ..READ
};

const ADD: About = About {
    flags: &[Write, DenyOom, NoScript],
    categories: &["@write", "@search", "@slow"],
    role: Role::DefinesIndex,
    arguments: &[ALIAS, INDEX],
    ..READ
};

const CREATE: About =
    About { arguments: &[INDEX, OPTIONS, many(token("SCHEMA", "field", Kind::String))], ..ADD };

const ALTER: About = About {
    arguments: &[INDEX, word("schema", "SCHEMA"), many(token("ADD", "field", Kind::String))],
    ..ADD
};

const REMOVE: About =
    About { flags: &[Write, NoScript], growth: Growth::Never, arguments: &[ALIAS], ..ADD };

const DROP_INDEX: About = About {
    categories: &["@write", "@search", "@slow", "@dangerous"],
    complexity: "O(N) where N is the number of keys, if it deletes the documents",
    arguments: &[INDEX, optional(word("dd", "DD"))],
    ..REMOVE
};

const DROP: About =
    About { arguments: &[INDEX, optional(word("keepdocs", "KEEPDOCS"))], ..DROP_INDEX };

const DROP_DOCUMENTS: About = About {
    flags: &[Write, Admin, NoScript],
    categories: &["@write", "@admin", "@search", "@slow", "@dangerous"],
    complexity: "O(N) where N is the number of keys",
    arguments: &[
        argument("entry", Kind::Integer),
        optional(many(argument("key-and-version", Kind::String))),
    ],
    growth: Growth::Never,
    cluster_version: RELEASE_0_1_5,
    ..READ
};

const NO_START: &str = "ERR this index has SKIPINITIALSCAN and is from before cluster version 11, \
                        so its documents cannot be distinguished from older keys; drop it without \
                        DD, and delete the keys with SCAN and DEL";

const DEFINE: Handler = Handler::Write(|args, keys, reply| define(&|_, _| true, args, keys, reply));

/// Runs only where a search is not allowed, such as in a write. Otherwise the server intercepts the
/// query, and executes it as a `kvorum_core::search::Search`.
const REFUSE_IN_WRITE: Handler = Handler::Read(|_, _, _| Err(SEARCH_IN_WRITE));

/// Cluster version 10 has these commands, with any arity, and refuses them. Its entries can name
/// them in permissions and transactions, so their rows keep that version, arity and reply.
const FORMERLY_REFUSED: Handler = Handler::Read(|args, keys, reply| {
    if !Rules::of(keys.cluster_version()).has_index_filters {
        return refuse(args, reply);
    }
    let row = query_row(args.get(0)).expect("only queries have this handler");
    Err(if is_complete(row, args.len()) {
        SEARCH_IN_WRITE
    } else {
        CommandError::WrongArity(row.name)
    })
});

const fn unsupported(name: &'static str) -> CommandSpec {
    row(name, -1, Handler::Answer(refuse), READ).summary("Not supported.").complexity("O(1)")
}

pub(crate) const ROWS: &[CommandSpec] = &[
    row("ft.search", -3, REFUSE_IN_WRITE, QUERY)
        .summary("Returns the documents that match a query."),
    row("ft.aggregate", -3, REFUSE_IN_WRITE, QUERY)
        .summary("Groups, transforms and sorts the documents that match a query."),
    row("ft.info", 2, REFUSE_IN_WRITE, QUERY)
        .summary("Returns the definition, the size and the progress of an index.")
        .complexity("O(N) where N is the number of fields")
        .arguments(&[INDEX]),
    row("ft._list", 1, Handler::Read(|args, keys, reply| list(None, args, keys, reply)), READ)
        .listing(list)
        .summary("Lists the indexes."),
    row(
        "ft._definitions",
        1,
        Handler::Read(|args, keys, reply| definitions(None, args, keys, reply)),
        READ,
    )
    .listing(definitions)
    .summary("Returns the commands that recreate all indexes and aliases.")
    .categories(&["@read", "@search", "@slow", "@dangerous"]),
    row("ft.create", -5, DEFINE, CREATE).summary("Creates an index of hashes or JSON documents."),
    row("ft.alter", -6, DEFINE, ALTER).summary("Adds fields to an index."),
    row("ft.dropindex", -2, DEFINE, DROP_INDEX).summary("Deletes an index."),
    row("ft.drop", -2, DEFINE, DROP).summary("Deletes an index and its documents."),
    row("ft.aliasadd", 3, DEFINE, ADD).summary("Adds an alias to an index."),
    row("ft.aliasupdate", 3, DEFINE, ADD).summary("Adds an alias, or moves it to another index."),
    row("ft.aliasdel", 2, DEFINE, REMOVE).summary("Deletes an alias."),
    // Redis's replication stream has these forms.
    row("ft._createifnx", -5, DEFINE, CREATE).summary("Creates an index unless it exists."),
    row("ft._alterifnx", -6, DEFINE, ALTER).summary("Adds fields to an index unless it has them."),
    row("ft._dropindexifx", -2, DEFINE, DROP_INDEX).summary("Deletes an index if it exists."),
    row("ft._dropifx", -2, DEFINE, DROP)
        .summary("Deletes an index and its documents if it exists."),
    row("ft._aliasaddifnx", 3, DEFINE, ADD).summary("Adds an alias unless the index has it."),
    row("ft._aliasdelifx", 2, DEFINE, REMOVE).summary("Deletes an alias if it exists."),
    row("ft._dropdocs", -2, Handler::Write(drop_documents), DROP_DOCUMENTS)
        .summary("Deletes documents of a dropped index. Internal."),
    unsupported("ft.config"),
    row("ft.cursor", -1, FORMERLY_REFUSED, QUERY)
        .summary("Reads the next rows of an aggregation, or deletes its cursor.")
        .arguments(&[
            argument("read-or-del", Kind::String),
            INDEX,
            argument("cursor", Kind::Integer),
            optional(token("COUNT", "count", Kind::Integer)),
        ]),
    unsupported("ft.dictadd"),
    unsupported("ft.dictdel"),
    unsupported("ft.dictdump"),
    unsupported("ft.explain"),
    unsupported("ft.explaincli"),
    row("ft.hybrid", -1, FORMERLY_REFUSED, QUERY)
        .summary("Combines the results of a text search and a vector search.")
        .arguments(&[
            INDEX,
            token("SEARCH", "query", Kind::String),
            token("VSIM", "field", Kind::String),
            argument("vector", Kind::String),
            OPTIONS,
        ]),
    unsupported("ft.profile"),
    unsupported("ft.spellcheck"),
    unsupported("ft.sugadd"),
    unsupported("ft.sugdel"),
    unsupported("ft.sugget"),
    unsupported("ft.suglen"),
    unsupported("ft.syndump"),
    unsupported("ft.synupdate"),
    row("ft.tagvals", -1, FORMERLY_REFUSED, QUERY)
        .summary("Returns the distinct values of a tag field.")
        .arguments(&[INDEX, argument("field", Kind::String)]),
];

/// Returns whether the user may read all keys of an index, and with `true` also write them.
pub(crate) type Permits<'a> = &'a dyn Fn(&Schema, bool) -> bool;

/// Whether a call is a command with [`Role::ReadsIndex`] and a valid number of arguments.
#[inline]
#[must_use]
pub fn reads_index(call: Call<'_>) -> bool {
    let Some(name @ [_, _, b'.', ..]) = call.iter().next() else { return false };
    query_row(name).is_some_and(|row| is_complete(row, call.len()))
}

fn query_row(name: &[u8]) -> Option<&'static CommandSpec> {
    let mut rows = ROWS.iter().filter(|row| row.about.role == Role::ReadsIndex);
    rows.find(|row| row.name.as_bytes().eq_ignore_ascii_case(name))
}

/// Whether a query can have this number of arguments, also if it is [`FORMERLY_REFUSED`].
fn is_complete(row: &CommandSpec, count: usize) -> bool {
    match row.name {
        "ft.cursor" => count >= 4,
        "ft.hybrid" => count >= 7,
        "ft.tagvals" => count == 3,
        _ => row.takes(count),
    }
}

/// Whether a write drops an index, and so may have to wait for the deletion of its documents.
#[inline(always)]
#[must_use]
pub fn drops_index(op: &Op<'_>) -> bool {
    match op {
        Op::Call(call) => is_drop(*call),
        Op::Transaction(all) => has_drop(*all),
        _ => false,
    }
}

#[inline(always)]
fn is_drop(call: Call<'_>) -> bool {
    let Some([_, _, b'.', name @ ..]) = call.iter().next() else { return false };
    name.strip_prefix(b"_").unwrap_or(name).get(..4).is_some_and(|it| is(it, "DROP"))
}

fn has_drop(all: Transaction<'_>) -> bool {
    all.calls(true).chain(all.calls(false)).any(is_drop)
}

/// Whether a command that defines an index drops it with its documents.
pub(crate) fn deletes_documents(args: Arguments<'_>) -> bool {
    let is_any = |names: [&str; 2]| names.iter().any(|name| is(args.get(0), name));
    let is_drop = is_any(["FT.DROP", "FT._DROPIFX"]);
    // redis-py passes an empty argument for the default.
    match Vec::from_iter(args.from(2))[..] {
        [] | [b""] => is_drop,
        [option] => is(option, "DD") && (is_drop || is_any(["FT.DROPINDEX", "FT._DROPINDEXIFX"])),
        _ => false,
    }
}

/// Encodes the step of the deletion that the entry `until` has requested. A step without keys ends
/// the deletion.
pub fn deletion_step<'s>(
    until: LogIndex,
    documents: &[(Box<[u8]>, LogIndex)],
    scratch: &'s mut Vec<u8>,
) -> Call<'s> {
    let number = |index: LogIndex| index.to_string().into_bytes();
    let mut words = vec![b"FT._DROPDOCS".to_vec(), number(until)];
    words.extend(documents.iter().flat_map(|(key, version)| [key.to_vec(), number(*version)]));
    Call::encode(0, words.iter().map(Vec::as_slice), scratch);
    Call::written(scratch)
}

fn drop_documents(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }
    let is = |word, version: LogIndex| parse_integer(word) == version.0.try_into().ok();
    let record = setting(keys, Deletions::KEY);
    let mut deletions = Deletions::decode(&record);
    match deletions.pending.first().filter(|it| is(args.get(1), it.versions.end)) {
        None => {}
        Some(_) if args.len() == 2 => {
            deletions.pending.remove(0);
            put_setting(keys, Deletions::KEY, &deletions.encode().unwrap_or_default());
        }
        Some(deletion) => {
            let has_them = |it: &u8| keys.of(*it).key_set() == deletion.key_set;
            let database = (0..DATABASES).find(has_them).ok_or(CommandError::Syntax)?;
            within(keys, database, |keys| {
                for (key, at) in (2..args.len()).step_by(2).map(|at| (args.get(at), at + 1)) {
                    if keys.find(key).is_some_and(|found| is(args.get(at), found.version)) {
                        delete_one(keys, key);
                    }
                }
            });
        }
    }
    reply.simple("OK");
    Ok(())
}

fn refuse(args: Arguments<'_>, reply: &mut Reply<'_>) -> Checked {
    reply.error(Error::unsupported(&shown(args.get(0)).to_ascii_uppercase()).0.as_bytes());
    Ok(())
}

fn record(keys: &dyn Keyspace) -> Vec<u8> {
    setting(keys, Catalog::KEY)
}

fn setting(keys: &dyn Keyspace, name: &[u8]) -> Vec<u8> {
    keys.of(SETTINGS).find(name).and_then(|it| it.value.as_string()).unwrap_or(b"").into()
}

fn put_setting(keys: &mut dyn KeyspaceMut, name: &[u8], record: &[u8]) {
    within(keys, SETTINGS, |settings| match record.is_empty() {
        true => _ = settings.remove(name),
        false => settings.set(name, record, None),
    });
    keys.reload_settings();
}

/// Whether an index has this name or alias.
pub(crate) fn has_index(keys: &dyn Keyspace, name: &[u8]) -> bool {
    Catalog::decode(&record(keys)).position(name).is_some()
}

/// Decodes the indexes whose keys the user may read.
fn visible<'a>(user: Option<&dyn Permissions>, record: &'a [u8]) -> Catalog<'a> {
    let mut catalog = Catalog::decode(record);
    if let Some(user) = user {
        let is_visible = |schema: Schema| user.may_read_index(&schema.prefixes);
        catalog.0.retain(|it| Schema::parse(&it.words).is_ok_and(is_visible));
    }
    catalog
}

fn list(
    user: Option<&dyn Permissions>,
    _: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Checked {
    let record = record(keys);
    let Catalog(all) = visible(user, &record);
    reply.set(all.len());
    all.iter().for_each(|it| kvorum_search::put_word(reply, it.name));
    Ok(())
}

fn definitions(
    user: Option<&dyn Permissions>,
    _: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Checked {
    let record = record(keys);
    let commands = visible(user, &record).commands();
    reply.array(commands.len());
    for words in commands {
        reply.array(words.len());
        words.iter().for_each(|word| reply.bulk(word));
    }
    Ok(())
}

/// Executes a command with [`Role::DefinesIndex`].
pub(crate) fn define(
    permits: Permits<'_>,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    let (record, words) = (record(keys), Vec::from_iter(args.from(1)));
    let command = args.get(0).to_ascii_lowercase();
    let is_repeatable = command.starts_with(b"ft._");
    let (catalog, former_deletions) = (Catalog::decode(&record), setting(keys, Deletions::KEY));
    let deletions = Deletions::decode(&former_deletions);
    let mut change = Change { catalog, deletions, permits, is_repeatable, deleted: None };
    let (name, rest) = (words[0], &words[1..]);
    let result = match (&command[3..], rest) {
        (b"create" | b"_createifnx", _) => change.create(name, rest, keys),
        (b"alter" | b"_alterifnx", _) => {
            change.alter(name, rest, Rules::of(keys.cluster_version()))
        }
        (b"aliasadd" | b"_aliasaddifnx", [index]) => change.add_alias(name, index),
        (b"aliasupdate", [index]) => {
            change.is_repeatable = true;
            change.remove_alias(name).and_then(|()| change.add_alias(name, index))
        }
        (b"aliasdel" | b"_aliasdelifx", []) => change.remove_alias(name),
        _ if deletes_documents(args) => change.remove(name, true),
        (_, [] | [b""]) => change.remove(name, false),
        (_, [it]) if is(it, "KEEPDOCS") || *it == b"_FORCEKEEPDOCS" => change.remove(name, false),
        _ => return Err(CommandError::Syntax),
    };
    match result.and_then(|()| change.apply(keys)) {
        Ok(()) => reply.simple("OK"),
        Err(Error(text)) => reply.error(text.as_bytes()),
    }
    Ok(())
}

/// A change of the catalog, which has no effect until it is applied.
struct Change<'a> {
    catalog: Catalog<'a>,
    deletions: Deletions<'a>,
    permits: Permits<'a>,
    /// Whether a change that was made before succeeds.
    is_repeatable: bool,
    /// The index whose documents are to be deleted.
    deleted: Option<Definition<'a>>,
}

impl<'a> Change<'a> {
    fn repeated(&self, error: &str) -> Result {
        if self.is_repeatable { Ok(()) } else { Err(error.into()) }
    }

    fn permitted(&self, words: &[&[u8]], writes: bool) -> Result<Schema> {
        Some(Schema::parse(words)?)
            .filter(|it| (self.permits)(it, writes))
            .ok_or_else(Error::denied)
    }

    fn definition(&mut self, at: usize) -> Result<&mut Definition<'a>> {
        self.permitted(&self.catalog.0[at].words, false).map(|_| &mut self.catalog.0[at])
    }

    fn create(&mut self, name: &'a [u8], words: &[&'a [u8]], keys: &dyn Keyspace) -> Result {
        if keys.database() != 0 {
            return Err("Cannot create index on db != 0".into());
        }
        if keys.group().is_some() {
            return Err("ERR search is not supported in a sharded store; use a separate cluster \
                        for the indexed keys"
                .into());
        }
        match self.catalog.position(name).map(|at| self.catalog.0[at].name == name) {
            Some(true) => return self.repeated("Index already exists"),
            // The new index would take the searches of the alias's users.
            Some(false) => return Err("Index already exists under this alias".into()),
            None => {}
        }
        let rules = Rules::of(keys.cluster_version());
        let schema = Schema::parse_under(rules, words)?;
        if rules.checks_index_paths {
            schema.check_paths(0)?;
        }
        let skips_initial_scan = self.permitted(words, false)?.skips_initial_scan;
        // A flush deletes the catalog, and leaves the starts.
        self.deletions.starts.retain(|(other, _)| *other != name);
        self.deletions.starts.extend(skips_initial_scan.then(|| (name, keys.version())));
        self.catalog.0.push(Definition { name, aliases: Vec::new(), words: words.into() });
        Ok(())
    }

    fn alter(&mut self, name: &[u8], words: &[&'a [u8]], rules: Rules) -> Result {
        let at = self.catalog.position(name).ok_or("Unknown index name")?;
        match &words[usize::from(is(words[0], "SKIPINITIALSCAN"))..] {
            [schema, ..] if !is(schema, "SCHEMA") => Err("ALTER must be followed by SCHEMA".into()),
            [_, action, fields @ ..] if is(action, "ADD") => {
                if self.is_repeatable && self.definition(at)?.has_fields(fields) {
                    return Ok(());
                }
                self.definition(at)?.add_fields(rules, fields)
            }
            _ => Err("Unknown action passed to ALTER SCHEMA".into()),
        }
    }

    fn remove(&mut self, name: &[u8], deletes_documents: bool) -> Result {
        let Some(at) = self.catalog.position(name) else {
            return self.repeated("Unknown Index name");
        };
        let definition = self.catalog.0.remove(at);
        self.permitted(&definition.words, deletes_documents)?;
        self.deleted = deletes_documents.then_some(definition);
        Ok(())
    }

    fn add_alias(&mut self, alias: &'a [u8], index: &[u8]) -> Result {
        const EXISTS: &str = "Alias already exists";
        let at = self.catalog.0.iter().position(|it| it.name == index);
        let at = at.ok_or("Unknown index name (or name is an alias itself)")?;
        // The alias would take the searches of an index with its name, once that is dropped.
        self.catalog.position(alias).map(|other| self.definition(other)).transpose()?;
        match self.catalog.0.iter().position(|it| it.aliases.contains(&alias)) {
            None => self.definition(at).map(|it| it.aliases.push(alias)),
            Some(owner) if owner == at => self.repeated(EXISTS),
            Some(_) => Err(EXISTS.into()),
        }
    }

    fn remove_alias(&mut self, alias: &[u8]) -> Result {
        match self.catalog.0.iter().position(|it| it.aliases.contains(&alias)) {
            Some(at) => self.definition(at).map(|it| it.aliases.retain(|other| *other != alias)),
            None => self.repeated("Alias does not exist"),
        }
    }

    fn apply(mut self, keys: &mut dyn KeyspaceMut) -> Result {
        if self.deleted.is_some() && keys.database() != 0 {
            return Err("ERR the documents of an index are in database 0; select it first".into());
        }
        let record = self.catalog.encode()?;
        if !Rules::of(keys.cluster_version()).drops_indexed_documents {
            put_setting(keys, Catalog::KEY, &record);
            return self.deleted.map_or(Ok(()), |it| keys.delete_covered_keys(&it));
        }
        let Deletions { starts, pending } = &mut self.deletions;
        if let Some(Definition { name, words, .. }) = self.deleted {
            let since = match starts.iter().find(|it| it.0 == name) {
                Some((_, since)) => *since,
                None if Schema::parse(&words)?.skips_initial_scan => return Err(NO_START.into()),
                None => LogIndex(0),
            };
            let versions = since..keys.version();
            pending.push(Deletion { key_set: keys.key_set(), versions, words });
        }
        starts.retain(|(name, _)| self.catalog.0.iter().any(|it| it.name == *name));
        put_setting(keys, Deletions::KEY, &self.deletions.encode()?);
        put_setting(keys, Catalog::KEY, &record);
        Ok(())
    }
}
