//! Predicts the values that a request reads, so that cold ones can be fetched ahead. A wrong
//! prediction only costs time.

use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::command::{Call, Command, Expected, Op};
use kvorum_protocol::limits::{CONSUL_TREE_OPERATIONS_MAX, PAGE_BYTES_MAX};
use kvorum_protocol::request::{Read, Request};
use kvorum_protocol::resp::{Args, Arguments};

use crate::consul::{Operation, Verb};
use crate::data::range::ListOptions;
use crate::spec::needed::{Needed, Part};
use crate::spec::traits::Role;
use crate::table::resolve;

/// Calls `each` with the values that a request needs, and their database.
#[inline]
pub fn each_needed_value(
    request: &Request<'_>,
    args: &mut Args,
    each: &mut dyn FnMut(u8, Needed<'_>),
) {
    match *request {
        Request::Read(Read::Get(key)) => each(0, Needed::string(key)),
        Request::Read(Read::GetMany(keys)) => {
            keys.iter().for_each(|key| each(0, Needed::string(key)))
        }
        Request::Read(Read::Call(call)) | Request::Write(Command { op: Op::Call(call), .. }) => {
            of_call(call, args, each)
        }
        Request::Read(Read::Transaction(all))
        | Request::Write(Command { op: Op::Transaction(all), .. }) => {
            let compared = all.checks().filter(|it| matches!(it.expected, Expected::Value(_)));
            compared.for_each(|check| each(check.database, Needed::string(check.key)));
            all.calls(true).chain(all.calls(false)).for_each(|call| of_call(call, args, each));
        }
        _ => {}
    }
}

fn of_call(call: Call<'_>, args: &mut Args, each: &mut dyn FnMut(u8, Needed<'_>)) {
    let mut args = args.load(call);
    let mut each = |needed: Needed<'_>| each(call.database(), needed);
    while let Ok(row) = resolve(args) {
        if row.about.role == Role::RunsAsUser {
            args = args.rest(3);
            continue;
        }
        row.needed_values(args).for_each(&mut each);
        match row.name {
            "list" => listed_values(args).into_iter().for_each(each),
            "changes|read" => each(Needed::Changes),
            "consul|txn" | "consul|remove" => {
                let operations = Operation::parse_all(args).unwrap_or_default();
                for Operation { verb, key, value, .. } in &operations {
                    match verb {
                        _ if verb.returns_value() => each(Needed::string(key.as_bytes())),
                        _ if verb.stores_value() => {
                            each(Needed::Key(key.as_bytes(), Part::Compared(value)));
                        }
                        _ => {}
                    }
                }
                let trees = operations.iter().filter(|it| it.verb == Verb::GetTree);
                trees.take(CONSUL_TREE_OPERATIONS_MAX).for_each(|it| each(Needed::tree(&it.key)));
            }
            _ => {}
        }
        return;
    }
}

/// Returns the page of a `LIST`, if it has values.
fn listed_values(args: Arguments<'_>) -> Option<Needed<'_>> {
    let ListOptions { limit, after, has_values, has_types, .. } =
        ListOptions::parse(args, NEWEST).ok()?;
    has_values.then(|| Needed::Range {
        prefix: args.get(1),
        after,
        count_max: limit,
        counts_collections: has_types,
        bytes_soft: PAGE_BYTES_MAX,
    })
}
