//! `LIST`: paginated, ordered listing of keys by prefix.

use std::ops::ControlFlow;

use kvorum_protocol::cluster_version::{COMMANDS, ETCD, NEWEST, Rules, STREAMS};
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::{PAGE_BYTES_MAX, PAGE_KEYS_MAX};
use kvorum_protocol::resp::{Args, Arguments, Reply, Version};

use super::databases::READ_SLOW;
use crate::admin::diagnosis::memory_usage;
use crate::command_error::{Checked, CommandError};
use crate::keyspace::{Keyspace, Target};
use crate::spec::flag::Flag;
use crate::spec::traits::Reach;
use crate::spec::{CommandSpec, Handler, Kind, argument, optional, row, token};
use crate::words::{integer, is};

pub(crate) const ROWS: &[CommandSpec] = &[row("list", -2, Handler::Read(list), READ_SLOW)
    .summary("Returns keys that begin with a prefix, in order and page by page.")
    .reach(Reach::Also(Target::AllKeys))
    .flags(&[Flag::ReadOnly, Flag::KeyPrefix])
    .since("8.4.0")
    .complexity("O(log(N)+M) where N is the number of keys and M that of the page")
    .arguments(&[
        argument("prefix", Kind::String),
        optional(token("LIMIT", "count", Kind::Integer)),
        optional(token("AFTER", "key", Kind::String)),
        optional(token("WITHVALUES", "withvalues", Kind::PureToken)),
        optional(token("WITHTYPES", "withtypes", Kind::PureToken)),
        optional(token("WITHSIZES", "withsizes", Kind::PureToken)),
    ])
    .options_version(|args| {
        let has = |option| args.from(2).any(|word| is(word, option));
        match () {
            () if has("WITHSIZES") => ETCD,
            () if has("WITHTYPES") => STREAMS,
            () => COMMANDS,
        }
    })];

/// Returns whether a call is a `LIST`, which is slow while the keys are unordered.
#[must_use]
pub fn lists_keys(call: Call<'_>) -> bool {
    call.iter().next().is_some_and(|name| is(name, "list"))
}

/// The keys that a `LIST` asks for.
pub struct ListedPage<'a> {
    /// Their prefix.
    pub prefix: &'a [u8],
    /// They sort after this key.
    pub after: Option<&'a [u8]>,
    /// The limit of their number.
    pub limit: usize,
}

/// Returns the page of a call, if it is a valid `LIST`.
pub fn listed_page<'a>(call: Call<'a>, args: &'a mut Args) -> Option<ListedPage<'a>> {
    let args = lists_keys(call).then(|| args.load(call)).filter(|args| args.len() >= 2)?;
    let ListOptions { limit, after, .. } = ListOptions::parse(args, NEWEST).ok()?;
    Some(ListedPage { prefix: args.get(1), after, limit })
}

pub(crate) struct ListOptions<'a> {
    pub limit: usize,
    pub after: Option<&'a [u8]>,
    pub has_values: bool,
    pub has_types: bool,
    has_sizes: bool,
}

impl ListOptions<'_> {
    pub(crate) fn parse(args: Arguments<'_>, cluster_version: u16) -> Checked<ListOptions<'_>> {
        let (mut limit, mut after, mut has_values) = (PAGE_KEYS_MAX, None, false);
        let (mut words, mut has_types, mut has_sizes) = (args.from(2), false, false);
        while let Some(option) = words.next() {
            if is(option, "WITHVALUES") {
                has_values = true;
                continue;
            }
            if is(option, "WITHTYPES") && Rules::of(cluster_version).lists_types {
                has_types = true;
                continue;
            }
            if is(option, "WITHSIZES") && Rules::of(cluster_version).lists_sizes {
                has_sizes = true;
                continue;
            }
            let value = words.next().ok_or(CommandError::Syntax)?;
            if is(option, "LIMIT") {
                let count = usize::try_from(integer(value)?).ok().filter(|count| *count > 0);
                limit = limit.min(count.ok_or(CommandError::Words("ERR LIMIT must be positive"))?);
            } else if is(option, "AFTER") {
                after = Some(value);
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(ListOptions { limit, after, has_values, has_types, has_sizes })
    }
}

/// Replies with whether more keys follow, the version that was read, and the keys. `WITHVALUES`
/// adds each key's version and value, `WITHTYPES` its type, and `WITHSIZES` its memory usage.
fn list(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let ListOptions { limit, after, has_values, has_types, has_sizes } =
        ListOptions::parse(args, reply.cluster_version)?;
    let (mut page, mut count, mut has_more) = (Vec::new(), 0, false);
    keys.range(args.get(1), after, &mut |key, found| {
        let value_len = match found.value.string_len() {
            _ if !has_values => 0,
            Some(len) => len,
            None if has_types => 0,
            // Without its type, a collection would look like an empty string.
            None => return ControlFlow::Continue(()),
        };
        let bytes = key.len() + value_len;
        has_more = count == limit || count > 0 && page.len() + bytes > PAGE_BYTES_MAX;
        if has_more {
            return ControlFlow::Break(());
        }
        count += 1;
        let mut page = Reply::new(&mut page, Version::Resp3);
        page.bulk(key);
        if has_values {
            page.unsigned(found.version.0);
            page.bulk(found.value.as_string().unwrap_or_default());
        }
        if has_types {
            page.bulk(found.value.type_name().as_bytes());
        }
        if has_sizes {
            page.unsigned(memory_usage(key, found));
        }
        ControlFlow::Continue(())
    });
    let mut head = Vec::new();
    let mut print = Reply::new(&mut head, Version::Resp3);
    print.unsigned(u64::from(has_more));
    print.unsigned(keys.version().0);
    let words_per_key =
        1 + 2 * usize::from(has_values) + usize::from(has_types) + usize::from(has_sizes);
    reply.printed_array(2 + count * words_per_key, &[&head, &page]);
    Ok(())
}
