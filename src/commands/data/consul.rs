//! The commands that execute the writes of Consul's clients. The state machine implements them.

use kvorum_protocol::cluster_version::RELEASE_0_1_3;
use kvorum_protocol::limits::{CONSUL, CONSUL_OPERATIONS_MAX};
use kvorum_protocol::resp::{Arguments, Reply};

use super::string::VALUE;
use crate::command_error::Checked;
use crate::command_error::CommandError::Words;
use crate::consul::{Operation, Write};
use crate::data::shrinking::shortens_keys;
use crate::keyspace::{Keyspace, KeyspaceMut, Target};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::traits::{Growth, Reach, Role, Targets};
use crate::spec::{
    ABOUT, About, Argument, CommandSpec, Handler, KEY, Kind, Secrets, argument, help, many, row,
};

const FAMILY: About =
    About { categories: &["@slow"], group: "server", cluster_version: RELEASE_0_1_3, ..ABOUT };

const OPERATION: &[Argument] = &[
    argument("verb", Kind::String),
    KEY,
    VALUE,
    argument("flags", Kind::Integer),
    argument("index", Kind::Integer),
    argument("session", Kind::String),
];
const KEYS: About = About {
    flags: &[Flag::Write, Flag::NoScript],
    categories: &["@write", "@string", "@slow"],
    keys: &[KeySpec::range(3, -1, 6, KeyUse::ReadUpdate)],
    complexity: "O(N) where N is the number of keys",
    arguments: &[many(argument("operation", Kind::Block(OPERATION)))],
    role: Role::UsesKeysByVerb,
    // That depends on the verbs; see `each_needed_value`.
    needs_values: Some(|_| false),
    ..FAMILY
};

const ID: Argument = argument("id", Kind::String);
const SESSION: About = About {
    flags: KEYS.flags,
    categories: &["@write", "@slow"],
    role: Role::UsesConsulSession,
    reach: Reach::Also(Target::RootLease),
    targets: Targets::None,
    ..FAMILY
};
const CATALOG: About = About {
    flags: &[Flag::NoScript],
    categories: &["@slow", "@dangerous"],
    arguments: &[argument("message", Kind::String)],
    role: Role::WritesCatalog,
    // The headers of a check may have credentials.
    secrets: Some(Secrets::From(2)),
    ..SESSION
};

pub(crate) const ROWS: &[CommandSpec] = &[
    row("consul", -2, Handler::Subcommand, FAMILY)
        .summary("Commands for the keys and the sessions of Consul's clients.")
        .complexity("Depends on the subcommand.")
        .parent_of(CONSUL_ROWS),
    row("catalog", -2, Handler::Subcommand, FAMILY)
        .summary("Commands for the services and the checks of Consul's clients.")
        .complexity("Depends on the subcommand.")
        .parent_of(CATALOG_ROWS),
];

const CONSUL_ROWS: &[CommandSpec] = &[
    row("consul|txn", -8, Handler::Alone(transact), KEYS)
        .summary("Executes all operations, or none.")
        .growth(Growth::Unless(|args, keys| {
            operations(args).is_ok_and(|all| {
                let stores = all.iter().filter(|it| it.needs_memory());
                shortens_keys(keys, stores.map(|it| (it.key.as_bytes(), &*it.value)))
            })
        }))
        .flags(&[Flag::Write, Flag::DenyOom, Flag::NoScript]),
    row("consul|remove", -8, Handler::Alone(remove), KEYS)
        .summary("Like TXN, for operations that remove keys or locks and need no free memory.")
        .growth(Growth::Never),
    row("consul|create", 4, Handler::Alone(create), SESSION)
        .summary("Creates a session.")
        .flags(&[Flag::Write, Flag::DenyOom, Flag::NoScript])
        .arguments(&[argument("message", Kind::String), argument("address", Kind::String)]),
    row("consul|renew", 3, Handler::Alone(renew), SESSION)
        .growth(Growth::Never)
        .summary("Restarts the TTL of a session.")
        .arguments(&[ID]),
    row("consul|destroy", 4, Handler::Alone(destroy), SESSION)
        .growth(Growth::Never)
        .summary("Ends a session, if the user may write its keys.")
        .complexity(KEYS.complexity)
        .arguments(&[ID, argument("user", Kind::String)]),
    row("consul|help", 2, Handler::Answer(|_, reply| help(CONSUL_ROWS, reply)), FAMILY)
        .summary("Lists the subcommands.")
        .flags(&[Flag::Loading, Flag::Stale]),
];

const CATALOG_ROWS: &[CommandSpec] = &[
    row("catalog|register", 3, Handler::Alone(register), CATALOG)
        .summary("Stores a node, a service and checks.")
        .flags(&[Flag::DenyOom, Flag::NoScript]),
    row("catalog|update", 3, Handler::Alone(update), CATALOG)
        .growth(Growth::Never)
        .summary("Sets the status of a check, or removes a node, a service or a check."),
    row("catalog|list", 2, Handler::Read(list), FAMILY)
        .summary("Returns the encoded nodes, services and checks.")
        .flags(&[Flag::ReadOnly, Flag::NoScript])
        .categories(&["@read", "@slow"])
        .complexity("O(N) where N is the size of the catalog"),
    row("catalog|help", 2, Handler::Answer(|_, reply| help(CATALOG_ROWS, reply)), FAMILY)
        .summary("Lists the subcommands.")
        .flags(&[Flag::Loading, Flag::Stale]),
];

fn operations(args: Arguments<'_>) -> Checked<Vec<Operation<'_>>> {
    if args.len() > 2 + CONSUL_OPERATIONS_MAX * OPERATION.len() {
        return Err(Words("ERR the transaction has more than 16384 operations; split it"));
    }
    Operation::parse_all(args).ok_or(Words("ERR syntax error"))
}

fn transact(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    apply(Write::Transaction(&operations(args)?), keys, reply)
}

fn remove(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let operations = operations(args)?;
    if operations.iter().any(Operation::needs_memory) {
        return Err(Words("ERR an operation stores a value; use CONSUL TXN"));
    }
    apply(Write::Transaction(&operations), keys, reply)
}

fn create(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    apply(Write::Create { session: args.get(2), caller: args.get(3) }, of_port(keys)?, reply)
}

fn renew(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    apply(Write::Renew(args.get(2)), of_port(keys)?, reply)
}

fn destroy(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    apply(Write::Destroy { id: args.get(2), user: args.get(3) }, of_port(keys)?, reply)
}

fn register(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    apply(Write::Register(args.get(2)), keys, reply)
}

fn update(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    apply(Write::Update(args.get(2)), keys, reply)
}

fn list(_: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    reply.bulk(&keys.catalog().ok_or(Words("ERR CATALOG LIST is not allowed in a log entry"))?);
    Ok(())
}

/// Checks that the command comes from the Consul port, so that its user and address can be trusted.
fn of_port(keys: &mut dyn KeyspaceMut) -> Checked<&mut dyn KeyspaceMut> {
    let refusal = Words("ERR sessions are available only on the port of --consul-listen");
    if keys.database() == CONSUL { Ok(keys) } else { Err(refusal) }
}

fn apply(write: Write<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    match keys.apply_consul(write) {
        Ok(result) => reply.bulk(&result),
        Err(error) => reply.error(error.replace(['\r', '\n'], " ").as_bytes()),
    }
    Ok(())
}
