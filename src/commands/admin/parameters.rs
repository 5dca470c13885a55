//! Redis's tuning parameters, which have no counterpart in kvorum. Libraries and deployment tools
//! set them, so a node validates and remembers their values. None of them has an effect, so a
//! value that would tighten a limit is refused.

use kvorum_protocol::size;

use crate::stats::facts::LocalSettings;
use crate::words::{integer, is};

#[derive(Clone, Copy)]
enum Type {
    Integer,
    Count,
    Memory,
    /// A limit that is 0 for none, or at least this. The text is the error for a lower one.
    Unenforced(u64, &'static str),
    /// One of these words, and the error for any other.
    Choice(&'static [&'static str], &'static str),
    SavePoints,
}

const SWITCH: Type = Type::Choice(&["yes", "no"], "argument must be 'yes' or 'no'");

const SANITIZING: Type = Type::Choice(
    &["no", "yes", "clients"],
    "argument(s) must be one of the following: no, yes, clients",
);

const SCRIPT_TIME: Type =
    Type::Unenforced(5000, "scripts are limited by steps, not by time; set script-steps-max");

const QUERY_BUFFER: Type = Type::Unenforced(
    1 << 30,
    "requests are limited by --value-bytes-max and --transaction-bytes-max; set those",
);

const CLIENT_MEMORY: Type =
    Type::Unenforced(u64::MAX, "unread replies are limited by client-output-max; set that");

/// The names, type and default value of each parameter.
const PARAMETERS: &[(&[&str], Type, &str)] = &[
    (&["activedefrag"], SWITCH, "no"),
    (&["activerehashing"], SWITCH, "yes"),
    (&["aof-use-rdb-preamble"], SWITCH, "yes"),
    (&["auto-aof-rewrite-min-size"], Type::Memory, "67108864"),
    (&["auto-aof-rewrite-percentage"], Type::Count, "100"),
    (&["busy-reply-threshold", "lua-time-limit"], SCRIPT_TIME, "5000"),
    (&["client-query-buffer-limit"], QUERY_BUFFER, "1073741824"),
    (&["dynamic-hz"], SWITCH, "yes"),
    (&["hash-max-listpack-entries", "hash-max-ziplist-entries"], Type::Count, "128"),
    (&["hash-max-listpack-value", "hash-max-ziplist-value"], Type::Memory, "64"),
    (&["hll-sparse-max-bytes"], Type::Memory, "3000"),
    (&["hz"], Type::Count, "10"),
    (&["latency-tracking"], SWITCH, "yes"),
    (&["lazyfree-lazy-eviction"], SWITCH, "yes"),
    (&["lazyfree-lazy-expire"], SWITCH, "yes"),
    (&["lazyfree-lazy-server-del"], SWITCH, "yes"),
    (&["lazyfree-lazy-user-del"], SWITCH, "yes"),
    (&["lazyfree-lazy-user-flush"], SWITCH, "yes"),
    (&["lfu-decay-time"], Type::Count, "1"),
    (&["lfu-log-factor"], Type::Count, "10"),
    (&["list-compress-depth"], Type::Count, "0"),
    (&["list-max-listpack-size", "list-max-ziplist-size"], Type::Integer, "-2"),
    (&["maxmemory-clients"], CLIENT_MEMORY, "0"),
    (&["maxmemory-samples"], Type::Count, "5"),
    (&["rdbcompression"], SWITCH, "no"),
    (&["repl-backlog-size"], Type::Memory, "1048576"),
    (&["repl-ping-replica-period", "repl-ping-slave-period"], Type::Count, "10"),
    (&["sanitize-dump-payload"], SANITIZING, "yes"),
    (&["save"], Type::SavePoints, ""),
    (&["set-max-intset-entries"], Type::Count, "512"),
    (&["set-max-listpack-entries"], Type::Count, "128"),
    (&["set-max-listpack-value"], Type::Memory, "64"),
    (&["stop-writes-on-bgsave-error"], SWITCH, "no"),
    (&["stream-node-max-bytes"], Type::Memory, "4096"),
    (&["stream-node-max-entries"], Type::Count, "100"),
    (&["zset-max-listpack-entries", "zset-max-ziplist-entries"], Type::Count, "128"),
    (&["zset-max-listpack-value", "zset-max-ziplist-value"], Type::Memory, "64"),
];

/// The most numbers in the value of `save`.
const SAVE_NUMBERS_MAX: usize = 64;

/// Returns each name of each tuning parameter, with its current value.
pub(super) fn values(settings: &LocalSettings) -> impl Iterator<Item = (&'static str, String)> {
    PARAMETERS.iter().flat_map(|(names, _, default)| {
        let value = settings.tuning.get(names[0]).map_or(*default, String::as_str);
        names.iter().map(move |name| (*name, value.to_owned()))
    })
}

/// Returns the first name and the normalized value of a tuning parameter, or `None` for another
/// name.
pub(super) fn parse(
    name: &str,
    value: &[u8],
) -> Result<Option<(&'static str, String)>, &'static str> {
    let Some((names, kind, _)) = PARAMETERS.iter().find(|(names, ..)| names.contains(&name)) else {
        return Ok(None);
    };
    let value = match (*kind, value) {
        (Type::Integer, _) => number(value)?.to_string(),
        (Type::Count, _) => count::<u64>(value)?.to_string(),
        (Type::Unenforced(..), b"0%") => "0".to_owned(),
        (Type::Unenforced(_, error), [.., b'%']) => return Err(error),
        (Type::Unenforced(least, error), _) => match memory(value)? {
            limit if (1..least).contains(&limit) => return Err(error),
            limit => limit.to_string(),
        },
        (Type::Memory, _) => memory(value)?.to_string(),
        (Type::Choice(words, error), _) => {
            (*words.iter().find(|word| is(value, word)).ok_or(error)?).to_owned()
        }
        (Type::SavePoints, _) => save_points(value).ok_or("Invalid save parameters")?,
    };
    Ok(Some((names[0], value)))
}

pub(super) fn number(value: &[u8]) -> Result<i64, &'static str> {
    integer(value).map_err(|_| "argument couldn't be parsed into an integer")
}

pub(super) fn count<T: TryFrom<i64>>(value: &[u8]) -> Result<T, &'static str> {
    T::try_from(number(value)?).map_err(|_| "argument must not be negative")
}

pub(super) fn memory(value: &[u8]) -> Result<u64, &'static str> {
    str::from_utf8(value).ok().and_then(size::parse).ok_or("argument must be a memory value")
}

/// Normalizes pairs of seconds and changes.
fn save_points(value: &[u8]) -> Option<String> {
    let words = str::from_utf8(value).ok()?.split_ascii_whitespace().take(SAVE_NUMBERS_MAX + 1);
    let numbers = words.map(|word| word.parse::<u64>().ok().map(|number| number.to_string()));
    let numbers = numbers.collect::<Option<Vec<_>>>()?;
    numbers.len().is_multiple_of(2).then(|| numbers.join(" "))
}
