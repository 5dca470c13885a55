//! Walks `COMMAND DOCS` of the newest Redis and Valkey. Each of their commands, subcommands and
//! options works in kvorum, or gets an error that names it.
//!
//! Only the commands that work on keys are also sent to the other server. kvorum is a node without
//! I/O here, so no command has an effect outside the test.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_test_support::program;

use crate::node::Node;
use crate::redis::Redis;
use crate::resp_support::{Value, read_reply};
use crate::{now, words};

/// The beginnings of the names of the commands that kvorum does not have.
const ABSENT: &str = "vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem \
    vsetattr vsim trimslots clusterscan client|import-source hotkeys| cluster|migrat \
    cluster|slot-stats cluster|syncslots cluster|cancelslotmigrations cluster|flushslot \
    cluster|getslotmigrations";

/// The calls that work as in Redis, although `COMMAND DOCS` omits their synonym or their option.
const UNDOCUMENTED: [&str; 5] = [
    "client kill TYPE PRIMARY",
    "client kill TYPE SLAVE",
    "replicaof NO ONE",
    "slaveof NO ONE",
    "script debug NO",
];

/// The command that creates the key `k` for each group of commands that work on keys.
const KEYS: [(&str, &str); 11] = [
    ("string", "SET k 1"),
    ("generic", "RPUSH k 1"),
    ("bitmap", "SET k 1"),
    ("hash", "HSET k 1 1"),
    ("list", "RPUSH k 1"),
    ("set", "SADD k 1"),
    ("sorted-set", "ZADD k 1 1"),
    ("geo", "GEOADD k 1 1 1"),
    ("hyperloglog", "PFADD k 1"),
    ("array", "ARSET k 1 1"),
    ("stream", "XADD k 0-1 1 1; XGROUP CREATE k 1 0"),
];

/// These are in such a group, but involve another server.
const REMOTE: [&str; 2] = ["migrate", "restore-asking"];

/// The description of a command or an argument, in RESP3.
#[derive(Clone, Copy)]
struct Docs<'a>(&'a Value);

impl<'a> Docs<'a> {
    fn entries(self) -> impl Iterator<Item = (&'a str, Docs<'a>)> {
        let Value::Map(entries) = self.0 else { panic!("expected a map: {:?}", self.0) };
        entries.iter().map(|(name, value)| (Docs(name).as_text(), Docs(value)))
    }

    fn as_text(self) -> &'a str {
        match self.0 {
            Value::Bulk(text) => str::from_utf8(text).unwrap(),
            Value::Simple(text) => text,
            other => panic!("expected a string: {other:?}"),
        }
    }

    fn field(self, name: &str) -> Option<Docs<'a>> {
        self.entries().find(|(field, _)| *field == name).map(|(_, value)| value)
    }

    fn text(self, name: &str) -> Option<&'a str> {
        self.field(name).map(Docs::as_text)
    }

    fn list(self, name: &str) -> Vec<Docs<'a>> {
        match self.field(name) {
            Some(Docs(Value::Array(items) | Value::Set(items))) => items.iter().map(Docs).collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the commands and the subcommands in a reply.
    fn commands(self) -> BTreeMap<String, Docs<'a>> {
        let subcommands = self.entries().filter_map(|(_, docs)| docs.field("subcommands"));
        let all = self.entries().chain(subcommands.flat_map(Docs::entries));
        all.map(|(name, docs)| (name.to_lowercase(), docs)).collect()
    }

    fn tokens(self) -> BTreeSet<String> {
        let own = self.text("token").map(str::to_uppercase);
        self.list("arguments").into_iter().flat_map(Docs::tokens).chain(own).collect()
    }

    /// Returns the fewest words for these arguments that include `token`.
    fn words(self, token: &str) -> Vec<String> {
        let mut parts = self.list("arguments");
        let has_token = |part: &Docs<'_>| part.tokens().contains(token);
        let chosen = parts.iter().position(has_token);
        let is_optional =
            |part: Docs<'_>| part.list("flags").iter().any(|it| it.as_text() == "optional");
        let value = match (self.text("type"), self.text("name")) {
            (Some("oneof"), _) => {
                parts = vec![parts[chosen.unwrap_or(0)]];
                None
            }
            (None | Some("block" | "pure-token"), _) => None,
            (Some("key"), _) => Some("k"),
            (_, Some("encoding")) => Some("u8"),
            (_, Some("type")) => Some("list"),
            _ => Some("1"),
        };
        let is_alone = self.text("type") == Some("oneof");
        let parts = parts.into_iter().enumerate();
        let parts = parts.filter(|(at, it)| is_alone || Some(*at) == chosen || !is_optional(*it));
        let own = self.text("token").into_iter().chain(value).map(String::from);
        own.chain(parts.flat_map(|(_, part)| part.words(token))).collect()
    }
}

fn docs_of(mut ask: impl FnMut(&[Vec<u8>]) -> Vec<u8>) -> Value {
    ask(&words("HELLO 3"));
    read_reply(&ask(&words("COMMAND DOCS"))).unwrap().0
}

/// Sends a call after the commands that create its key, and returns its error in uppercase.
fn error_of(
    mut ask: impl FnMut(&[Vec<u8>]) -> Vec<u8>,
    set_up: &str,
    call: &str,
) -> Option<String> {
    for command in ["FLUSHALL"].into_iter().chain(set_up.split_terminator("; ")) {
        assert!(!ask(&words(command)).starts_with(b"-"), "{command}");
    }
    let reply = ask(&words(call));
    reply.starts_with(b"-").then(|| String::from_utf8_lossy(&reply).trim().to_uppercase())
}

/// Whether an error says that kvorum lacks one of `names`.
fn refuses(error: &str, names: &[&str]) -> bool {
    let is_refusal = ["NOT SUPPORTED", "UNKNOWN "].iter().any(|it| error.contains(it));
    is_refusal && names.iter().any(|name| error.contains(&name.to_uppercase()))
}

fn compare(directory: &str, server: &str) {
    let Some(program) = program(directory, server) else { return };
    let (mut other, mut node) = (Redis::start_program(&program), Node::new());
    let (theirs, ours) = (docs_of(|it| other.ask(it)), docs_of(|it| node.ask(0, it)));
    let (theirs, ours) = (Docs(&theirs).commands(), Docs(&ours).commands());
    let is_in = |list: &str, name: &str| list.split(' ').any(|it| name.starts_with(it));
    let (mut failures, mut options) = (Vec::new(), 0);
    for (name, docs) in &theirs {
        let call = |token| [vec![name.replace('|', " ")], docs.words(token)].concat().join(" ");
        let group = KEYS.iter().find(|(group, _)| Some(*group) == docs.text("group"));
        let set_up = group.filter(|_| !REMOTE.contains(&&**name)).map(|(_, set_up)| *set_up);
        let our_error = |call: &str| {
            let mut node = Node::new();
            error_of(|it| node.ask(now(), it), set_up.unwrap_or_default(), call)
        };
        let Some(own) = ours.get(name) else {
            let error = our_error(&call("?")).unwrap_or_default();
            if !is_in(ABSENT, name) || !refuses(&error, &[name.rsplit('|').next().unwrap()]) {
                failures.push(format!("{name} is missing: {error}"));
            }
            continue;
        };
        for token in &docs.tokens() {
            options += 1;
            let (call, is_documented) = (call(token), own.tokens().contains(token));
            let error = our_error(&call);
            let is_right = match (&error, set_up) {
                (Some(error), _) if refuses(error, &[token, name.split('|').next().unwrap()]) => {
                    true
                }
                (Some(error), _) if error == "-ERR SYNTAX ERROR" => false,
                (_, Some(set_up)) => {
                    is_documented
                        && error.is_some() == error_of(|it| other.ask(it), set_up, &call).is_some()
                }
                // Only a cluster port has the subcommands of CLUSTER.
                (Some(error), None) if name.starts_with("cluster|") => error.contains("CLUSTER"),
                (None, None) if UNDOCUMENTED.contains(&&*call) => true,
                (_, None) => is_documented,
            };
            if !is_right {
                failures.push(format!("{token} in {call}: {error:?}"));
            }
        }
    }
    assert!(theirs.len() > 350 && options > 400, "{} commands, {options} options", theirs.len());
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn every_command_and_option_of_redis_works_or_is_named_in_an_error() {
    compare("redis8", "redis-server");
}

mod programs {
    use super::*;

    #[test]
    fn every_command_and_option_of_valkey_works_or_is_named_in_an_error() {
        compare("valkey", "valkey-server");
    }
}
