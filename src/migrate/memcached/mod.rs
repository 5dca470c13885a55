//! Copies the items of a running memcached, with their flags and TTLs.
//!
//! The keys are first listed into a temporary file. A slow target thus cannot stall the source's
//! crawler, which also frees expired items, and nothing is written unless the list is complete.

mod source;

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Seek as _, Write as _};
use std::time::{Duration, Instant};

use kvorum_client::Client;
use kvorum_protocol::limits::DATABASES;

use crate::groups::server_info;
use crate::ports::{FLAGS_BYTES, Options, Port, check_memory};
use crate::redis::{Endpoint, Error};
use crate::target::{Counts, Mode, Target, key_memory};
use crate::{Notify, unix_time_ms};
use kvorum_formats::Name;
use source::{Fetched, Listed, Source};

/// The limits of the items that are read in one round trip.
const PAGE_ITEMS: usize = 128;
const PAGE_BYTES: usize = 1 << 20;

const PORT: Port = Port { name: "Memcached", database_default: DATABASES - 1 };

/// The result of a copy. Each listed item is in one of the counts.
#[derive(Clone, Copy, Debug, Default)]
pub struct Summary {
    /// The items that the target has received.
    pub counts: Counts,
    /// The items that expired, or were deleted or evicted, before they were read.
    pub gone: u64,
    /// The items that a client has to compute again.
    pub stale: u64,
    /// The items that cannot be read or stored. Each was reported.
    pub unsupported: u64,
    /// Whether the source took writes during the copy.
    pub has_changed: bool,
}

/// Copies all items. `progress` receives the number of items so far, and their total.
///
/// # Errors
/// Either side failed, or the target cannot take the items. The copy can be repeated.
pub fn copy(
    endpoint: &Endpoint,
    client: &Client,
    options: Options,
    notify: Notify<'_>,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Summary, Error> {
    let mut source = Source::connect(endpoint)?;
    let writes = source.writes()?;
    let mut target = PORT.connect(client)?;
    if options.is_dry_run {
        target = target.with_mode(Mode::DryRun { keeps_existing: true });
        target.rehearse(false)?;
    }
    let database = PORT.database(client, options.database, notify)?;
    let (list, total) = list(&mut source, &target, database, options, notify)?;
    if options.replaces {
        target.command(database, &[b"MCFLUSH"])?;
    }
    let stored =
        store(list, &mut source, &mut target, database, notify, &mut |at| progress(at, total));
    let summary =
        stored.map_err(|error| Error::fatal(format!("the import is incomplete: {error}")))?;
    target.capacity().check_evictions(
        target.groups(),
        |it| it == database,
        options.ignores_memory_max,
        |it| notify(&it),
    )?;
    Ok(Summary { has_changed: source.writes()? != writes, ..summary })
}

/// Returns the source's dump and the number of its items. Checks that they fit in the target.
fn list(
    source: &mut Source,
    target: &Target,
    database: u8,
    options: Options,
    notify: Notify<'_>,
) -> Result<(File, u64), Error> {
    let mut file = BufWriter::new(tempfile::tempfile().map_err(spool_error)?);
    let (mut items, mut needed) = (0, 0);
    source.dump(notify, |line, Listed { key, has_ttl, value_bytes }| {
        items += 1;
        if value_bytes <= target.limits().value_bytes_max {
            // The dump does not show which items have flags.
            needed += key_memory(&key, has_ttl, value_bytes as u64) + FLAGS_BYTES;
        }
        writeln!(file, "{line}").map_err(spool_error)
    })?;
    check_memory(target, database, needed, options, notify)?;
    // Seeking flushes the buffer.
    file.rewind().map_err(spool_error)?;
    Ok((file.into_parts().0, items))
}

fn store(
    list: File,
    source: &mut Source,
    target: &mut Target,
    database: u8,
    notify: Notify<'_>,
    progress: &mut dyn FnMut(u64),
) -> Result<Summary, Error> {
    // The source reports TTLs, and the target expires keys, so only the target's clock matters.
    let (time, start) = (time_of(&target.groups().clients()[0])?, Instant::now());
    let (mut lines, limits) = (BufReader::new(list).lines().peekable(), target.limits());
    let (mut summary, mut done) = (Summary::default(), 0);
    while lines.peek().is_some() {
        let (page, now) = (next_page(&mut lines)?, (time + start.elapsed()).as_secs());
        let fetched = source.fetch(&page, limits.value_bytes_max)?;
        for (Listed { key, .. }, fetched) in page.iter().zip(fetched) {
            let mut skip = |cause: &str| {
                summary.unsupported += 1;
                notify(&format!("skipped: key {}: {cause}", Name(key)));
            };
            match fetched {
                Fetched::Gone => summary.gone += 1,
                Fetched::Stale => summary.stale += 1,
                Fetched::Unsupported(cause) => skip(&cause),
                Fetched::Item { .. } if key.len() > limits.key_bytes_max => {
                    skip("it exceeds the target's --key-bytes-max");
                }
                Fetched::Item { value, flags, ttl } => {
                    let expiry = ttl.map_or(0, |ttl| now + ttl);
                    let [flags, expiry] =
                        [flags.into(), expiry].map(|it| it.to_string().into_bytes());
                    target.key_command(
                        database,
                        &[b"MCSET", key, &value, b"FLAGS", &flags, b"EXPIRY", &expiry, b"ADD"],
                    )?;
                }
            }
        }
        done += page.len() as u64;
        progress(done);
    }
    target.flush()?;
    Ok(Summary { counts: target.counts(), ..summary })
}

fn next_page(lines: impl Iterator<Item = io::Result<String>>) -> Result<Vec<Listed>, Error> {
    let (mut page, mut bytes) = (Vec::new(), 0_usize);
    for line in lines.take(PAGE_ITEMS) {
        let listed = Listed::parse(&line.map_err(spool_error)?).expect("it was parsed before");
        bytes = bytes.saturating_add(listed.value_bytes);
        page.push(listed);
        if bytes >= PAGE_BYTES {
            break;
        }
    }
    Ok(page)
}

/// Returns the Unix time of the leader, or that of this machine if it is not available.
fn time_of(client: &Client) -> Result<Duration, Error> {
    let time = client.leader()?.and_then(|it| server_info(client, &it, "server_time_usec:"));
    Ok(Duration::from_micros(time.unwrap_or_else(|| 1000 * unix_time_ms())))
}

fn spool_error(error: io::Error) -> Error {
    Error::fatal(format!("cannot keep the list of keys in a temporary file: {error}; check TMPDIR"))
}
