//! Predicts the values that a request reads, so that cold ones can be fetched ahead. A wrong
//! prediction only costs time.

use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::command::{Call, Command, Expected, Op};
use kvorum_protocol::limits::{CONSUL_TREE_OPERATIONS_MAX, PAGE_BYTES_MAX, REPLY_BYTES_MAX};
use kvorum_protocol::request::{Read, Request};
use kvorum_protocol::resp::{Args, Arguments};

use crate::consul::{Operation, Verb};
use crate::data::range::ListOptions;
use crate::spec::traits::Role;
use crate::table::resolve;

/// Some values of one database.
#[derive(Clone, Copy, Debug)]
pub enum Needed<'a> {
    /// The value of a key.
    Key(&'a [u8]),
    /// The first strings with a prefix, in the order of their keys.
    Range {
        /// The start of their keys.
        prefix: &'a [u8],
        /// The key after which they start.
        after: Option<&'a [u8]>,
        /// The limit of their number.
        count_max: usize,
        /// Whether the collections in between count towards that limit.
        counts_collections: bool,
        /// They end with the key and the value that reach this total size.
        bytes_soft: usize,
    },
    /// The next page of `CHANGES READ`, in any database.
    Changes,
}

impl Needed<'_> {
    /// Returns the strings with a prefix that fit in a reply.
    #[must_use]
    pub fn tree(prefix: &str) -> Needed<'_> {
        Needed::Range {
            prefix: prefix.as_bytes(),
            after: None,
            count_max: usize::MAX,
            counts_collections: false,
            bytes_soft: REPLY_BYTES_MAX,
        }
    }
}

/// Calls `each` with the values that a request needs, and their database.
#[inline]
pub fn each_needed_value(
    request: &Request<'_>,
    args: &mut Args,
    each: &mut dyn FnMut(u8, Needed<'_>),
) {
    match *request {
        Request::Read(Read::Get(key)) => each(0, Needed::Key(key)),
        Request::Read(Read::GetMany(keys)) => keys.iter().for_each(|key| each(0, Needed::Key(key))),
        Request::Read(Read::Call(call)) | Request::Write(Command { op: Op::Call(call), .. }) => {
            of_call(call, args, each)
        }
        Request::Read(Read::Transaction(all))
        | Request::Write(Command { op: Op::Transaction(all), .. }) => {
            let compared = all.checks().filter(|it| matches!(it.expected, Expected::Value(_)));
            compared.for_each(|check| each(check.database, Needed::Key(check.key)));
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
        row.needed_values(args).for_each(|key| each(Needed::Key(key)));
        match row.name {
            "list" => listed_values(args).into_iter().for_each(each),
            "changes|read" => each(Needed::Changes),
            "consul|txn" | "consul|remove" => {
                let operations = Operation::parse_all(args).unwrap_or_default();
                let reads = operations.iter().filter(|it| it.verb.reads_value());
                reads.for_each(|it| each(Needed::Key(it.key.as_bytes())));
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
