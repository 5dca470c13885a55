//! The arguments of commands under earlier cluster versions.

use kvorum_protocol::cluster_version::Rules;

use crate::admin::client::filter::TYPE;
use crate::spec::{Argument, CommandSpec, Kind, argument, many, token};

/// The arguments of `CLIENT KILL` before cluster version 11.
const FORMER_KILL: &[Argument] = &[argument(
    "filter",
    Kind::OneOf(&[
        argument("old-format", Kind::String),
        many(argument(
            "new-format",
            Kind::OneOf(&[
                token("ID", "client-id", Kind::Integer),
                TYPE,
                token("USER", "username", Kind::String),
                token("ADDR", "addr", Kind::String),
                token("LADDR", "laddr", Kind::String),
                token("SKIPME", "skipme", Kind::String),
            ]),
        )),
    ]),
)];

impl CommandSpec {
    /// Returns the arguments that `COMMAND DOCS` reports under a cluster version.
    pub(crate) fn reported_arguments(&self, cluster_version: u16) -> Vec<Argument> {
        let rules = Rules::of(cluster_version);
        let all = match self.name {
            "client|kill" if !rules.has_redis_8_10_options => FORMER_KILL,
            "client|list" if !rules.has_redis_8_10_options => &self.about.arguments[..2],
            _ => self.about.arguments,
        };
        let known = all.iter().filter(|it| exists(self.name, it, rules));
        known.map(|it| former(self.name, *it, rules)).collect()
    }
}

/// Whether a command has an argument under these rules.
fn exists(command: &str, argument: &Argument, rules: Rules) -> bool {
    match (command, argument.token.unwrap_or(argument.name)) {
        ("list", "WITHTYPES") => rules.lists_types,
        ("list", "WITHSIZES") => rules.lists_sizes,
        ("hsetex", "key-condition") => rules.has_redis_8_options,
        ("xadd", "idmp")
        | ("xread" | "xreadgroup", "MAXCOUNT" | "MAXSIZE" | "CLAIM")
        | ("zscan", "NOSCORES") => rules.has_redis_8_10_options,
        _ => true,
    }
}

/// Returns an argument of a command as it is under these rules.
fn former(command: &str, argument: Argument, rules: Rules) -> Argument {
    match (command, argument.name, argument.kind) {
        _ if rules.has_redis_8_options => argument,
        ("bitop", "operation", Kind::OneOf(operations)) => {
            Argument { kind: Kind::OneOf(&operations[..4]), ..argument }
        }
        ("geosearch" | "geosearchstore", "by", Kind::OneOf(shapes)) => {
            Argument { kind: Kind::OneOf(&shapes[..2]), ..argument }
        }
        ("geosearch" | "geosearchstore", "from", _) => Argument { optional: false, ..argument },
        _ => argument,
    }
}
