//! `kvorum export`: a point-in-time copy of all keys, by default as JSON lines.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use kvorum_bucket::{Address, Upload};
use kvorum_protocol::LogTimeMs;
use kvorum_protocol::shards::Map;
use kvorum_storage::snapshot::{Reader, Verified, verify_backup};

use super::export_rdb::{self, RedisVersion};
use super::{STANDARD, export_json, omissions, refuse_url};
use crate::Error;
use crate::backup::partial::{PartialFile, refuse_existing};
use crate::backup::{self, BackupError, stream};
use crate::downloads::{Downloads, address_of};
use crate::migrate::live::export::{self as following, FollowFlags};
use crate::migrate::live::{self, remote::RemoteFlags};
use crate::output::{Progress, warn};
use crate::servers::{ClientFlags, invalid};
use crate::snapshot_file::FileOfDisk;

/// The size of an export is unknown in advance. This gives parts of 64 MiB, and allows 625 GiB.
const UPLOAD_BYTES_EXPECTED: u64 = 5000 * (64 << 20);

/// Export all keys and values as JSON lines, as an RDB file, or to a running Redis
///
/// Writes a point-in-time copy of each group, one object per line: {"key":"k","value":"v"}. Bytes
/// that are not UTF-8 are base64-encoded in key_base64 or value_base64. A database other than 0 is
/// in "database", and an expiry time in "expires_at_ms". A Memcached item can have "flags" and
/// "stale", and a Consul key "flags". Lines without a key have the function libraries, the search
/// indexes and the number of Consul's database. They also mark the start and the end, so that
/// `kvorum import` detects a missing line.
///
/// With --format rdb, it writes a file that Redis 7.0 and later and Valkey load.
///
/// The export fails if it would omit or change data, unless a flag accepts that. No format has
/// leases, the etcd keyspace, or Consul's catalog and sessions. Users are never exported.
#[derive(Debug, clap::Args)]
pub(crate) struct ExportFlags {
    #[command(flatten)]
    pub(crate) client: ClientFlags,
    /// The format of the file
    #[arg(long, value_enum, default_value = "json")]
    format: Format,
    /// With --format rdb, the oldest release that must load the file [default: 7.0]
    ///
    /// Naming a release accepts the loss of the field TTLs and idempotent IDs that it lacks.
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
    /// Write only the JSON lines that have a key, for other programs and releases before 0.1.6
    #[arg(long, conflicts_with_all = ["to", "finish"])]
    pub(super) keys_only: bool,
    /// Accept a backup of only one group, or groups whose function libraries differ
    #[arg(long, conflicts_with = "finish")]
    pub(super) allow_partial: bool,
    /// List and leave out the data that the format or the destination cannot store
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
    if flags.format == Format::Rdb && flags.keys_only {
        return Err(Error::Usage(invalid("--keys-only", "it needs --format json")));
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
            export_json::export(flags, &mut output)
        }
        Format::Json => export_json::export(flags, &mut output),
        Format::Rdb => export_rdb::export(flags, &mut output),
    }?;
    output.finish()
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
            let backup = Snapshot::of_backup(from)?;
            let maps = Vec::from_iter(backup.groups.iter().filter_map(|it| it.map.as_ref()));
            omissions::groups(flags.allow_partial, &maps)?;
            return Ok(backup);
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

/// The receiver of an export. A file or an object appears only when it is complete.
enum Sink<'a> {
    Standard,
    File(PartialFile),
    Upload(&'a mut Upload),
}

/// An export that is being written.
pub(super) struct Output<'a> {
    sink: Sink<'a>,
    pub(super) pairs: u64,
    progress: Progress,
}

impl Output<'_> {
    pub(super) fn write_lines(&mut self, lines: &[u8]) -> Result<(), Error> {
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
