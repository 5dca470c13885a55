//! `kvorum export`: a point-in-time copy of all keys, by default as JSON lines.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Instant, SystemTime};

use kvorum_bucket::{Address, Upload};
use kvorum_client::{Connection, Reply, RequestId, Value};
use kvorum_commands::{ExportCommand, ExportOptions, code_of_refusal};
use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::shards::Map;
use kvorum_protocol::{ErrorCode, LogTimeMs, Request};
use kvorum_storage::snapshot::{Export, Reader, Verified, verify_backup};

use super::export_rdb::{self, RedisVersion};
use super::{STANDARD, refuse_url};
use crate::Error;
use crate::backup::partial::{PartialFile, refuse_existing};
use crate::backup::{self, BackupError, SNAPSHOT_TIMEOUT, groups, refusal, stream};
use crate::downloads::{Downloads, address_of};
use crate::migrate::live::export::{self as following, FollowFlags};
use crate::migrate::live::{self, remote::RemoteFlags};
use crate::output::{Progress, warn};
use crate::server_error::ServerError;
use crate::servers::ClientFlags;
use crate::snapshot_file::FileOfDisk;

/// The size of an export is unknown in advance. This gives parts of 64 MiB, and allows 625 GiB.
const UPLOAD_BYTES_EXPECTED: u64 = 5000 * (64 << 20);

const OMITS_ETCD: &str = "an export omits the etcd keyspace; `kvorum backup` includes it";
pub(super) const OMITS_INDEXES: &str = "the file omits the search indexes; FT._DEFINITIONS returns \
    their commands, and `kvorum backup` and `kvorum export --to` include them";
pub(super) const OMITS_CONSUL: &str =
    "an export omits Consul's catalog and sessions; `kvorum backup` includes them";

/// Export all keys and values as JSON lines, as an RDB file, or to a running Redis
///
/// Writes a point-in-time copy of each group, one object per line: {"key":"k","value":"v"}. Bytes
/// that are not UTF-8 are base64-encoded in key_base64 or value_base64. A database other than 0 is
/// in "database", and an expiry time in "expires_at_ms". A Memcached item can have "flags" and
/// "stale", and a Consul key "flags". Locks and other leased keys are omitted unless
/// --include-leased is given. The etcd keyspace, and Consul's catalog and sessions, are always
/// omitted.
///
/// With --format rdb, it writes a file that Redis 7.0 and later and Valkey load, and warns about
/// data that the RDB format cannot represent. Arrays need --redis-version 8.8.
#[derive(Debug, clap::Args)]
pub(crate) struct ExportFlags {
    #[command(flatten)]
    pub(crate) client: ClientFlags,
    /// The format of the file
    #[arg(long, value_enum, default_value = "json")]
    format: Format,
    /// With --format rdb, the oldest release that must load the file [default: 7.0]
    #[arg(long, value_enum, value_name = "VERSION")]
    pub(super) redis_version: Option<RedisVersion>,
    /// Read the keys from this backup or snapshot instead of a server
    #[arg(long, value_name = "BACKUP")]
    pub(super) from: Option<PathBuf>,
    /// Also export locks and other leased keys, with the expiry time of their lease
    #[arg(long)]
    pub(super) include_leased: bool,
    /// Omit expires_at_ms, for programs that reject this field
    #[arg(long)]
    pub(super) no_expiry: bool,
    /// With --format rdb or --to, leave out the types that the destination cannot store
    #[arg(long, conflicts_with = "finish")]
    pub(crate) skip_unsupported: bool,
    /// The file or s3://BUCKET/KEY to write, which must not exist; - for standard output
    #[arg(required_unless_present_any = ["to", "finish"])]
    #[arg(conflicts_with_all = ["overwrite", "RemoteFlags"])]
    file: Option<PathBuf>,
    /// Copy to a running Redis 7.0 or later: redis[s]://[USER:PASSWORD@]HOST[:PORT]
    #[arg(long, value_name = "URL", conflicts_with_all = ["file", "format", "redis_version"])]
    to: Option<String>,
    /// With --to, allow a Redis that has data, and replace the keys with the same names
    #[arg(long)]
    pub(crate) overwrite: bool,
    /// With --to, export even if the keys do not seem to fit in Redis's maxmemory
    #[arg(long, conflicts_with = "file")]
    pub(crate) ignore_memory_max: bool,
    #[command(flatten)]
    pub(crate) following: FollowFlags,
    #[command(flatten)]
    pub(crate) remote: RemoteFlags,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Format {
    Json,
    Rdb,
}

pub(crate) fn export(flags: &ExportFlags) -> Result<(), Error> {
    match &flags.to {
        Some(url) if flags.following.follow => return following::follow(flags, url),
        Some(url) => return live::redis::export(flags, url),
        None if flags.following.finish => return following::finish(flags),
        None => {}
    }
    let path = flags.file.as_deref().expect("the argument is required");
    refuse_url(path, "--to")?;
    if flags.format == Format::Json && flags.redis_version.is_some() {
        let kind = clap::error::ErrorKind::ArgumentConflict;
        return Err(Error::Usage(clap::Error::raw(kind, "--redis-version needs --format rdb")));
    }
    if let Some(address) = address_of(path)? {
        return stream::upload(path, &address, |upload| {
            upload.expect(UPLOAD_BYTES_EXPECTED);
            write(flags, path, Sink::Upload(upload))
        });
    }
    if path == Path::new(STANDARD) {
        return write(flags, path, Sink::Standard);
    }
    refuse_existing(path)?;
    write(flags, path, Sink::File(PartialFile::create(path)?))
}

fn write(flags: &ExportFlags, path: &Path, sink: Sink) -> Result<(), Error> {
    let mut output = Output { sink, pairs: 0, progress: Progress::new("export", "pairs") };
    match flags.format {
        Format::Json if path.extension().is_some_and(|extension| extension == "rdb") => {
            warn(format_args!("writing JSON to {}; see --format rdb", path.display()));
            export_json(flags, &mut output)
        }
        Format::Json => export_json(flags, &mut output),
        Format::Rdb => export_rdb::export(flags, &mut output),
    }?;
    output.finish()
}

fn export_json(flags: &ExportFlags, output: &mut Output) -> Result<(), Error> {
    let options = ExportOptions {
        includes_leased: flags.include_leased,
        omits_expiry: flags.no_expiry,
        includes_totals: true,
    };
    if flags.from.is_some() {
        return convert(Snapshot::open(flags, None)?, options, output);
    }
    flags.client.servers_of_group().map_err(BackupError::Client)?;
    let source = backup::first_of_flags(&flags.client, |mut connection| {
        let is_whole = groups::map_of_groups(&mut connection, &flags.client)?.is_none();
        is_whole.then(|| begin(connection, options)).transpose()
    })?;
    match source {
        Some(Source::Server(connection)) => download(connection, &flags.client, output),
        Some(Source::Snapshot { refusal }) => {
            convert(Snapshot::open(flags, refusal)?, options, output)
        }
        None => export_groups(flags, options, output),
    }
}

/// Exports the groups one after another, and fails unless each has exactly the slots that the
/// root's map had for it at the start.
fn export_groups(
    flags: &ExportFlags,
    options: ExportOptions,
    output: &mut Output,
) -> Result<(), Error> {
    let (_held, expected) = groups::hold(&flags.client)?;
    let owners = expected.groups.iter().filter(|it| !expected.slots_of(it.number).is_empty());
    for (at, group) in owners.enumerate() {
        let (store, slots) = (expected.store, expected.slots_of(group.number));
        // Every move raises an epoch, so equal claims before and after are those of the snapshot.
        let source = groups::first_of_group(&flags.client, store, group, |connection, before| {
            let mut source = begin(connection, options)?;
            if before.slots_of(group.number) != slots {
                return Ok(None);
            }
            if let Source::Server(connection) = &mut source {
                let after = groups::map_of_groups(connection, &flags.client)?;
                return Ok(after.filter(|after| after.claims == before.claims).map(|_| source));
            }
            Ok(Some(source))
        })?;
        match source.ok_or(BackupError::Moving)? {
            Source::Server(connection) => download(connection, &flags.client, output)?,
            Source::Snapshot { refusal } if at == 0 => {
                return convert(Snapshot::open(flags, refusal)?, options, output);
            }
            // The group has yet to receive a change of the user.
            Source::Snapshot { refusal } => {
                return Err(BackupError::Denied(refusal.unwrap_or_default()).into());
            }
        }
    }
    Ok(())
}

enum Source {
    /// The server has begun an export on this connection.
    Server(Box<Connection>),
    /// The server has no `EXPORT` or denies it. A user who may make a backup can export from that.
    Snapshot { refusal: Option<String> },
}

fn begin(mut connection: Connection, options: ExportOptions) -> Result<Source, ServerError> {
    let deadline = Instant::now() + SNAPSHOT_TIMEOUT;
    let mut scratch = Vec::new();
    let request = ExportCommand::Begin(options).request(&mut scratch);
    let reply = connection.call(RequestHead::default(), &request, deadline);
    match reply? {
        Reply::Value { value, .. }
            if code_of_refusal(&value) == Some(ErrorCode::UnknownCommand) =>
        {
            Ok(Source::Snapshot { refusal: None })
        }
        // Servers before cluster version 6 do not know the option.
        Reply::Error { code: ErrorCode::BadRequest, .. } if options.includes_totals => {
            begin(connection, ExportOptions { includes_totals: false, ..options })
        }
        Reply::Error { code: ErrorCode::Denied, message } => {
            let remedy = "an export needs read permission on all keys: %R~* +export";
            Ok(Source::Snapshot { refusal: Some(format!("{message}; {remedy}")) })
        }
        reply => refusal(reply, |reply| matches!(reply, Reply::Number(_)).then_some(()))
            .map(|()| Source::Server(Box::new(connection))),
    }
}

fn download(
    mut connection: Box<Connection>,
    flags: &ClientFlags,
    output: &mut Output,
) -> Result<(), Error> {
    let server = connection.address().to_owned();
    let lost = |what| BackupError::Lost { server: server.clone(), what };
    let mut scratch = Vec::new();
    let next = ExportCommand::Next.request(&mut scratch);
    let send = |connection: &mut Connection| -> Result<RequestId, BackupError> {
        let sent = connection.send(RequestHead::default(), &next, flags.deadline());
        sent.map_err(|error| lost(error.into()))
    };
    let mut pending = send(&mut connection)?;
    loop {
        // The server converts the following part while this one is transferred and written.
        let id = std::mem::replace(&mut pending, send(&mut connection)?);
        let reply = connection.receive_for(id, flags.deadline());
        let part = refusal(reply.map_err(|error| lost(error.into()))?, |reply| {
            let Reply::Value { value, .. } = reply else { return None };
            Value::decode(value).filter(|part| matches!(part, Value::Bytes(_) | Value::Null))
        });
        match part.map_err(lost)? {
            Value::Bytes(lines) if lines.is_empty() => warn(OMITS_CONSUL),
            Value::Bytes(lines) if lines == b"\n\n" => warn(OMITS_INDEXES),
            Value::Bytes(lines) => output.write_lines(&lines)?,
            _ => break,
        }
    }
    // Only an empty export asks, because a user without `+info` would fill the ACL log.
    let mut status = || connection.call(RequestHead::default(), &Request::Status, flags.deadline());
    if output.pairs == 0 && matches!(status(), Ok(Reply::Status(line)) if line.contains(" etcd=")) {
        warn(OMITS_ETCD);
    }
    Ok(())
}

/// A verified backup file.
pub(super) struct Snapshot {
    file: FileOfDisk,
    /// One snapshot for each group.
    groups: Vec<Verified>,
    /// The time, for a backup: its keys may have expired since. A fresh snapshot has its own.
    pub(super) now: Option<LogTimeMs>,
    /// The file, if it is temporary.
    fetched: Option<PartialFile>,
}

impl Snapshot {
    /// Opens the backup in `--from`, or else downloads one. `refusal` replaces the error of a
    /// failed download.
    pub(super) fn open(flags: &ExportFlags, refusal: Option<String>) -> Result<Snapshot, Error> {
        if let Some(from) = &flags.from {
            return Snapshot::of_backup(from);
        }
        let is_file = |path: &&Path| *path != Path::new(STANDARD) && !Address::is_one(path);
        let temporary = match flags.file.as_deref().filter(is_file) {
            Some(path) => path.with_added_extension("snapshot"),
            None => std::env::temp_dir().join(format!("kvorum-export-{}", std::process::id())),
        };
        let mut fetched = PartialFile::create(&temporary)?;
        let groups = backup::fetch(&flags.client, &mut fetched, "export: reading");
        let groups = groups.map_err(|error| match (error, refusal) {
            (Error::Command(_), Some(refusal)) => BackupError::Denied(refusal).into(),
            (error, _) => error,
        })?;
        let file = FileOfDisk::find(fetched.partial_path())?;
        Ok(Snapshot { file, groups, now: None, fetched: Some(fetched) })
    }

    fn of_backup(path: &Path) -> Result<Snapshot, Error> {
        let since_epoch = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let now = LogTimeMs(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX));
        let file = FileOfDisk::open(path, &Downloads::temporary())?;
        // A damaged file produces no output.
        let groups = verify_backup(&*file.disk, &file.name)?;
        if let [Verified { map: Some(map), .. }] = &groups[..]
            && map.is_split()
        {
            let (path, group) = (path.display(), map.own);
            warn(format_args!("{path} has only the keys of group {group} of a sharded store"));
        }
        Ok(Snapshot { file, groups, now: Some(now), fetched: None })
    }

    /// Visits the snapshot of each group with its map. `visit` must call its last argument once it
    /// no longer reopens the snapshot. A temporary file is then removed early, so that it is not
    /// left behind if this process is killed.
    pub(super) fn each_group(
        self,
        mut visit: impl FnMut(Reader<'_>, Option<&Map>, &mut dyn FnMut()) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let Snapshot { file, groups, mut fetched, .. } = self;
        for (at, Verified { section, map, .. }) in groups.iter().enumerate() {
            let reader = Reader::open_section(&*file.disk, &file.name, section)?;
            visit(reader, map.as_ref(), &mut || drop(fetched.take_if(|_| at + 1 == groups.len())))?;
        }
        Ok(())
    }
}

/// Exports a backup file.
fn convert(snapshot: Snapshot, options: ExportOptions, output: &mut Output) -> Result<(), Error> {
    if snapshot.groups.iter().any(|group| group.etcd.is_some()) {
        warn(OMITS_ETCD);
    }
    if snapshot.groups.iter().any(|group| group.consul_records > 0) {
        warn(OMITS_CONSUL);
    }
    let (now, mut lines) = (snapshot.now, Vec::new());
    snapshot.each_group(|reader, _, release| {
        let mut export = Export::new(reader, options, now)?;
        release();
        while export.append_next(&mut lines)? {
            output.write_lines(&lines)?;
            lines.clear();
        }
        if export.omits_indexes {
            warn(OMITS_INDEXES);
        }
        Ok(())
    })
}

/// The receiver of an export. A file or an object appears only when it is complete.
enum Sink<'a> {
    Standard,
    File(PartialFile),
    Upload(&'a mut Upload),
}

/// An export that is being written.
pub(super) struct Output<'a> {
    sink: Sink<'a>,
    pairs: u64,
    progress: Progress,
}

impl Output<'_> {
    fn write_lines(&mut self, lines: &[u8]) -> Result<(), Error> {
        self.write(lines, memchr::memchr_iter(b'\n', lines).count() as u64)
    }

    /// Writes the bytes of this many pairs.
    pub(super) fn write(&mut self, bytes: &[u8], pairs: u64) -> Result<(), Error> {
        match &mut self.sink {
            Sink::Standard => {
                let mut out = crate::escaping::stdout();
                out.write_all(bytes).and_then(|()| out.flush()).map_err(Error::Output)?;
            }
            Sink::File(file) => file.write(bytes)?,
            Sink::Upload(upload) => upload.write(bytes, &mut || {}).map_err(BackupError::Bucket)?,
        }
        self.pairs += pairs;
        self.progress.at(self.pairs, None);
        Ok(())
    }

    fn finish(self) -> Result<(), Error> {
        self.progress.end();
        match self.sink {
            Sink::Standard => io::stdout().flush().map_err(Error::Output),
            Sink::File(file) => Ok(file.publish()?),
            Sink::Upload(_) => Ok(()),
        }
    }
}
