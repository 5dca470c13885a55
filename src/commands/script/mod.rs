//! Executes the commands that a script calls, and enforces the restrictions on them.

mod stubs;
pub(crate) mod subscribers;
pub(crate) mod trace;

use kvorum_collections::Kind;
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::error::DecodeError;
use kvorum_protocol::limits::{DATABASES, KEY_BYTES_MAX, REPLY_BYTES_MAX, VALUE_BYTES_MAX};
use kvorum_protocol::resp::{Arguments, IMPORTING, Reply};
use kvorum_protocol::types::LogTimeMs;

use crate::admin::consul_database::check_unreserved;
use crate::classify::reach;
use crate::classify::read_only::changes_data;
use crate::command_error::CommandError;
use crate::data::string::extended::Extended;
use crate::keyspace::{DataLimit, Found, Keyspace, KeyspaceMut, Permissions, Transient};
use crate::spec::traits::{Role, ScriptWork};
use crate::spec::{CommandSpec, Handler, ReadFn, StateHandler};
use crate::table::resolve_in;
use crate::words::{database, integer, is};

/// A script's access to the keyspace.
pub enum ScriptKeys<'k> {
    /// Read-only access, with this database selected.
    Read(&'k dyn Keyspace, u8),
    /// Access from a log entry, which allows these writes.
    Write(&'k mut dyn KeyspaceMut, Writes),
}

/// The write commands that a script may call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writes {
    /// None: it has the flag `no-writes`.
    None,
    /// Only those that change no key, such as `PUBLISH`, because an import follows a Redis.
    DuringImport,
    /// Only those that need no memory, because a limit is reached. After its first write the script
    /// may call all, as in Redis: an error would leave its work half done.
    WithoutMemory(DataLimit),
    /// All.
    All,
}

impl ScriptKeys<'_> {
    /// Returns the cluster version in force.
    #[must_use]
    pub fn cluster_version(&self) -> u16 {
        self.state().cluster_version()
    }

    /// Returns the selected database.
    #[must_use]
    pub fn database(&self) -> u8 {
        match self {
            ScriptKeys::Read(_, database) => *database,
            ScriptKeys::Write(keys, _) => keys.database(),
        }
    }

    fn state(&self) -> &dyn Keyspace {
        match self {
            ScriptKeys::Read(keys, _) => *keys,
            ScriptKeys::Write(keys, _) => *keys,
        }
    }
}

/// Executes a command for a script and appends its neutral reply. `args` has at least a name, and
/// `user` is the script's sender, if restricted.
///
/// Returns the work beyond reading the arguments and writing the reply, in units of the time to
/// copy one byte. A command that needs `work_max` or more is aborted and has no valid reply.
pub fn run_for_script(
    user: Option<&dyn Permissions>,
    keys: &mut ScriptKeys<'_>,
    args: Arguments<'_>,
    work_max: usize,
    out: &mut Vec<u8>,
) -> usize {
    let (start, end) = (out.len(), out.len() + REPLY_BYTES_MAX);
    let mut reply = Reply::neutral(out, end);
    // Work is charged even if the command fails.
    let mut work = 0;
    if let Err(refusal) = run(user, keys, args, work_max, &mut work, &mut reply) {
        if matches!(refusal, CommandError::ReplyTooLarge) {
            work = work.saturating_add(reply.out.len() - start);
        }
        reply.out.truncate(start);
        refusal.write(&mut reply);
    }
    work
}

/// The work of visiting one key during a scan.
const KEY_WORK: usize = 256;

/// Returns the work of one pass over the hash table in search of a database's keys. The table holds
/// the keys of all databases; an empty database needs no pass.
#[must_use]
pub fn table_work(keys: &dyn Keyspace, database: u8) -> usize {
    const EMPTY_TABLE_WORK: usize = 32 << 10;
    if keys.count(database).keys == 0 {
        return 0;
    }
    EMPTY_TABLE_WORK + 32 * (0..DATABASES).map(|number| keys.count(number).keys).sum::<usize>()
}

/// Returns the largest `COUNT` of a `SCAN`.
fn scan_count(args: Arguments<'_>) -> usize {
    let is_count = |at: &usize| is(args.get(*at), "COUNT");
    let counts = (2..args.len() - 1).filter(is_count).map(|at| integer(args.get(at + 1)));
    counts.flatten().max().map_or(10, |count| usize::try_from(count).unwrap_or(0))
}

/// Returns the bytes that a string command processes. It rejects a collection at once.
fn string_of(found: Found<'_>) -> &[u8] {
    found.value.as_string().unwrap_or_default()
}

/// Returns the work of commands that read much more than they return.
fn work_of(row: &CommandSpec, keys: &ScriptKeys<'_>, args: Arguments<'_>) -> usize {
    let length = |at: usize| {
        let found =
            |keys: &dyn Keyspace| keys.find(args.get(at)).map_or(0, |key| string_of(key).len());
        match keys {
            ScriptKeys::Read(keys, number) => found(&*keys.of(*number)),
            ScriptKeys::Write(keys, _) => found(*keys),
        }
    };
    let are_keys = (1..args.len()).filter(|at| row.is_key(*at, args.len()));
    match (row.about.script_work, keys) {
        (ScriptWork::Values, _) => are_keys.map(length).sum(),
        (ScriptWork::Quadratic, _) => are_keys.map(length).fold(16, usize::saturating_mul),
        // For scripts that may write, the write overlay counts the visited keys.
        (
            kind @ (ScriptWork::AllKeys | ScriptWork::Scan | ScriptWork::RandomKey),
            ScriptKeys::Read(keys, number),
        ) => {
            let all = keys.count(*number).keys;
            let visited = match kind {
                ScriptWork::AllKeys => all,
                ScriptWork::Scan => all.min(scan_count(args)),
                _ => 1,
            };
            let work = if kind == ScriptWork::RandomKey { 0 } else { KEY_WORK * visited };
            // The fewer keys a database has, the more of the table lies between two of them.
            let is_counted = Rules::of(keys.cluster_version()).hardens_scripts;
            work + if is_counted { table_work(*keys, *number) / all.max(1) * visited } else { 0 }
        }
        _ => 0,
    }
}

/// Returns the work that cluster version 2 omits, or charges only afterwards.
fn further_work_of(row: &CommandSpec, keys: &ScriptKeys<'_>, args: Arguments<'_>) -> usize {
    let ScriptKeys::Write(keys, _) = keys else { return 0 };
    match row.about.script_work {
        // The write overlay counts its index and the visited keys.
        ScriptWork::Scan | ScriptWork::RandomKey
            if Rules::of(keys.cluster_version()).hardens_scripts =>
        {
            0
        }
        // These sort all keys.
        ScriptWork::AllKeys | ScriptWork::Scan | ScriptWork::RandomKey => {
            KEY_WORK * keys.count(keys.database()).keys
        }
        ScriptWork::DigestCondition
            if args.from(3).any(|word| is(word, "IFDEQ") || is(word, "IFDNE")) =>
        {
            keys.find(args.get(1)).map_or(0, |found| string_of(found).len())
        }
        ScriptWork::Float => {
            let words = [args.get(2), keys.find(args.get(1)).map_or(&[][..], string_of)];
            Extended::work(words[0]).max(Extended::work(words[1]))
        }
        _ => 0,
    }
}

fn run<'a>(
    user: Option<&dyn Permissions>,
    keys: &mut ScriptKeys<'_>,
    args: Arguments<'a>,
    work_max: usize,
    work_done: &mut usize,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError<'a>> {
    reply.cluster_version = keys.cluster_version();
    let row = resolve_in(args, reply.cluster_version).map_err(|refusal| match refusal {
        CommandError::WrongArity(_) => {
            CommandError::Words("ERR Wrong number of args calling Redis command from script")
        }
        _ => CommandError::Words("ERR Unknown Redis command called from script"),
    })?;
    check_lengths(row, args)?;
    if let Some(user) =
        user.filter(|_| row.is_for_scripts() || row.about.role == Role::SelectsDatabase)
    {
        let permitted = user.permits_in(args, keys.database(), reply.cluster_version);
        permitted.map_err(|denial| CommandError::Words(denial.to_script()))?;
    }
    check_slots(row, keys, args)?;
    match (row.about.role, &mut *keys) {
        (Role::SelectsDatabase, keys) => {
            let chosen = database(args.get(1))?;
            check_unreserved(keys.state(), &[chosen])?;
            match keys {
                ScriptKeys::Read(_, number) => *number = chosen,
                ScriptKeys::Write(keys, _) => keys.select(chosen),
            }
            reply.simple("OK");
        }
        (Role::ReturnsTime, keys) => put_time(keys.state().time(), reply),
        (_, keys) => {
            let work = work_of(row, keys, args);
            if !Rules::of(keys.state().cluster_version()).counts_loops {
                return run_on_state(user, row, keys, args, reply).map(|()| *work_done = work);
            }
            let work = work.saturating_add(further_work_of(row, keys, args));
            reply.work_left = work_max;
            if !reply.affords(work) {
                *work_done = work;
                return Ok(());
            }
            let outcome = match row.run {
                Handler::Publish(_) => publish(row, keys, args, reply),
                _ => run_on_state(user, row, keys, args, reply),
            };
            *work_done = work_max - reply.work_left;
            outcome?;
        }
    }
    Ok(())
}

/// Sends a message, and replaces the count of 0 in its reply by the recorded one.
fn publish<'a>(
    row: &CommandSpec,
    keys: &mut ScriptKeys<'_>,
    args: Arguments<'a>,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError<'a>> {
    let (start, is_sharded) = (reply.out.len(), row.about.role == Role::PublishesToShard);
    let count = match Rules::of(reply.cluster_version).records_subscribers {
        true => subscribers::receivers(keys.state(), args.get(1), is_sharded, reply)?,
        false => 0,
    };
    run_on_state(None, row, keys, args, reply)?;
    if reply.out[start..] == *b":0\r\n" {
        reply.out.truncate(start);
        reply.signed(count);
    }
    Ok(())
}

fn run_on_state<'a>(
    user: Option<&dyn Permissions>,
    row: &CommandSpec,
    keys: &mut ScriptKeys<'_>,
    args: Arguments<'a>,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError<'a>> {
    let state = row.run.state().filter(|_| row.is_for_scripts());
    let state = state.or_else(|| stubs::of(row, reply.cluster_version).map(StateHandler::Answer));
    let state =
        state.ok_or(CommandError::Words("ERR This Redis command is not allowed from script"))?;
    if !row.hides_keys(args, reply.cluster_version) && waits_for_stream(row, args) {
        let text =
            format!("ERR {} command is not allowed with BLOCK option from scripts", row.name);
        reply.error(text.as_bytes());
        return Ok(());
    }
    let listing = row.about.listing.filter(|_| Rules::of(reply.cluster_version).hides_names);
    let read = |run: ReadFn, keys: &dyn Keyspace, reply: &mut Reply<'_>| match listing {
        Some(list) => list(user, args, &Transient::new(keys), reply),
        None => run(args, &Transient::new(keys), reply),
    };
    match (state, keys) {
        (StateHandler::Answer(run), _) => {
            stubs::of_help(row, reply.cluster_version).unwrap_or(run)(args, reply)
        }
        (StateHandler::Read(run), ScriptKeys::Read(keys, number)) if keys.database() == *number => {
            read(run, *keys, reply)
        }
        (StateHandler::Read(run), ScriptKeys::Read(keys, number)) => {
            read(run, &*keys.of(*number), reply)
        }
        (StateHandler::Read(run), ScriptKeys::Write(keys, _)) => read(run, *keys, reply),
        (StateHandler::Write(run), ScriptKeys::Write(keys, Writes::All)) => run(args, *keys, reply),
        (StateHandler::Write(_), ScriptKeys::Write(_, Writes::WithoutMemory(limit)))
            if row.grows_data() =>
        {
            Err(CommandError::Words(limit.error()))
        }
        (StateHandler::Write(run), ScriptKeys::Write(keys, writes @ Writes::WithoutMemory(_))) => {
            if row.is_in("@write") {
                *writes = Writes::All;
            }
            run(args, *keys, reply)
        }
        (StateHandler::Write(run), ScriptKeys::Write(keys, Writes::DuringImport)) => {
            if changes_data(row) {
                return Err(CommandError::Words(IMPORTING));
            }
            run(args, *keys, reply)
        }
        (StateHandler::Write(_), _) => {
            Err(CommandError::Words("ERR Write commands are not allowed from read-only scripts."))
        }
    }
}

/// Checks that a sharded store serves a command here. A script need not have declared its keys.
fn check_slots(
    row: &CommandSpec,
    keys: &ScriptKeys<'_>,
    args: Arguments<'_>,
) -> Result<(), CommandError<'static>> {
    let Some(group) = keys.state().group() else { return Ok(()) };
    let (writes, mut is_served) = (matches!(keys, ScriptKeys::Write(..)), true);
    reach::of_command(row, args, keys.cluster_version(), &mut |target| {
        is_served &= group.serves(target, writes)
    });
    is_served.then_some(()).ok_or(CommandError::Words(
        "ERR Script attempted to access a non local key in a cluster node",
    ))
}

/// Whether a command is an `XREAD` or `XREADGROUP` whose `BLOCK` option would make it wait.
fn waits_for_stream(row: &CommandSpec, args: Arguments<'_>) -> bool {
    let blocking = row.about.blocking.and_then(|parse| parse(args).ok());
    blocking.is_some_and(|blocking| blocking.kind == Kind::Stream && blocking.keys().len() > 0)
}

/// Checks the length limits. Client input was checked earlier, but a script's arguments were not.
fn check_lengths(row: &CommandSpec, args: Arguments<'_>) -> Result<(), CommandError<'static>> {
    let too_large =
        |what, limit| Err(CommandError::OverLimit(DecodeError::TooLarge { what, limit }));
    for at in 1..args.len() {
        let length = args.get(at).len();
        if length > VALUE_BYTES_MAX {
            return too_large("value", VALUE_BYTES_MAX);
        }
        if length > KEY_BYTES_MAX && row.is_key(at, args.len()) {
            return too_large("key", KEY_BYTES_MAX);
        }
    }
    Ok(())
}

/// In scripts, `TIME` returns log time, which is the same on all nodes.
fn put_time(now: LogTimeMs, reply: &mut Reply<'_>) {
    reply.array(2);
    reply.bulk((now.0 / 1000).to_string().as_bytes());
    reply.bulk((now.0 % 1000 * 1000).to_string().as_bytes());
}
