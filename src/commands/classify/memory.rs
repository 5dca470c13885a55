//! How a write depends on free memory and disk space.

use kvorum_protocol::cluster_version::{NEWEST, Rules};
use kvorum_protocol::command::{Call, Op};
use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::resp::{Args, Arguments};

use crate::connection::CommandNumber;
use crate::data::search::has_index;
use crate::data::shrinking::shortens_keys;
use crate::keyspace::{Keyspace, peek};
use crate::spec::flag::Flag;
use crate::spec::traits::{Growth, Role};
use crate::spec::{CommandSpec, Handler, StateHandler};
use crate::table::resolve_in;

/// How a write depends on free memory, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemoryNeed {
    /// The write does not grow the data.
    None,
    /// Redis accepts the write while its memory is full, although it may grow the data. It is
    /// accepted within a reserve above the limit.
    Reserve,
    /// The write loads or runs a script, which applies its own rules when the memory is full.
    Script,
    /// The write is rejected while the memory is full.
    Always,
}

/// Whether a write can store many times its own size, judged by the names of its commands.
#[must_use]
pub fn may_store_more(op: &Op<'_>) -> bool {
    super::any_call_of(op, |call| {
        let number = CommandNumber::of_call(call);
        number.row().is_some_and(|row| {
            !number.is_plain()
                || matches!(row.about.group, "array" | "bf" | "bitmap" | "hyperloglog")
                || matches!(row.name, "restore" | "setrange")
        })
    })
}

impl MemoryNeed {
    /// Returns the need of a write. For a transaction it is the highest one in either branch. A
    /// command that the cluster version lacks fails, and so needs nothing.
    ///
    /// With `keys`, a view of database 0, a write that replaces values by shorter ones needs
    /// nothing either.
    #[must_use]
    pub fn of(op: &Op<'_>, cluster_version: u16, keys: Option<&dyn Keyspace>) -> MemoryNeed {
        let of_call = |call| MemoryNeed::of_call(call, cluster_version, keys);
        match (*op, keys) {
            (Op::Call(call), _) => of_call(call),
            (Op::Transaction(transaction), _) => {
                let calls = || transaction.calls(true).chain(transaction.calls(false));
                match calls().map(of_call).max() {
                    // Another command may move the longer value to safety first.
                    Some(need) if need > MemoryNeed::None && keys.is_some() => {
                        MemoryNeed::of(op, cluster_version, None)
                    }
                    need => need.unwrap_or(MemoryNeed::None),
                }
            }
            (Op::Set { key, value }, Some(keys)) if shortens_keys(keys, [(key, value)]) => {
                MemoryNeed::None
            }
            (Op::SetMany(pairs), Some(keys)) if shortens_keys(keys, pairs.iter()) => {
                MemoryNeed::None
            }
            _ if op.grows_data() => MemoryNeed::Always,
            _ => MemoryNeed::None,
        }
    }

    /// Returns the need of a write within one of [its databases](has_database). Commands without
    /// keys, such as `ACL SETUSER`, store nothing there.
    #[must_use]
    pub fn in_database(op: &Op<'_>, database: u8, version: u16, keys: &dyn Keyspace) -> MemoryNeed {
        let of_call = |call: Call<'_>| match effective(call, version, &mut Args::new()) {
            Some((row, _)) if call.database() == database && !row.about.keys.is_empty() => {
                MemoryNeed::of_row(row)
            }
            _ => MemoryNeed::None,
        };
        let own = match *op {
            Op::Call(call) => Some(of_call(call)),
            Op::Transaction(all) => all.calls(true).chain(all.calls(false)).map(of_call).max(),
            _ => None,
        };
        own.unwrap_or(MemoryNeed::Always).min(MemoryNeed::of(op, version, Some(keys)))
    }

    fn of_call(call: Call<'_>, cluster_version: u16, keys: Option<&dyn Keyspace>) -> MemoryNeed {
        let mut args = Args::new();
        let Some((row, args)) = effective(call, cluster_version, &mut args) else {
            return MemoryNeed::None;
        };
        match (row.about.growth, keys) {
            (Growth::Unless(shrinks), Some(keys)) if shrinks(args, &*keys.of(call.database())) => {
                MemoryNeed::None
            }
            (Growth::Administration, _) if Rules::of(cluster_version).administers_at_limits => {
                MemoryNeed::None
            }
            _ => MemoryNeed::of_row(row),
        }
    }

    pub(crate) fn of_row(row: &CommandSpec) -> MemoryNeed {
        let keys = row.about.keys;
        let only_deletes = || !keys.is_empty() && keys.iter().all(|spec| !spec.usage.may_grow());
        let stores = matches!(row.run.state_alone(), Some(StateHandler::Write(_)))
            && !matches!(row.run, Handler::Publish(_));
        match row.about.growth {
            _ if row.about.role == Role::WritingScript => MemoryNeed::Script,
            _ if row.grows_data() => MemoryNeed::Always,
            Growth::Never | Growth::Flush | Growth::FlushAll => MemoryNeed::None,
            Growth::ByKeys if !stores || only_deletes() => MemoryNeed::None,
            _ => MemoryNeed::Reserve,
        }
    }
}

/// Returns the command of a call. `ACL RUN user COMMAND ...` needs what COMMAND needs.
pub(super) fn effective<'a>(
    call: Call<'a>,
    cluster_version: u16,
    args: &'a mut Args,
) -> Option<(&'static CommandSpec, Arguments<'a>)> {
    let mut args = args.load(call);
    if resolve_in(args, cluster_version).is_ok_and(|row| row.about.role == Role::RunsAsUser) {
        args = args.rest(3);
    }
    Some((resolve_in(args, cluster_version).ok()?, args))
}

/// Whether a write that may store data has selected a database.
#[inline]
#[must_use]
pub fn has_database(op: &Op<'_>, database: u8) -> bool {
    match *op {
        Op::Set { .. } | Op::SetMany(_) => database == 0,
        Op::Call(call) => call.database() == database,
        Op::Transaction(all) => {
            all.calls(true).chain(all.calls(false)).any(|call| call.database() == database)
        }
        _ => false,
    }
}

/// The most that a write can delete, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Frees {
    /// No existing data.
    Nothing,
    /// No data, but it changes users or settings, which may be part of a remedy.
    Administration,
    /// Keys or their elements.
    Keys,
    /// A database that has keys.
    Database,
}

/// Returns the most that a write can delete, given a view of database 0.
#[must_use]
pub fn frees(op: &Op<'_>, keys: &dyn Keyspace) -> Frees {
    let if_any = |exists: bool| if exists { Frees::Keys } else { Frees::Nothing };
    let of_call = |call: Call<'_>| {
        let (mut args, own) = (Args::new(), keys.of(call.database()));
        let Some((row, args)) = effective(call, NEWEST, &mut args) else { return Frees::Nothing };
        let has_keys = |database| keys.count(database).keys > 0;
        match row.about.growth {
            Growth::Flush if has_keys(call.database()) => Frees::Database,
            Growth::FlushAll if (0..DATABASES).any(has_keys) => Frees::Database,
            Growth::Administration | Growth::Never if row.about.flags.contains(&Flag::Admin) => {
                Frees::Administration
            }
            _ if MemoryNeed::of_row(row) > MemoryNeed::None || row.reads() => Frees::Nothing,
            _ if row.about.role == Role::DefinesIndex => if_any(has_index(keys, args.get(1))),
            // Its key may be a prefix.
            _ if row.about.role == Role::UsesKeysByVerb => Frees::Keys,
            _ => if_any(row.keys(args).any(|(at, _)| peek(&*own, args.get(at)).is_some())),
        }
    };
    match *op {
        Op::Delete { key } => if_any(peek(keys, key).is_some()),
        Op::DeleteMany(list) => if_any(list.iter().any(|key| peek(keys, key).is_some())),
        Op::Remove(removal) => if_any(removal.iter().next().is_some()),
        Op::Call(call) => of_call(call),
        Op::Transaction(all) => all.calls(true).map(of_call).max().unwrap_or(Frees::Nothing),
        _ => Frees::Nothing,
    }
}
