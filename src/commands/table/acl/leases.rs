//! Restricts a lease to its user.
//!
//! An entry does not record its client. So from cluster version 4 on the leader logs a user's lease
//! command as `ACL RUN user LEASE ...`, and every node checks the owner when it applies the entry.
//! A command without that prefix comes from a `default` user with all permissions.

use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::command::{Call, Command, Op, Transaction};
use kvorum_protocol::request::{Read, Request};
use kvorum_protocol::resp::{Arguments, Reply};
use kvorum_protocol::types::LogIndex;

use super::User;
use crate::command_error::CommandError;
use crate::data::leases::{directory, id, leases};
use crate::keyspace::{Keyspace, KeyspaceMut, LeaseOwner};
use crate::spec::traits::Role;
use crate::spec::{Answered, CommandSpec, Handler};
use crate::table::resolve_in;
use crate::words::is;

const NOT_OWNER: CommandError<'static> = CommandError::Words(
    "NOPERM the lease belongs to another user; only that user or an administrator can use it",
);

/// Whether a request contains `LEASE` or `LOCK`.
#[inline]
#[must_use]
pub fn uses_leases(request: &Request<'_>) -> bool {
    let is_lease = |call: Call<'_>| {
        call.iter().next().is_some_and(|name| is(name, "LEASE") || is(name, "LOCK"))
    };
    let has_lease = |all: Transaction<'_>| all.calls(true).chain(all.calls(false)).any(is_lease);
    match *request {
        Request::Read(Read::Call(call)) | Request::Write(Command { op: Op::Call(call), .. }) => {
            is_lease(call)
        }
        Request::Read(Read::Transaction(all))
        | Request::Write(Command { op: Op::Transaction(all), .. }) => has_lease(all),
        _ => false,
    }
}

/// Whether a command grants, uses or lists leases.
pub(crate) fn needs_owner(row: &CommandSpec) -> bool {
    matches!(row.about.role, Role::GrantsLease | Role::UsesLeases(_) | Role::ListsLeases)
}

/// A lease command with the user that sent it.
pub(crate) struct Owned<'a> {
    name: &'a [u8],
    row: &'static CommandSpec,
    args: Arguments<'a>,
}

impl<'a> Owned<'a> {
    /// Reads the arguments of `ACL RUN`; `None` unless they name a lease command.
    pub(crate) fn of(args: Arguments<'a>, cluster_version: u16) -> Option<Owned<'a>> {
        let (name, args) = (args.get(2), args.rest(3));
        let row = resolve_in(args, cluster_version).ok()?;
        (Rules::of(cluster_version).leases_have_owners && needs_owner(row)).then_some(Owned {
            name,
            row,
            args,
        })
    }

    /// Executes the command.
    pub(crate) fn change(
        &self,
        user: &User,
        keys: &mut dyn KeyspaceMut,
        reply: &mut Reply<'_>,
    ) -> Answered<'a> {
        let Handler::Write(run) = self.row.run else { return self.read(user, keys, reply) };
        self.authorize(user, keys)?;
        run(self.args, keys, reply)?;
        if self.grants() {
            leases(keys)?.assign(self.name);
        }
        Ok(())
    }

    /// Executes the command if it only reads.
    pub(crate) fn read(
        &self,
        user: &User,
        keys: &dyn Keyspace,
        reply: &mut Reply<'_>,
    ) -> Answered<'a> {
        if self.row.about.role == Role::ListsLeases {
            return directory::list(Some((self.name, user)), self.args, keys, reply);
        }
        let Handler::Read(run) = self.row.run else {
            return Err(CommandError::NotHere(self.args.get(0)));
        };
        self.authorize(user, keys)?;
        run(self.args, keys, reply)
    }

    fn grants(&self) -> bool {
        self.row.about.role == Role::GrantsLease
    }

    /// Checks every lease that the command names. The command itself reports an invalid id.
    fn authorize(&self, user: &User, keys: &dyn Keyspace) -> Answered<'static> {
        let Role::UsesLeases(count) = self.row.about.role else { return Ok(()) };
        let mut ids = self.args.from(2).take(count).filter_map(|word| id(word).ok());
        let is_permitted =
            user.permits_administration().is_ok() || ids.all(|id| self.owns(user, keys, id));
        if is_permitted { Ok(()) } else { Err(NOT_OWNER) }
    }

    fn owns(&self, user: &User, keys: &dyn Keyspace, id: LogIndex) -> bool {
        match keys.lease_owner(id) {
            None => true,
            Some(LeaseOwner::User(owner)) => owner == self.name,
            Some(LeaseOwner::Unknown) => {
                keys.lease_keys(id).iter().all(|(database, key)| may_lease(user, *database, key))
            }
        }
    }
}

/// Whether the user has a command with which it could attach this key to a lease.
fn may_lease(user: &User, database: u8, key: &[u8]) -> bool {
    let commands: [&[&[u8]]; 3] = [
        &[b"LEASE", b"SET", b"0", key, b""],
        &[b"LEASE", b"ATTACH", b"0", key],
        &[b"LOCK", key, b"0", b""],
    ];
    commands.into_iter().any(|words| user.permits_words(words, database).is_ok())
}
