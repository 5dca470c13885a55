//! Executes commands on the keyspace, both for log entries and for reads.
//!
//! Replies are *neutral*: RESP3, but with a null array as RESP2's `*-1`, so that every protocol can
//! convert them ([`encode`](crate::resp::encode()) does so for RESP).

use kvorum_protocol::command::{Call, Check, Expected, Transaction};
use kvorum_protocol::limits::{DATABASES, REPLY_BYTES_MAX};
use kvorum_protocol::resp::{Args, Arguments, Reply, SharedLongReply, Slice};
use kvorum_protocol::resp::{Version, convert_neutral};
use kvorum_protocol::types::LogIndex;

use crate::admin::config::sets_valid_settings;
use crate::classify::memory::MemoryNeed;
use crate::command_error::CommandError;
use crate::data::import::Advance;
use crate::data::transactions::has_version;
use crate::keyspace::{FLOOR_EXCEEDED, Keyspace, KeyspaceMut, Transient};
use crate::spec::traits::Role;
use crate::spec::{Handler, StateHandler};
use crate::table::plain::PlainCommand;
use crate::table::{resolve, resolve_in, role_of};

/// Whether a call publishes a message, and does nothing else.
#[must_use]
pub fn is_message(call: Call<'_>) -> bool {
    let mut args = Args::new();
    resolve(args.load(call)).is_ok_and(|row| matches!(row.run, Handler::Publish(_)))
}

/// Whether a follower forwards a call to the leader: a message, or a change of replicated settings.
/// The follower can give the reply to both without running them.
#[must_use]
pub fn is_forwardable(call: Call<'_>) -> bool {
    let replicates = |args: Arguments<'_>| {
        resolve(args).is_ok_and(|row| row.about.role == Role::ReplicatesSettings)
            && sets_valid_settings(args)
    };
    is_message(call) || replicates(Args::new().load(call))
}

/// Runs a call that only reads, and appends its neutral reply. No other member repeats it, so it
/// may be any command of this release, whatever the cluster version.
pub fn run_read(keys: &dyn Keyspace, call: Call<'_>, args: &mut Args, out: &mut Vec<u8>) {
    let end = out.len() + REPLY_BYTES_MAX;
    read_up_to(end, keys, call, args, out);
}

/// Like [`run_read`], but returns a long reply instead of appending it.
pub fn run_long_read(
    keys: &dyn Keyspace,
    call: Call<'_>,
    args: &mut Args,
    out: &mut Vec<u8>,
) -> Option<SharedLongReply> {
    let (arguments, end, mut long) = (args.load(call), out.len() + REPLY_BYTES_MAX, None);
    answer(out, end, |reply| {
        let mut reply = Reply::neutral(reply.out, end);
        reply.long = Some(&mut long);
        read_row(keys, arguments, &mut reply)
    });
    long
}

impl PlainCommand {
    /// Runs a read, and appends its reply in a connection's RESP version. Returns false, and
    /// appends nothing, if the reply is long or the command has a request of its own.
    #[inline]
    pub fn read(
        &self,
        keys: &impl Keyspace,
        args: Arguments<'_>,
        version: Version,
        scratch: &mut Vec<u8>,
        out: &mut Vec<u8>,
    ) -> bool {
        let run = match self.row.run {
            Handler::Read(run) => run,
            Handler::FastPath(_, StateHandler::Read(run)) if keys.database() != 0 => run,
            _ => return false,
        };
        let (start, end) = (out.len(), out.len() + REPLY_BYTES_MAX);
        let (mut long, mut is_neutral) = (None, true);
        answer(out, end, |reply| {
            let mut reply = Reply::neutral(reply.out, end);
            reply.long = Some(&mut long);
            reply.final_version = Some(version);
            counted(keys, &mut reply, |reply| run(args, keys, reply))
                .map(|()| is_neutral = reply.final_version.is_some())
        });
        if long.is_some() || out.len() > end {
            out.truncate(start);
            return false;
        }
        if is_neutral {
            convert_neutral(out, start, version, scratch);
        }
        true
    }
}

fn read_up_to(end: usize, keys: &dyn Keyspace, call: Call<'_>, args: &mut Args, out: &mut Vec<u8>) {
    let arguments = args.load(call);
    answer(out, end, |reply| read_row(keys, arguments, reply));
}

#[inline]
fn read_row<'a>(
    keys: &dyn Keyspace,
    arguments: Arguments<'a>,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError<'a>> {
    match resolve(arguments)?.run.state() {
        Some(StateHandler::Read(run)) => counted(keys, reply, |reply| run(arguments, keys, reply)),
        Some(StateHandler::Answer(run)) => run(arguments, reply),
        Some(StateHandler::Write(_)) | None => Err(CommandError::NotHere(arguments.get(0))),
    }
}

/// Runs any call on the state, and appends its neutral reply. A command that fails changes nothing.
#[inline]
pub fn run(keys: &mut dyn KeyspaceMut, call: Call<'_>, args: &mut Args, out: &mut Vec<u8>) {
    let end = out.len() + REPLY_BYTES_MAX;
    let arguments = args.load(call);
    answer(out, end, |reply| run_row(Handler::state_alone, keys, arguments, reply));
}

/// Like [`run`], but executes only the next slice. While the call [is midway](Slice::is_midway),
/// the caller must repeat it with the same `args`, and nothing else may read or write a key.
pub fn run_slice(
    keys: &mut dyn KeyspaceMut,
    call: Call<'_>,
    slice: &mut Slice,
    args: &mut Args,
    out: &mut Vec<u8>,
) {
    let arguments = if slice.is_midway() { args.of(call.as_bytes()) } else { args.load(call) };
    answer(out, out.len() + REPLY_BYTES_MAX, |reply| {
        reply.slice = *slice;
        run_row(Handler::state_alone, keys, arguments, reply).map(|()| *slice = reply.slice)
    });
    if !slice.is_midway() {
        args.trim();
    }
}

/// Like [`run`], with limits for the output and for the work. Returns false if the command has
/// exceeded one, and so has no valid reply.
pub(crate) fn run_within(
    end: usize,
    work_max: usize,
    state: fn(&Handler) -> Option<StateHandler>,
    keys: &mut dyn KeyspaceMut,
    arguments: Arguments<'_>,
    out: &mut Vec<u8>,
) -> bool {
    let mut is_within = false;
    answer(out, end, |reply| {
        reply.work_left = work_max;
        let result = run_row(state, keys, arguments, reply);
        is_within = reply.work_left > 0 && !matches!(result, Err(CommandError::ReplyTooLarge));
        result
    });
    is_within
}

#[inline(always)]
fn run_row<'a>(
    state: fn(&Handler) -> Option<StateHandler>,
    keys: &mut dyn KeyspaceMut,
    arguments: Arguments<'a>,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError<'a>> {
    run_handler(state(&resolve_in(arguments, keys.cluster_version())?.run), keys, arguments, reply)
}

#[inline(always)]
fn run_handler<'a>(
    handler: Option<StateHandler>,
    keys: &mut dyn KeyspaceMut,
    arguments: Arguments<'a>,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError<'a>> {
    reply.cluster_version = keys.cluster_version();
    let before = reply.work_left;
    let result = match handler {
        Some(StateHandler::Write(run)) => run(arguments, keys, reply),
        Some(StateHandler::Read(run)) => run(arguments, keys, reply),
        Some(StateHandler::Answer(run)) => run(arguments, reply),
        None => Err(CommandError::NotHere(arguments.get(0))),
    };
    count_work(keys, before - reply.work_left);
    result
}

/// Runs a read, and counts its work.
#[inline(always)]
fn counted<T>(
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
    run: impl FnOnce(&mut Reply<'_>) -> T,
) -> T {
    let before = reply.work_left;
    let result = run(reply);
    count_work(keys, before - reply.work_left);
    result
}

#[inline(always)]
fn count_work(keys: &dyn Keyspace, work: usize) {
    // Less is part of the fixed cost of a request. More ends any slice.
    if work >= 16 << 10 {
        keys.count_work(work.min(1 << 30));
    }
}

#[inline(always)]
fn answer<'a>(
    out: &mut Vec<u8>,
    end: usize,
    run: impl FnOnce(&mut Reply<'_>) -> Result<(), CommandError<'a>>,
) {
    let start = out.len();
    if let Err(refusal) = run(&mut Reply::neutral(out, end)) {
        out.truncate(start);
        refusal.write(&mut Reply::neutral(out, end));
    }
}

/// Executes a transaction and appends its neutral reply: an array of the commands' replies, or a
/// null array if a check fails and there are no commands for that case.
pub fn run_transaction(
    keys: &mut dyn KeyspaceMut,
    transaction: Transaction<'_>,
    args: &mut Args,
    out: &mut Vec<u8>,
) {
    let holds = transaction.checks().all(|check| holds(keys, &check));
    let Some((calls, mut end)) = begin(transaction, holds, out) else { return };
    let mut calls = calls.peekable();
    if let Some(advance) = calls.next_if(|first| Advance::is_named_by(*first, keys)) {
        return run_import(keys, advance, calls, args, out);
    }
    // A pop fails if its reply does not fit, so the capacity left to it must be the same on all
    // nodes. The pages of SCAN are not, and therefore have a limit of their own.
    let (mut scan_capacity, mut is_exhausted) = (REPLY_BYTES_MAX, false);
    for call in calls {
        keys.select(call.database());
        let (arguments, start) = (args.load(call), out.len());
        let row = resolve_in(arguments, keys.cluster_version());
        let role = row.as_ref().map_or_else(|_| role_of(arguments.get(0)), |row| row.about.role);
        let is_scan = match row {
            Ok(row) if row.name == "acl|run_list" => role_of(arguments.get(3)) == Role::Scans,
            _ => role == Role::Scans,
        };
        let limit = if is_scan { start + scan_capacity } else { end };
        answer(out, limit, |reply| {
            let row = row?;
            // All later commands fail too, or one could delete the source of a failed copy.
            is_exhausted |=
                keys.floor_headroom() == Some(0) && MemoryNeed::of_row(row) > MemoryNeed::None;
            if is_exhausted {
                return Err(CommandError::Words(FLOOR_EXCEEDED));
            }
            run_handler(row.run.state(), keys, arguments, reply)
        });
        if is_scan {
            scan_capacity = scan_capacity.saturating_sub(out.len() - start);
            end += out.len() - start;
        }
    }
}

/// Executes an [import transaction](crate::data::import) up to its first failure. Appends that
/// error, and a null for every other command.
#[cold]
fn run_import<'a>(
    keys: &mut dyn KeyspaceMut,
    advance: Call<'_>,
    mut calls: impl Iterator<Item = Call<'a>>,
    args: &mut Args,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::neutral(out, usize::MAX);
    match Advance::check(args.load(advance), keys) {
        Err(refusal) => refusal.write(&mut reply),
        Ok(advance) => {
            reply.null();
            keys.suspend_expiry();
            let mut discarded = Vec::new();
            let has_failed = calls.any(|call| {
                discarded.clear();
                run_replicated(keys, call, args, &mut discarded);
                let has_failed = discarded.starts_with(b"-");
                if has_failed {
                    reply.out.append(&mut discarded)
                } else {
                    reply.null()
                }
                has_failed
            });
            advance.finish(keys, has_failed);
            keys.resume_expiry();
        }
    }
    calls.for_each(|_| reply.null());
}

fn run_replicated(keys: &mut dyn KeyspaceMut, call: Call<'_>, args: &mut Args, out: &mut Vec<u8>) {
    let arguments = args.load(call);
    if let Ok(row) = resolve_in(arguments, keys.cluster_version()) {
        let reaches_others = matches!(row.name, "copy" | "move");
        for database in (0..DATABASES).filter(|it| reaches_others || *it == call.database()) {
            keys.select(database);
            row.keys(arguments).for_each(|(at, _)| keys.restore_expired_fields(arguments.get(at)));
        }
    }
    keys.select(call.database());
    answer(out, REPLY_BYTES_MAX, |reply| run_row(Handler::state, keys, arguments, reply));
}

/// Runs a transaction that only reads, as [`run_transaction`] does.
pub fn run_read_transaction(
    keys: &dyn Keyspace,
    transaction: Transaction<'_>,
    args: &mut Args,
    out: &mut Vec<u8>,
) {
    read_transaction_except(keys, transaction, args, out, |_, _| false);
}

/// Like [`run_read_transaction`], but passes each command that reads an index to `skipped`, with
/// the offset at which its reply belongs.
pub fn run_around_searches(
    keys: &dyn Keyspace,
    transaction: Transaction<'_>,
    out: &mut Vec<u8>,
    skipped: &mut dyn FnMut(Call<'_>, usize),
) {
    read_transaction_except(keys, transaction, &mut Args::new(), out, |call, place| {
        crate::data::search::reads_index(call).then(|| skipped(call, place)).is_some()
    });
}

fn read_transaction_except(
    keys: &dyn Keyspace,
    transaction: Transaction<'_>,
    args: &mut Args,
    out: &mut Vec<u8>,
    mut skips: impl FnMut(Call<'_>, usize) -> bool,
) {
    let holds = transaction.checks().all(|check| holds(keys, &check));
    let Some((calls, end)) = begin(transaction, holds, out) else { return };
    for call in calls {
        if !skips(call, out.len()) {
            read_up_to(end, &Transient::new(&*keys.of(call.database())), call, args, out);
        }
    }
}

/// Starts a transaction's reply. Returns the commands to execute and the output limit for their
/// replies, or `None` if the reply is complete.
pub(crate) fn begin<'a>(
    transaction: Transaction<'a>,
    holds: bool,
    out: &mut Vec<u8>,
) -> Option<(impl ExactSizeIterator<Item = Call<'a>> + use<'a>, usize)> {
    let calls = transaction.calls(holds);
    if !holds && calls.len() == 0 {
        out.extend_from_slice(b"*-1\r\n");
        return None;
    }
    let end = out.len() + REPLY_BYTES_MAX;
    Reply::neutral(out, end).array(calls.len());
    Some((calls, end))
}

pub(crate) fn holds(keys: &dyn Keyspace, check: &Check<'_>) -> bool {
    let keys = keys.of(check.database);
    let find = || keys.find(check.key);
    match check.expected {
        Expected::Version(expected) => has_version(&*keys, check.key, expected),
        Expected::CreatedBy(index) => find().map_or(LogIndex(0), |found| found.created) == index,
        Expected::Value(value) => find().is_some_and(|it| it.value.as_string() == Some(value)),
        Expected::Exists(exists) => find().is_some() == exists,
    }
}
