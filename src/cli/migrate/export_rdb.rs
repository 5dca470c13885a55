//! `kvorum export --format rdb`: a point-in-time copy of all keys and functions for Redis.

use std::collections::BTreeMap;

use kvorum_commands::keyspace::Value;
use kvorum_commands::rdb::{Dialect, Loss};
use kvorum_formats::{Name, RdbWriter};

use super::export::{ExportFlags, OMITS_INDEXES, Output};
use super::values::{Exported, each_value};
use crate::Error;
use crate::output::{counted, warn};

/// The file is written in parts of this size.
const WRITE_BYTES: usize = 1 << 20;

/// The oldest release of Redis that must be able to load an export.
#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
pub(crate) enum RedisVersion {
    /// Valkey loads it too. Hash fields lose their TTLs
    #[default]
    #[value(name = "7.0")]
    Redis7_0,
    /// Keeps the TTLs of hash fields, and JSON and Bloom filters, which need their modules
    #[value(name = "7.4")]
    Redis7_4,
    /// Also keeps arrays, and encodes streams as this release does
    #[value(name = "8.8")]
    Redis8_8,
}

impl From<RedisVersion> for Dialect {
    fn from(version: RedisVersion) -> Dialect {
        match version {
            RedisVersion::Redis7_0 => Dialect::Redis7_0,
            RedisVersion::Redis7_4 => Dialect::Redis7_4,
            RedisVersion::Redis8_8 => Dialect::Redis8_8,
        }
    }
}

pub(super) fn export(flags: &ExportFlags, output: &mut Output) -> Result<(), Error> {
    let dialect = flags.redis_version.unwrap_or_default().into();
    let mut writer = RdbWriter::new(dialect);
    // For each kind of loss, the number of keys and the name of the first.
    let (mut losses, mut keys) = (BTreeMap::new(), 0);
    let indexes = each_value(flags, &mut |exported| {
        match exported {
            Exported::Function(code) => writer.function(code),
            Exported::Key { database, name, expires_at, value, .. } => {
                // A Redis without the module would refuse the whole file.
                let is_opaque = matches!(value, Value::Collection(it) if it.kind().is_opaque());
                let loss = match is_opaque && dialect == Dialect::Redis7_0 {
                    true => Some(Loss::Modules),
                    false => writer.key(database, name, expires_at, value),
                };
                let is_omitted = matches!(loss, Some(Loss::Arrays | Loss::Modules));
                if is_omitted && !flags.skip_unsupported {
                    let (cause, version) = match is_opaque {
                        true => ("has a module type, which needs Redis Stack or Redis 8", "7.4"),
                        false => ("is an array, which needs Redis 8.8", "8.8"),
                    };
                    let what = format!(
                        "key {} of database {database} {cause}; use --redis-version {version}, or \
                         --skip-unsupported to export the rest",
                        Name(name)
                    );
                    return Err(Error::Command(what.into()));
                }
                if let Some(loss) = loss {
                    losses.entry(loss).or_insert_with(|| (0, name.to_vec())).0 += 1;
                }
                keys += u64::from(!is_omitted);
            }
        }
        if writer.buffered() >= WRITE_BYTES {
            output.write(&writer.take(), std::mem::take(&mut keys))?;
        }
        Ok(())
    })?;
    if !indexes.is_empty() {
        warn(OMITS_INDEXES);
    }
    for (loss, (count, name)) in losses {
        let keys = counted(count, "key", "keys");
        let version = if matches!(loss, Loss::FieldTtls | Loss::Modules) { "7.4" } else { "8.8" };
        let name = Name(&name);
        warn(format_args!("{keys}, such as {name}: {loss}; see --redis-version {version}"));
    }
    output.write(&writer.finish(), keys)
}
