//! Permission checks for binary and text requests, which need the same permissions as their RESP
//! equivalents.

use kvorum_protocol::command::{Call, Command, Op, Transaction, TransactionBuilder};
use kvorum_protocol::request::{Read, Request};
use kvorum_protocol::resp::{Args, Arguments};

use super::User;
use super::leases::needs_owner;
use crate::denials::{Denial, Reason};
use crate::spec::flag::Flag;
use crate::spec::traits::Role;
use crate::spec::{CommandSpec, Handler};
use crate::table::resolve;
use crate::table::spelled::Spelled;

impl User {
    /// Checks the permission to change users. It lets a user grant itself any other, so
    /// cluster-wide operations require it.
    pub(crate) fn permits_administration(&self) -> Result<(), Denial> {
        self.permits_words(&[b"ACL", b"SETUSER", b"*"], 0)
    }

    /// Checks that the user may execute the whole request.
    ///
    /// # Errors
    /// The missing permission.
    pub fn permits_request(&self, request: &Request<'_>) -> Result<(), Denial> {
        match request {
            // Opening a session stores no data.
            Request::Write(Command { op: Op::OpenSession { .. }, .. }) => Ok(()),
            Request::Read(_) | Request::Write(_) | Request::Ping => {
                match Spelled::of(request, &mut Args::new()) {
                    Spelled::Command(args, database) => self.permits(args, database),
                    Spelled::Transaction(transaction) => self
                        .permits_transaction(transaction, |args, database| {
                            self.permits(args, database)
                        }),
                    // No client can ask for the other operations of the log.
                    Spelled::Nothing => self.permits_administration(),
                }
            }
            Request::Watch(watch) => {
                let name: &[u8] = if watch.is_whole_key { b"GET" } else { b"LIST" };
                self.permits_words(&[name, watch.prefix], watch.database)
            }
            Request::Status => self.permits_words(&[b"INFO"], 0),
            Request::Transfer { .. } | Request::ChangeMembers { .. } => {
                self.permits_administration()
            }
            Request::Snapshot | Request::SnapshotRead(_) => {
                // Backups needed `acl|setuser` before `backup` existed, and those users keep them.
                let is_refused = || self.rules().split(|b| *b == b' ').any(|it| it == b"-backup");
                self.permits_words(&[b"BACKUP"], 0).or_else(|denial| {
                    match is_refused() || denial.reason == Reason::Database {
                        true => Err(denial),
                        false => self.permits_administration().or(Err(denial)),
                    }
                })
            }
            // Every authenticated client must be able to find the leader and set its quorums.
            Request::WhoIsLeader
            | Request::Members
            | Request::Quorum { .. }
            | Request::Unwatch(_)
            | Request::Auth { .. } => Ok(()),
        }
    }

    /// Whether the user, whose name is `name`, may execute a read or a write that was authorized
    /// against its earlier rules, and has passed [`in_name_of`].
    #[must_use]
    pub fn still_permits(&self, name: &[u8], request: &Request<'_>) -> bool {
        let permits = |args: Arguments<'_>, database| match resolve(args) {
            Ok(row) if row.about.role == Role::RunsAsUser && args.get(2) == name => {
                self.permits(args.rest(3), database)
            }
            // Without a user's name, these run with all permissions.
            Ok(row)
                if needs_user(row) && !self.is_unrestricted()
                    || self.needs_filter(row, database) =>
            {
                Err(Denial { reason: Reason::Command, object: row.name.as_bytes().into() })
            }
            _ => self.permits(args, database),
        };
        self.is_on()
            && match Spelled::of(request, &mut Args::new()) {
                Spelled::Command(args, database) => permits(args, database).is_ok(),
                Spelled::Transaction(all) => self.permits_transaction(all, permits).is_ok(),
                Spelled::Nothing => self.permits_request(request).is_ok(),
            }
    }

    /// Covers both branches, and the preconditions, which reveal information about their keys.
    fn permits_transaction(
        &self,
        transaction: Transaction<'_>,
        permits: impl Fn(Arguments<'_>, u8) -> Result<(), Denial>,
    ) -> Result<(), Denial> {
        for check in transaction.checks() {
            self.permits_words(&[b"WATCH", check.key], check.database)?;
        }
        let mut args = Args::new();
        let mut calls = transaction.calls(true).chain(transaction.calls(false));
        calls.try_for_each(|call| permits(args.load(call), call.database()))
    }
}

/// Returns the request with its user named in each script, each change of an index and each
/// lease command, so that every node applies the same permissions.
/// With the user's `rules`, it is also named in each listing that must omit names.
/// `None` when the request has no such command.
pub fn in_name_of<'s>(
    user: &str,
    request: &Request<'_>,
    rules: Option<&User>,
    scratch: &'s mut Vec<u8>,
) -> Option<Request<'s>> {
    let needs_name = &|call: Call<'_>| {
        resolve(Args::new().load(call)).is_ok_and(|row| {
            needs_user(row) || rules.is_some_and(|it| it.needs_filter(row, call.database()))
        })
    };
    scratch.clear();
    match *request {
        Request::Read(Read::Call(call)) => {
            let call = named(user, call, needs_name, scratch)?;
            Some(Request::Read(Read::Call(call)))
        }
        Request::Read(Read::Transaction(transaction)) => {
            let transaction = all_named(user, transaction, needs_name, scratch)?;
            Some(Request::Read(Read::Transaction(transaction)))
        }
        Request::Write(Command { session, op: Op::Call(call) }) => {
            let op = Op::Call(named(user, call, needs_name, scratch)?);
            Some(Request::Write(Command { session, op }))
        }
        Request::Write(Command { session, op: Op::Transaction(transaction) }) => {
            let op = Op::Transaction(all_named(user, transaction, needs_name, scratch)?);
            Some(Request::Write(Command { session, op }))
        }
        _ => None,
    }
}

fn needs_user(row: &CommandSpec) -> bool {
    row.has(Flag::RunsScript) || row.about.role == Role::DefinesIndex || needs_owner(row)
}

/// Returns the arguments of a call, wrapped to run as `user`.
fn words<'a>(user: &'a str, call: Call<'a>) -> Vec<&'a [u8]> {
    let run: &[u8] = match resolve(Args::new().load(call)) {
        Ok(row) if row.about.listing.is_some() => b"RUN_LIST",
        Ok(row) if matches!(row.run, Handler::Read(_)) => b"RUN_RO",
        _ => b"RUN",
    };
    [b"ACL", run, user.as_bytes()].into_iter().chain(call.iter()).collect()
}

fn named<'s>(
    user: &str,
    call: Call<'_>,
    needs_name: &dyn Fn(Call<'_>) -> bool,
    scratch: &'s mut Vec<u8>,
) -> Option<Call<'s>> {
    if !needs_name(call) {
        return None;
    }
    Call::encode(call.database(), words(user, call).into_iter(), scratch);
    Some(Call::written(scratch))
}

fn all_named<'s>(
    user: &str,
    transaction: Transaction<'_>,
    needs_name: &dyn Fn(Call<'_>) -> bool,
    scratch: &'s mut Vec<u8>,
) -> Option<Transaction<'s>> {
    if !transaction.calls(true).chain(transaction.calls(false)).any(needs_name) {
        return None;
    }
    let mut builder = TransactionBuilder::default();
    transaction.checks().for_each(|check| builder.check(&check));
    let words = |call| match needs_name(call) {
        true => words(user, call),
        false => call.iter().collect(),
    };
    transaction.calls(true).for_each(|call| builder.call(call.database(), words(call).into_iter()));
    let otherwise = transaction.calls(false);
    otherwise.for_each(|call| builder.otherwise(call.database(), words(call).into_iter()));
    builder.encode(scratch);
    Some(Transaction::decode(scratch).expect("its parts were checked"))
}
