//! `kvorum export --format rdb`: a point-in-time copy of all keys and functions for Redis.

use std::collections::BTreeMap;

use kvorum_collections::Kind;
use kvorum_commands::keyspace::Value;
use kvorum_commands::rdb::{Dialect, Loss};
use kvorum_formats::{Name, RdbWriter};
use kvorum_migrate::redis::cause_of;

use super::export::{ExportFlags, Output};
use super::omissions;
use super::values::{Exported, each_value};
use crate::Error;
use crate::output::{counted, warn};

/// The file is written in parts of this size.
const WRITE_BYTES: usize = 1 << 20;

/// The oldest release of Redis or Valkey that must be able to load an export.
#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
pub(crate) enum RedisVersion {
    /// Valkey loads it too. Hash fields lose their TTLs. As the default, it keeps JSON documents,
    /// which need a module
    #[default]
    #[value(name = "7.0")]
    Redis7_0,
    /// Keeps the TTLs of hash fields, and Bloom filters, which need a module. Valkey refuses it
    #[value(name = "7.4")]
    Redis7_4,
    /// Also keeps arrays, and encodes streams as this release does
    #[value(name = "8.8")]
    Redis8_8,
    /// Like 7.0, but keeps JSON documents
    #[value(name = "valkey-8")]
    Valkey8,
    /// Also keeps the TTLs of hash fields, and encodes streams as this release does
    #[value(name = "valkey-9")]
    Valkey9,
}

impl From<RedisVersion> for Dialect {
    fn from(version: RedisVersion) -> Dialect {
        match version {
            RedisVersion::Redis7_0 | RedisVersion::Valkey8 => Dialect::Redis7_0,
            RedisVersion::Redis7_4 => Dialect::Redis7_4,
            RedisVersion::Redis8_8 => Dialect::Redis8_8,
            RedisVersion::Valkey9 => Dialect::Valkey9,
        }
    }
}

pub(super) fn export(flags: &ExportFlags, output: &mut Output) -> Result<(), Error> {
    use RedisVersion::{Redis7_0, Redis7_4, Redis8_8};
    let version = flags.redis_version.unwrap_or_default();
    let mut writer = RdbWriter::new(version.into());
    // For each kind of loss, the number of keys and the name of the first.
    let (mut losses, mut keys, mut has_documents) = (BTreeMap::new(), 0, false);
    let indexes = each_value(flags, &mut |exported| {
        match exported {
            Exported::Function(code) => writer.function(code),
            Exported::Key { database, name, expires_at, value, flags: bits } => {
                let kind = if let Value::Collection(it) = value { Some(it.kind()) } else { None };
                // A server without the module refuses the whole file.
                let loss = match (kind, version) {
                    (Some(Kind::Json), Redis7_0) if flags.redis_version.is_some() => {
                        Some(Loss::Documents)
                    }
                    (Some(Kind::Bloom), _) if !matches!(version, Redis7_4 | Redis8_8) => {
                        Some(Loss::Filters)
                    }
                    _ => writer
                        .key(database, name, expires_at, value)
                        .or((bits != 0).then_some(Loss::Flags)),
                };
                let is_omitted =
                    matches!(loss, Some(Loss::Arrays | Loss::Documents | Loss::Filters));
                // The help of each version names the changes to its keys.
                let is_chosen = flags.redis_version.is_some() && !is_omitted && bits == 0;
                if let Some(loss) = loss.filter(|_| !is_chosen && !flags.skip_unsupported) {
                    let (name, cause, advice) = (Name(name), cause_of(loss), advice(loss));
                    let what = format_args!("key {name} of database {database}: {cause}{advice}");
                    return omissions::unsupported(false, what);
                }
                if let Some(loss) = loss {
                    losses.entry(loss).or_insert_with(|| (0, name.to_vec())).0 += 1;
                }
                keys += u64::from(!is_omitted);
                has_documents |= kind == Some(Kind::Json) && !is_omitted;
            }
        }
        if writer.buffered() >= WRITE_BYTES {
            output.write(&writer.take(), std::mem::take(&mut keys))?;
        }
        Ok(())
    })?;
    if !indexes.is_empty() {
        let what = "an RDB file omits the search indexes, which JSON and --to include";
        omissions::unsupported(flags.skip_unsupported, what)?;
    }
    if has_documents && matches!(version, Redis7_0) {
        warn(
            "the file has JSON documents, so only a server with a JSON module loads it; \
              --redis-version 7.0 with --skip-unsupported leaves them out",
        );
    }
    for (loss, (count, name)) in losses {
        let (keys, name) = (counted(count, "key", "keys"), Name(&name));
        warn(format_args!("{keys}, such as {name}: {loss}{}", advice(loss)));
    }
    output.write(&writer.finish(), keys)
}

/// Names the versions that avoid a loss, as the end of its description.
fn advice(loss: Loss) -> String {
    let versions = match loss {
        Loss::FieldTtls => "7.4 or valkey-9",
        Loss::Documents => "7.4 or valkey-8",
        Loss::Filters => "7.4",
        Loss::DisputedLength => "8.8 or valkey-9",
        Loss::Arrays | Loss::IdempotentIds => "8.8",
        Loss::Flags => return String::new(),
    };
    format!("; see --redis-version {versions}")
}
