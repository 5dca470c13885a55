//! Converts persistence, memory, limits and logging.

use kvorum_commands::EvictionPolicy;

use std::path::Path;

use kvorum_protocol::Notices;
use kvorum_protocol::limits::{DATABASES, VALUE_BYTES_MAX};

use super::Conversion;
use super::source::{ConvertError, Directives};

/// The upper bound of `connections_max`.
const CONNECTIONS_MAX: u32 = 1_000_000;

const LOG_LEVELS: [(&str, &str); 5] = [
    ("debug", "trace"),
    ("verbose", "debug"),
    ("notice", "info"),
    ("warning", "warn"),
    ("nothing", "error"),
];

pub(super) fn convert(
    directives: &mut Directives,
    conversion: &mut Conversion,
) -> Result<(), ConvertError> {
    persistence(directives, conversion)?;
    memory(directives, conversion)?;
    limits(directives, conversion)?;
    notifications(directives, conversion)?;
    if let Some(level) = directives.take("loglevel") {
        conversion.set("log_level", level.choice(&LOG_LEVELS)?);
    }
    if let Some(format) = directives.take("log-format") {
        match format.choice(&[
            ("legacy", Some("text")),
            ("json", Some("json")),
            ("logfmt", None),
        ])? {
            Some(name) => conversion.set("log_format", name),
            None => conversion.lacks(&format, "`log_format` is \"text\" or \"json\""),
        }
    }
    Ok(())
}

fn persistence(
    directives: &mut Directives,
    conversion: &mut Conversion,
) -> Result<(), ConvertError> {
    if let Some(directory) = directives.take("dir") {
        // Redis may still be running in its own directory.
        let data = match &directives.directory {
            packaged if packaged.starts_with("/var/lib") => Path::new("/var/lib/kvorum").into(),
            other => other.join("kvorum-data"),
        };
        let data = data.display().to_string();
        let note = format!("{data} starts empty; load Redis's data with `kvorum import`");
        conversion.differs(&directory, note);
        conversion.set("data", data);
    }
    let has_log = directives.take("appendonly").map(|it| it.switch()).transpose()?;
    let policy = directives.take("appendfsync");
    let choices = [("always", "always"), ("everysec", "1000"), ("no", "never")];
    let fsync = policy.as_ref().map_or(Ok("1000"), |it| it.choice(&choices))?;
    if has_log != Some(true) {
        policy.inspect(|it| conversion.omits(it, "it has no effect without `appendonly yes`"));
        conversion.differs(
            "appendonly",
            "it is off, but kvorum syncs every write to its log before it replies; for the \
             speed of memory, set fsync = \"replicated\" with three nodes, or \"1000\" for a cache",
        );
        return Ok(());
    }
    conversion.set("fsync", fsync);
    if fsync != "always" {
        conversion.differs(
            "appendfsync",
            "as in Redis, a power cut can lose acknowledged writes; with three nodes, fsync = \
             \"replicated\" loses none unless all three lose power, and \"always\" loses none",
        );
    }
    Ok(())
}

fn memory(directives: &mut Directives, conversion: &mut Conversion) -> Result<(), ConvertError> {
    let limit = directives.take("maxmemory").map_or(Ok(0), |it| it.size())?;
    if limit > 0 {
        conversion.set("memory_max", size(limit));
    }
    if let Some(policy) = directives.take("maxmemory-policy") {
        let evict = policy.choice(&EvictionPolicy::ALL.map(|it| (it.word(), it.name())))?;
        match limit {
            0 => conversion.omits(&policy, "nothing is evicted without maxmemory"),
            _ => conversion.set("evict", evict),
        }
    }
    if let Some(clients) = directives.take("maxmemory-clients") {
        let bytes = match clients.text()?.strip_suffix('%') {
            None => clients.size()?,
            Some(percent) => {
                let percent = |_: &str| percent.parse::<u64>().ok().filter(|it| *it <= 100);
                limit / 100 * clients.parse("a percentage up to 100%", percent)?
            }
        };
        match bytes {
            0 => {
                conversion.omits(&clients, "`client_output_max` limits the replies of all clients")
            }
            _ => conversion.set("client_output_max", size(bytes)),
        }
    }
    Ok(())
}

fn limits(directives: &mut Directives, conversion: &mut Conversion) -> Result<(), ConvertError> {
    let count = |word: &str| word.parse::<u32>().ok().filter(|count| *count > 0);
    if let Some(clients) = directives.take("maxclients") {
        let clients_max = clients.parse("a positive number", count)?;
        if clients_max > CONNECTIONS_MAX {
            conversion.differs(&clients, format!("lowered to kvorum's limit, {CONNECTIONS_MAX}"));
        }
        conversion.set("connections_max", clients_max.min(CONNECTIONS_MAX));
    }
    if let Some(databases) = directives.take("databases") {
        match databases.parse("a positive number", count)? <= DATABASES.into() {
            true => conversion.omits(&databases, "kvorum always has 16 databases"),
            false => conversion.lacks(&databases, format!("kvorum has {DATABASES} databases")),
        }
    }
    let max = VALUE_BYTES_MAX as u64;
    let Some(bulk) = directives.take("proto-max-bulk-len") else {
        let note = format!("values are limited to {} instead of 512mb", size(max));
        conversion.differs("proto-max-bulk-len", note);
        return Ok(());
    };
    let bytes = bulk.size()?;
    if bytes == 0 {
        return Err(bulk.error("expected a size such as 512mb"));
    }
    if bytes > max {
        conversion.differs(&bulk, format!("lowered to kvorum's limit, {}", size(max)));
    }
    conversion.set("value_bytes_max", size(bytes.min(max)));
    Ok(())
}

fn notifications(
    directives: &mut Directives,
    conversion: &mut Conversion,
) -> Result<(), ConvertError> {
    let Some(events) = directives.take_set("notify-keyspace-events") else { return Ok(()) };
    let is_known = |letter: &char| Notices::read(letter.to_string().as_bytes()).is_some();
    let (known, unknown): (String, String) = events.text()?.chars().partition(is_known);
    if !unknown.is_empty() {
        conversion.lacks(&events, format!("kvorum has no events of the classes {unknown}"));
    }
    conversion.set("notify_keyspace_events", known);
    Ok(())
}

/// Formats a size with the largest unit that divides it.
fn size(bytes: u64) -> String {
    let units = [(30, "gb"), (20, "mb"), (10, "kb")];
    let unit = units.into_iter().find(|(bits, _)| bytes.trailing_zeros() >= *bits);
    unit.map_or_else(|| bytes.to_string(), |(bits, unit)| format!("{}{unit}", bytes >> bits))
}
