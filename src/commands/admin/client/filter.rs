//! The filters of `CLIENT LIST` and `CLIENT KILL`, as in Valkey 9.

use std::collections::BTreeMap;

use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::resp::Arguments;

use super::{capabilities_of, flags_of};
use crate::command_error::{CommandError, host_and_port};
use crate::connection::{ConnectionState, Name};
use crate::spec::{Argument, Kind, argument, many, optional, token, word};
use crate::stats::facts::{ClientFacts, UserFacts};
use crate::words::{integer, is};

const TYPES: &[Argument] = &[
    word("normal", "NORMAL"),
    word("master", "MASTER"),
    word("replica", "REPLICA"),
    word("pubsub", "PUBSUB"),
];

pub(crate) const TYPE: Argument = token("TYPE", "client-type", Kind::OneOf(TYPES));

const IDS: Kind = Kind::Block(&[many(argument("client-id", Kind::Integer))]);

/// The filters, for `COMMAND DOCS`. Before cluster version 11, `CLIENT LIST` had the first two.
pub(super) const FILTERS: &[Argument] = &[
    optional(TYPE),
    optional(token("ID", "client-id", IDS)),
    optional(token("USER", "username", Kind::String)),
    optional(token("ADDR", "addr", Kind::String)),
    optional(token("LADDR", "laddr", Kind::String)),
    optional(token("SKIPME", "skipme", Kind::OneOf(&[word("yes", "YES"), word("no", "NO")]))),
    optional(token("MAXAGE", "maxage", Kind::Integer)),
    optional(token("IDLE", "idle", Kind::Integer)),
    optional(token("NAME", "name", Kind::String)),
    optional(token("FLAGS", "flags", Kind::String)),
    optional(token("LIB-NAME", "lib-name", Kind::String)),
    optional(token("LIB-VER", "lib-ver", Kind::String)),
    optional(token("DB", "db", Kind::Integer)),
    optional(token("CAPA", "capa", Kind::String)),
    optional(token("IP", "ip", Kind::String)),
    optional(token("NOT-TYPE", "not-client-type", Kind::OneOf(TYPES))),
    optional(token("NOT-ID", "not-client-id", IDS)),
    optional(token("NOT-USER", "not-username", Kind::String)),
    optional(token("NOT-ADDR", "not-addr", Kind::String)),
    optional(token("NOT-LADDR", "not-laddr", Kind::String)),
    optional(token("NOT-NAME", "not-name", Kind::String)),
    optional(token("NOT-FLAGS", "not-flags", Kind::String)),
    optional(token("NOT-LIB-NAME", "not-lib-name", Kind::String)),
    optional(token("NOT-LIB-VER", "not-lib-ver", Kind::String)),
    optional(token("NOT-DB", "not-db", Kind::Integer)),
    optional(token("NOT-CAPA", "not-capa", Kind::String)),
    optional(token("NOT-IP", "not-ip", Kind::String)),
];

/// The connection flags of Valkey. A filter may also name those that kvorum never sets.
const FLAGS: &[u8] = b"ABEIMNOPRSTUbcdeirtux";

/// The properties of a connection that a filter can test.
pub(super) struct Client<'a> {
    id: u64,
    address: &'a str,
    local_address: &'a str,
    pub(super) user: &'a str,
    name: &'a str,
    library: &'a str,
    library_version: &'a str,
    flags: String,
    capabilities: &'a str,
    database: u64,
    age_s: u64,
    idle_s: u64,
}

impl<'a> Client<'a> {
    /// Describes a connection of this node.
    pub(super) fn local(facts: &ClientFacts<'a>, session: &'a ConnectionState) -> Client<'a> {
        Client {
            id: facts.id,
            address: facts.address,
            local_address: facts.local_address,
            user: facts.user,
            name: session.name(),
            library: session.name_of(Name::Library),
            library_version: session.name_of(Name::LibraryVersion),
            flags: flags_of(facts, session),
            capabilities: capabilities_of(session),
            database: session.database().into(),
            age_s: facts.age_s,
            idle_s: facts.idle_s,
        }
    }

    /// Describes a connection of another node by its line in `CLIENT LIST`.
    pub(super) fn remote(line: &'a str) -> Client<'a> {
        let text = |name| {
            line.split_ascii_whitespace().find_map(|it| it.strip_prefix(name)).unwrap_or_default()
        };
        let number = |name| text(name).parse().unwrap_or_default();
        Client {
            id: number("id="),
            address: text("addr="),
            local_address: text("laddr="),
            user: text("user="),
            name: text("name="),
            library: text("lib-name="),
            library_version: text("lib-ver="),
            flags: text("flags=").to_owned(),
            capabilities: text("capa="),
            database: number("db="),
            age_s: number("age="),
            idle_s: number("idle="),
        }
    }
}

type Text = for<'c> fn(&'c Client<'_>) -> &'c str;

/// The test of one filter.
enum Test<'a> {
    /// The id is in this list, which is sorted after parsing.
    Ids(Vec<u64>),
    /// The connection has subscriptions, or has none.
    Subscribed(bool),
    /// The connection is a replication link. It never is: peers are not clients in kvorum.
    Replication,
    /// A property is set, and has this value.
    Equal(Text, &'a [u8]),
    /// A property contains all of these letters.
    Letters(Text, &'a [u8]),
    AtLeast(fn(&Client<'_>) -> u64, u64),
    Database(u64),
}

impl<'a> Test<'a> {
    /// Parses the value of a filter other than `ID` and `SKIPME`.
    fn parse(name: &'static str, value: &'a [u8]) -> Result<Test<'a>, CommandError<'a>> {
        let not_integer = |name| CommandError::Filter(name, "is not an integer or out of range");
        let seconds = |name| match integer(value).or(Err(not_integer(name)))? {
            seconds @ 1.. => Ok(seconds.unsigned_abs()),
            _ => Err(CommandError::Filter(name, "should be greater than 0")),
        };
        let letters = |known: &[u8], error| {
            let is_valid = value.iter().all(|letter| known.contains(letter));
            if is_valid { Ok(value) } else { Err(CommandError::Quoted(error, value)) }
        };
        let is_replication = |it: &&str| is(value, it);
        Ok(match name.trim_start_matches("NOT-") {
            "TYPE" if is(value, "normal") => Test::Subscribed(false),
            "TYPE" if is(value, "pubsub") => Test::Subscribed(true),
            "TYPE" if ["master", "primary", "replica", "slave"].iter().any(is_replication) => {
                Test::Replication
            }
            "TYPE" => return Err(CommandError::ClientType(value)),
            "USER" => Test::Equal(|it| it.user, value),
            "ADDR" => Test::Equal(|it| it.address, value),
            "LADDR" => Test::Equal(|it| it.local_address, value),
            "IP" => Test::Equal(|it| host_and_port(it.address).0, value),
            "NAME" => Test::Equal(|it| it.name, value),
            "LIB-NAME" => Test::Equal(|it| it.library, value),
            "LIB-VER" => Test::Equal(|it| it.library_version, value),
            "MAXAGE" => Test::AtLeast(|it| it.age_s, seconds("maxage")?),
            "IDLE" => Test::AtLeast(|it| it.idle_s, seconds("idle")?),
            "FLAGS" => {
                let error = match name {
                    "FLAGS" => "ERR Unknown flags found in the provided filter: ",
                    _ => "ERR Unknown flags found in the NOT-FLAGS filter: ",
                };
                Test::Letters(|it| &it.flags, letters(FLAGS, error)?)
            }
            "CAPA" => {
                let error = match name {
                    "CAPA" => "ERR Unknown capa found in the provided filter: ",
                    _ => "ERR Unknown capa found in the NOT-CAPA filter: ",
                };
                Test::Letters(|it| it.capabilities, letters(b"r", error)?)
            }
            "DB" => match u8::try_from(integer(value).or(Err(not_integer(name)))?) {
                Ok(number @ ..DATABASES) => Test::Database(number.into()),
                _ => return Err(CommandError::Filter(name, "number should be between 0 and 15")),
            },
            _ => return Err(CommandError::Syntax),
        })
    }

    fn passes(&self, client: &Client<'_>) -> bool {
        match self {
            Test::Ids(ids) => ids.binary_search(&client.id).is_ok(),
            Test::Subscribed(wanted) => client.flags.contains('P') == *wanted,
            Test::Replication => false,
            Test::Equal(text, value) => !value.is_empty() && text(client).as_bytes() == *value,
            Test::Letters(text, letters) => {
                letters.iter().all(|letter| text(client).as_bytes().contains(letter))
            }
            Test::AtLeast(number, least) => number(client) >= *least,
            Test::Database(number) => client.database == *number,
        }
    }
}

/// The filters of a command. A connection must match all of them.
pub(super) struct Filter<'a> {
    /// The test of each filter, by its name in [`FILTERS`].
    tests: BTreeMap<&'static str, Test<'a>>,
    /// The value of `SKIPME`, whose default depends on the command.
    pub(super) skips_caller: Option<bool>,
}

impl<'a> Filter<'a> {
    /// Returns the filter of `CLIENT KILL address`.
    pub(super) fn of_address(address: &'a [u8]) -> Filter<'a> {
        let tests = [("ADDR", Test::Equal(|it| it.address, address))].into();
        Filter { tests, skips_caller: Some(false) }
    }

    /// Parses the arguments after the subcommand. A repeated filter replaces the earlier one,
    /// except that ids accumulate.
    pub(super) fn parse(
        args: Arguments<'a>,
        users: &UserFacts<'_>,
        parse_id: fn(&[u8]) -> Result<u64, CommandError<'static>>,
    ) -> Result<Filter<'a>, CommandError<'a>> {
        let (mut tests, mut skips_caller) = (BTreeMap::new(), None);
        let mut words = args.from(2).peekable();
        while let Some(word) = words.next() {
            let name = FILTERS.iter().filter_map(|it| it.token).find(|name| is(word, name));
            match name.zip(words.next()).ok_or(CommandError::Syntax)? {
                ("SKIPME", value) if is(value, "yes") || is(value, "no") => {
                    skips_caller = Some(is(value, "yes"));
                }
                (name @ ("ID" | "NOT-ID"), first) => {
                    let Test::Ids(ids) = tests.entry(name).or_insert(Test::Ids(Vec::new())) else {
                        unreachable!("only this arm stores these filters");
                    };
                    ids.push(parse_id(first)?);
                    while let Some(id) = words.next_if(|word| integer(word).is_ok()) {
                        ids.push(parse_id(id)?);
                    }
                }
                ("USER" | "NOT-USER", user) if !(users.has)(user) => {
                    return Err(CommandError::NoUser(user));
                }
                (name, value) => _ = tests.insert(name, Test::parse(name, value)?),
            }
        }
        for test in tests.values_mut() {
            if let Test::Ids(ids) = test {
                ids.sort_unstable();
            }
        }
        Ok(Filter { tests, skips_caller })
    }

    pub(super) fn matches(&self, client: &Client<'_>) -> bool {
        self.tests.iter().all(|(name, test)| test.passes(client) != name.starts_with("NOT-"))
    }
}
