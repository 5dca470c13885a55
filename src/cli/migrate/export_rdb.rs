//! `kvorum export --format rdb`: a point-in-time copy of all keys and functions for Redis.

use std::collections::BTreeMap;

use kvorum_commands::rdb::{Dialect, Loss};
use kvorum_formats::{Name, RdbWriter};

use super::export::{ExportFlags, Output};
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
    /// Keeps the TTLs of hash fields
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
    let mut writer = RdbWriter::new(flags.redis_version.unwrap_or_default().into());
    // For each kind of loss, the number of keys and the name of the first.
    let (mut losses, mut keys) = (BTreeMap::new(), 0);
    each_value(flags, &mut |exported| {
        match exported {
            Exported::Function(code) => writer.function(code),
            Exported::Key { database, name, expires_at, value, .. } => {
                let loss = writer.key(database, name, expires_at, value);
                if loss == Some(Loss::Arrays) && !flags.skip_unsupported {
                    let what = format!(
                        "key {} of database {database} is an array, which needs Redis 8.8; use \
                         --redis-version 8.8, or --skip-unsupported to export the rest",
                        Name(name)
                    );
                    return Err(Error::Command(what.into()));
                }
                if let Some(loss) = loss {
                    losses.entry(loss).or_insert_with(|| (0, name.to_vec())).0 += 1;
                }
                keys += u64::from(loss != Some(Loss::Arrays));
            }
        }
        if writer.buffered() >= WRITE_BYTES {
            output.write(&writer.take(), std::mem::take(&mut keys))?;
        }
        Ok(())
    })?;
    for (loss, (count, name)) in losses {
        let keys = counted(count, "key", "keys");
        let version = if loss == Loss::FieldTtls { "7.4" } else { "8.8" };
        let name = Name(&name);
        warn(format_args!("{keys}, such as {name}: {loss}; see --redis-version {version}"));
    }
    output.write(&writer.finish(), keys)
}
