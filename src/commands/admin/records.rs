//! `CONFIG RECORD`: the log entry by which a member stores a record for the other members. The
//! records share the [`SETTINGS`] database with the replicated settings.

use std::fmt;

use kvorum_protocol::cluster_version::{
    COMMANDS, ETCD, RELEASE_0_1_3, RELEASE_0_1_4, RELEASE_0_1_5, RELEASE_0_1_6, Rules,
};
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::SETTINGS;
use kvorum_protocol::resp::{Arguments, Reply};
use kvorum_protocol::types::NodeId;

use super::consul_database::ConsulDatabase;
use super::lifecycle::ADMIN;
use crate::command_error::{Checked, CommandError};
use crate::keyspace::{KeyspaceMut, within};
use crate::spec::flag::Flag::{Admin, Loading, NoScript, Stale};
use crate::spec::traits::Growth;
use crate::spec::{CommandSpec, Handler, Kind, Secrets, argument, row};

/// The longest value of a record.
const VALUE_BYTES_MAX: usize = 1024;

/// The longest value of [`Record::Subscribers`], which a busy store may log in every turn.
pub(crate) const SUBSCRIBERS_BYTES_MAX: usize = 8 << 10;

pub(super) const CONFIG_RECORD: CommandSpec = row("config|record", 4, Handler::Alone(store), ADMIN)
    .growth(Growth::Never)
    .summary("Stores a node's addresses or failover request; nodes make this entry themselves.")
    .flags(&[Admin, NoScript, Loading, Stale])
    .arguments(&[argument("name", Kind::String), argument("value", Kind::String)])
    .secrets(Secrets::From(3))
    .options_version(|args| Record::parse(args.get(2)).map_or(COMMANDS, Record::version));

/// The name of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Record {
    /// The advertised addresses of a member's additional ports.
    Addresses(NodeId),
    /// The last request for a leadership transfer.
    Transfer,
    /// The key with which a member signs the tokens of etcd clients.
    TokenKey(NodeId),
    /// The last request for a membership change that a member has passed to the leader.
    MemberChange,
    /// The reason why the leader has refused such a request.
    MemberRefusal,
    /// The leader's `--database-limits`.
    DatabaseLimits,
    /// The subscribers of all members, for scripts.
    Subscribers,
    /// The memory of all search indexes, which a node reserves while it rebuilds them.
    IndexBytes,
    /// The [`ConsulDatabase`].
    ConsulDatabase,
    /// The limits of the group that a member ignores, because its flags have changed since.
    OutdatedLimits(NodeId),
}

impl Record {
    /// The name of [`Record::OutdatedLimits`], before the member's id.
    pub const OUTDATED_LIMITS: &str = "outdated-limits";

    /// Encodes the entry that stores `value` into `scratch`, which must be empty.
    pub fn call<'a>(self, value: impl AsRef<[u8]>, scratch: &'a mut Vec<u8>) -> Call<'a> {
        let name = self.to_string();
        let words = [b"CONFIG", b"RECORD", name.as_bytes(), value.as_ref()];
        Call::encode(0, words.into_iter(), scratch);
        Call::written(scratch)
    }

    fn parse(name: &[u8]) -> Option<Record> {
        let name = str::from_utf8(name).ok()?;
        match name.split_once(':') {
            Some(("addresses", member)) => Some(Record::Addresses(NodeId(member.parse().ok()?))),
            Some(("token-key", member)) => Some(Record::TokenKey(NodeId(member.parse().ok()?))),
            Some((Record::OUTDATED_LIMITS, member)) => {
                Some(Record::OutdatedLimits(NodeId(member.parse().ok()?)))
            }
            _ => [
                Record::Transfer,
                Record::MemberChange,
                Record::MemberRefusal,
                Record::DatabaseLimits,
                Record::Subscribers,
                Record::IndexBytes,
                Record::ConsulDatabase,
            ]
            .into_iter()
            .find(|record| record.to_string() == name),
        }
    }

    /// Returns the cluster version that the record needs, beyond that of the command.
    fn version(self) -> u16 {
        match self {
            Record::Addresses(_) | Record::Transfer => COMMANDS,
            Record::TokenKey(_) => ETCD,
            Record::MemberChange | Record::MemberRefusal => RELEASE_0_1_3,
            Record::DatabaseLimits => RELEASE_0_1_4,
            Record::Subscribers | Record::IndexBytes => RELEASE_0_1_5,
            Record::ConsulDatabase | Record::OutdatedLimits(_) => RELEASE_0_1_6,
        }
    }
}

/// Prints the record's key.
impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Record::Addresses(member) => write!(f, "addresses:{}", member.0),
            Record::Transfer => f.write_str("transfer"),
            Record::TokenKey(member) => write!(f, "token-key:{}", member.0),
            Record::MemberChange => f.write_str("member-change"),
            Record::MemberRefusal => f.write_str("member-refusal"),
            Record::DatabaseLimits => f.write_str("database-limits"),
            Record::Subscribers => f.write_str("subscribers"),
            Record::IndexBytes => f.write_str("index-bytes"),
            Record::ConsulDatabase => f.write_str(ConsulDatabase::KEY),
            Record::OutdatedLimits(member) => write!(f, "{}:{}", Record::OUTDATED_LIMITS, member.0),
        }
    }
}

/// `CONFIG RECORD name value`.
fn store(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let record = Record::parse(args.get(2))
        .filter(|it| Rules::of(keys.cluster_version()).includes(it.version()));
    let record = record.ok_or(CommandError::Syntax)?;
    let is_setting = record != Record::Subscribers;
    let (bytes_max, error) = match is_setting {
        true => (VALUE_BYTES_MAX, "ERR the value of a record is over the limit of 1024 bytes"),
        false => (SUBSCRIBERS_BYTES_MAX, "ERR the record is over the limit of 8192 bytes"),
    };
    if args.get(3).len() > bytes_max {
        return Err(CommandError::Words(error));
    }
    if record == Record::ConsulDatabase {
        let wanted = ConsulDatabase::decode(args.get(3)).ok_or(CommandError::DbIndex)?;
        match ConsulDatabase::stored(keys) {
            Some(stored) if stored.number == wanted.number => {
                reply.simple("OK");
                return Ok(());
            }
            Some(_) => return Err(CommandError::Words("ERR Consul has another database")),
            None if wanted.reserved().is_some_and(|number| keys.count(number).keys > 0) => {
                return Err(CommandError::Words("ERR the database has other keys"));
            }
            None => {}
        }
    }
    let key = record.to_string();
    within(keys, SETTINGS, |records| records.set(key.as_bytes(), args.get(3), None));
    if is_setting {
        keys.reload_settings();
    }
    reply.simple("OK");
    Ok(())
}
