//! `kvorum import`: its flags, and the choice of a reader.

use std::path::PathBuf;

use clap::error::ErrorKind;
use kvorum_formats::Opened;
use kvorum_formats::json::Dialect;
use kvorum_migrate::consul::Origin;
use kvorum_migrate::ports::Options;
use kvorum_migrate::target::{Counts, Mode};
use kvorum_protocol::limits::DATABASES;

use super::import_redis::{self, Meter, kept};
use super::{json, refuse_url};
use crate::Error;
use crate::migrate::live;
use crate::migrate::live::etcd::EtcdFlags;
use crate::migrate::live::redis::RedisFlags;
use crate::migrate::live::remote::RemoteFlags;
use crate::output::{counted, warn};
use crate::servers::{ClientFlags, invalid};

/// Import keys from JSON, from the files of Redis, etcd or Consul, or from a running server
///
/// Recognizes the format by content, also if it is compressed with gzip: an RDB file, an AOF, an
/// appendonlydir, or the JSON of `kvorum export`. Keys of RDB and JSON files overwrite existing
/// keys, unless --keep-existing is given. An AOF needs an empty target. Expired keys
/// are skipped. The exit code is 1 if data is known to be missing or changed, unless a flag accepts
/// that.
///
/// With --from, it copies a running Redis or Redis Cluster as a replica does, and with --follow it
/// then applies each write, while kvorum refuses other writes. --switch performs the cutover. The
/// import never changes the source's data.
///
/// From a running etcd, or from an uncompressed file of `etcdctl snapshot save`, it copies the keys
/// and leases at one revision into an empty etcd keyspace.
///
/// From a running memcached, it copies the items with their flags and TTLs. It keeps existing keys,
/// so the servers of a pool can be imported one after another.
///
/// From a running Consul, or from the output of `consul kv export`, it copies the keys with their
/// flags, and keeps existing keys. Unless the URL has a prefix, it also adds the missing nodes,
/// services and checks. The ACL token is the password, or else CONSUL_HTTP_TOKEN.
#[derive(Debug, clap::Args)]
pub(crate) struct ImportFlags {
    #[command(flatten)]
    pub(crate) client: ClientFlags,
    /// Check the input and report what would be imported, without writing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Delete all keys, functions and indexes of the target before importing an AOF or a running
    /// Redis; for memcached, delete only the keys of its database; for Consul, only overwrite keys
    #[arg(long)]
    pub(crate) replace: bool,
    /// Add only missing keys and function libraries, and keep those that exist
    #[arg(long, conflicts_with = "finish")]
    pub(crate) keep_existing: bool,
    /// List and skip what kvorum cannot store, such as module types and databases above 15
    #[arg(long)]
    pub(crate) skip_unsupported: bool,
    /// Import an RDB file, an AOF or an export that is cut off, or an export that was filtered
    #[arg(long)]
    pub(crate) allow_truncated: bool,
    /// Accept a source that takes writes during the copy, or that is only a part of the data
    #[arg(long, conflicts_with_all = ["follow", "switch", "finish"])]
    pub(crate) allow_partial: bool,
    /// Import even if the keys do not seem to fit in the server's --memory-max
    #[arg(long)]
    pub(crate) ignore_memory_max: bool,
    /// An RDB file, an AOF, an appendonlydir, a JSON file, an etcd snapshot or the output of
    /// `consul kv export`; - for standard input
    #[arg(required_unless_present_any = ["from", "finish"], conflicts_with = "RemoteFlags")]
    file: Option<PathBuf>,
    /// Format of the file [default: recognized by content]
    #[arg(long, value_enum, conflicts_with_all = ["from", "finish"])]
    format: Option<Format>,
    /// Import from a running server: redis[s]://[USER:PASSWORD@]HOST[:PORT], memcached[s]://,
    /// consul[s]://HOST[:PORT][/PREFIX], or etcd[s]:// with one or more comma-separated hosts
    #[arg(long, value_name = "URL", conflicts_with_all = ["file", "allow_truncated"])]
    from: Option<String>,
    /// Database for the items of a memcached [default: that of kvorum's Memcached port, or 15]
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u8).range(..i64::from(DATABASES)))]
    pub(crate) memcached_database: Option<u8>,
    /// Database for Consul's keys [default: that of kvorum's Consul port, or 0]
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u8).range(..i64::from(DATABASES)))]
    pub(crate) consul_database: Option<u8>,
    #[command(flatten)]
    pub(crate) redis: RedisFlags,
    #[command(flatten)]
    pub(crate) etcd: EtcdFlags,
    #[command(flatten)]
    pub(crate) remote: RemoteFlags,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Format {
    /// The JSON of `kvorum export`, whose values are stored as they are
    Json,
    /// The JSON of `consul kv export`, whose values are in base64
    Consul,
    /// An RDB file, an AOF or an appendonlydir
    #[value(aliases = ["rdb", "aof"])]
    Redis,
    /// A snapshot of etcd
    Etcd,
}

impl ImportFlags {
    pub(crate) fn mode(&self) -> Mode {
        match (self.dry_run, self.keep_existing) {
            (true, keeps_existing) => Mode::DryRun { keeps_existing },
            (false, true) => Mode::KeepExisting,
            (false, false) => Mode::Overwrite,
        }
    }

    /// Returns the options for memcached or Consul, and rejects the flags of other sources.
    pub(crate) fn port_options(
        &self,
        source: &str,
        database: Option<u8>,
    ) -> Result<Options, Error> {
        let inapplicable = [
            ("--follow", self.redis.follow),
            ("--switch", self.redis.switch),
            ("--scan", self.redis.scan),
            ("--allow-truncated", self.allow_truncated),
            ("--etcd-servers", !self.etcd.etcd_servers.is_empty()),
        ];
        if let Some((flag, _)) = inapplicable.into_iter().find(|&(_, is_set)| is_set) {
            let reason = format!("it does not apply to an import from {source}");
            return Err(Error::Usage(invalid(flag, &reason)));
        }
        Ok(Options {
            database,
            is_dry_run: self.dry_run,
            replaces: self.replace,
            ignores_memory_max: self.ignore_memory_max,
        })
    }

    /// Fails if keys were skipped without the flag that accepts it.
    pub(crate) fn check_unsupported(&self, unsupported: u64) -> Result<(), Error> {
        if unsupported > 0 && !self.skip_unsupported {
            let keys = counted(unsupported, "key", "keys");
            let reason =
                format!("{keys} cannot be imported; use --skip-unsupported to accept that");
            return Err(Error::Command(reason.into()));
        }
        Ok(())
    }

    pub(crate) fn verb(&self) -> &'static str {
        if self.dry_run { "would import" } else { "imported" }
    }

    /// Returns the line about the keys of a copy from Redis, memcached or Consul.
    pub(crate) fn describe(&self, counts: Counts) -> String {
        let verb = self.verb();
        format!("{verb} {}{}", counted(counts.keys - counts.kept_keys, "key", "keys"), kept(counts))
    }
}

pub(crate) fn import(flags: &ImportFlags) -> Result<(), Error> {
    if flags.keep_existing && flags.replace {
        let reason = "--replace deletes or overwrites existing keys; choose one of the two";
        return Err(Error::Usage(invalid("--keep-existing", reason)));
    }
    if flags.memcached_database.is_some()
        && !flags.from.as_deref().is_some_and(live::memcached::is_url)
    {
        return Err(Error::Usage(invalid("--memcached-database", "it needs --from memcached://")));
    }
    let not_consul = || Err(Error::Usage(invalid("--consul-database", "the source is not Consul")));
    let path = match (&flags.file, &flags.from) {
        (Some(path), _) => path,
        (None, Some(url)) if live::consul::is_url(url) => {
            return live::consul::import_running(flags, url);
        }
        _ if flags.consul_database.is_some() => return not_consul(),
        (None, Some(url)) => return live::import_from(flags, url),
        (None, None) => return live::redis::finish(flags),
    };
    refuse_url(path, "--from")?;
    let meter = Meter::default();
    let mut opened = Opened::open(path, meter.counter()).map_err(live::failed)?;
    let format = format_of(flags, &mut opened)?;
    if flags.format.is_some_and(|named| named != format) {
        return Err(Error::Usage(invalid(
            "--format",
            "the file has another format; omit the flag",
        )));
    }
    let is_consul = format == Format::Consul;
    match opened {
        Opened::Other(input) if is_consul => live::consul::import(flags, Origin::Export(input)),
        _ if flags.consul_database.is_some() => not_consul(),
        Opened::Etcd(file) => live::etcd::import_file(flags, path, file),
        _ if !flags.etcd.etcd_servers.is_empty() => {
            Err(Error::Usage(invalid("--etcd-servers", "the file is not an etcd snapshot")))
        }
        Opened::Redis(files) => import_redis::import(flags, path, files, &meter),
        Opened::Other(_) if flags.replace => Err(Error::Usage(clap::Error::raw(
            ErrorKind::ArgumentConflict,
            "--replace applies only to an AOF, to Consul's export and to --from",
        ))),
        Opened::Other(input) => json::import(flags, path, input),
    }
}

fn format_of(flags: &ImportFlags, opened: &mut Opened) -> Result<Format, Error> {
    let dialect = match (opened, flags.format) {
        (Opened::Redis(_), _) => return Ok(Format::Redis),
        (Opened::Etcd(_), _) => return Ok(Format::Etcd),
        (Opened::Other(_), Some(Format::Consul)) => Dialect::Consul,
        (Opened::Other(_), Some(_)) => Dialect::Kvorum,
        (Opened::Other(input), None) => Dialect::of(input),
    };
    match dialect {
        Dialect::Kvorum => Ok(Format::Json),
        Dialect::Consul => Ok(Format::Consul),
        _ if flags.consul_database.is_some() => Ok(Format::Consul),
        Dialect::ProbablyKvorum => {
            warn("the values look like base64, and are not decoded; --format consul decodes them");
            Ok(Format::Json)
        }
        Dialect::Ambiguous => Err(Error::Command(
            "the values may be in base64, as in Consul's JSON; nothing was imported; use --format \
             consul to decode them, or --format json to store them as they are"
                .into(),
        )),
    }
}
