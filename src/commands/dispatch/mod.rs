//! Maps a command to an action, and executes the commands about the node itself.

pub(crate) mod routing;

use crate::data::search::deletes_documents;
use kvorum_protocol::catalog::check_call;
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::command::{Call, Command, Op};
use kvorum_protocol::limits::Limits;
use kvorum_protocol::request::{Read, Request};
use kvorum_protocol::resp::{Args, Arguments, Reply, Shape, Version};

use crate::admin::config::sets_replicated;
use crate::admin::publish::check_channel;
use crate::command_error::CommandError;
use crate::connection::CommandNumber;
use crate::connection::ConnectionState;
use crate::connection::queue::Queued;
use crate::denials::Refusal;
use crate::effects::{Action, After};
use crate::spec::flag::Flag;
use crate::spec::traits::Role;
use crate::spec::{CommandContext, CommandSpec, Handler, StateHandler};
use crate::stats::facts::Facts;
use crate::table::plain::PlainCommand;
use crate::table::{number_of_arguments, resolve, resolve_numbered};
use crate::words::database;

/// Maps a decoded command, which has at least a name, to an action.
///
/// `refusal` is the result of the [permission check](crate::table::acl::authorize), and rejects the
/// command. Key lists are encoded into `scratch`. An immediate reply is appended to `out`, which is
/// otherwise unchanged.
#[inline]
pub fn dispatch<'a>(
    session: &mut ConnectionState,
    args: Arguments<'a>,
    refusal: Option<&'a Refusal>,
    limits: &Limits,
    scratch: &'a mut Vec<u8>,
    out: &mut Vec<u8>,
) -> Action<'a> {
    let action = match resolve_numbered(args, NEWEST) {
        Ok((number, row)) => {
            session.begin_command(number);
            match refusal {
                Some(refusal) => Err(CommandError::Refused(refusal)),
                None if session.is_selecting() => Ok(Action::Later),
                None if is_forbidden(session, row) => Err(CommandError::Subscribed(row.name)),
                None if session.is_in_transaction() && !row.has(Flag::NotQueued) => {
                    queue(session, row, args, limits, out)
                }
                None => begin(session, row, args, limits, scratch, out),
            }
        }
        Err(refusal) => {
            session.begin_command(number_of_arguments(args));
            Err(refusal)
        }
    };
    action.unwrap_or_else(|refusal| {
        session.note_refusal(args, &refusal);
        let reply = &mut Reply::new(out, session.version());
        match refusal {
            // Only a refusal at this point depends on the node's settings.
            CommandError::OverLimit(error) => {
                reply.error(format!("ERR {}", error.for_client()).as_bytes());
            }
            _ => refusal.write(reply),
        }
        Action::Reply
    })
}

#[inline]
fn begin<'a>(
    session: &mut ConnectionState,
    row: &CommandSpec,
    args: Arguments<'a>,
    limits: &Limits,
    scratch: &'a mut Vec<u8>,
    out: &mut Vec<u8>,
) -> Result<Action<'a>, CommandError<'a>> {
    let version = session.version();
    match row.run {
        Handler::FastPath(..) | Handler::Read(_) | Handler::Write(_) | Handler::Alone(_) => {
            request(session, row, args, limits, scratch)
        }
        Handler::Publish(_) => {
            check_channel(args.get(1))?;
            let action = request(session, row, args, limits, scratch)?;
            let Action::Request { request, .. } = action else { return Ok(action) };
            // The node fills in the number of receivers.
            Ok(Action::Request { request, shape: Shape::Receivers(0) })
        }
        Handler::Request(run) => run(args, limits, scratch),
        Handler::Answer(run) => run(args, &mut Reply::new(out, version)).map(|()| Action::Reply),
        Handler::Session(run, _) => {
            run(args, session, &mut Reply::new(out, version)).map(|()| Action::Reply)
        }
        Handler::SessionRequest(run, _) => run(args, session, limits, scratch),
        Handler::Barrier(_) | Handler::Report(..) => Ok(Action::Barrier),
        Handler::Subcommand => Err(CommandError::WrongArity(row.name)),
    }
}

impl PlainCommand {
    /// Makes it the connection's current command, and returns its number.
    #[inline]
    pub fn begin(&self, session: &mut ConnectionState) -> CommandNumber {
        session.begin_command(self.number);
        self.number
    }

    /// Returns the action for a [plain](ConnectionState::is_plain) connection, or `None` if
    /// [`dispatch`] would refuse the command.
    #[inline(always)]
    pub fn action<'a>(
        &self,
        session: &ConnectionState,
        args: Arguments<'a>,
        limits: &Limits,
        scratch: &'a mut Vec<u8>,
    ) -> Option<Action<'a>> {
        request(session, self.row, args, limits, scratch).ok()
    }
}

/// Returns the request that runs a command on the keyspace.
#[inline(always)]
fn request<'a>(
    session: &ConnectionState,
    row: &CommandSpec,
    args: Arguments<'a>,
    limits: &Limits,
    scratch: &'a mut Vec<u8>,
) -> Result<Action<'a>, CommandError<'a>> {
    if let Handler::FastPath(fast_path, _) = row.run
        && session.database() == 0
        && (fast_path.fits)(args.len())
    {
        return (fast_path.request)(args, limits, scratch);
    }
    scratch.clear();
    Call::encode(session.database(), args.from(0), scratch);
    let call = Call::trusted(scratch);
    check_call(call, limits).map_err(CommandError::OverLimit)?;
    let (request, shape) = match row.run.state_alone() {
        Some(StateHandler::Write(_)) => {
            (Request::Write(Command::new(Op::Call(call))), Shape::Written)
        }
        _ => (Request::Read(Read::Call(call)), Shape::Read),
    };
    Ok(Action::Request { request, shape })
}

fn queue<'a>(
    session: &mut ConnectionState,
    row: &CommandSpec,
    args: Arguments<'a>,
    limits: &Limits,
    out: &mut Vec<u8>,
) -> Result<Action<'a>, CommandError<'a>> {
    let kind = match row.run.state().filter(|_| row.run.barrier().is_none()) {
        Some(_) if row.about.role == Role::DefinesIndex => match deletes_documents(args) {
            true => Queued::DropWithDocuments,
            false => Queued::Definition,
        },
        Some(StateHandler::Write(_)) => Queued::Write,
        // The log stores all commands of a transaction that writes.
        Some(_) if row.has_stray_secrets(args) => return Err(CommandError::NotInTransaction),
        Some(_) if row.about.role == Role::ReadsIndex => Queued::Search,
        Some(_) => Queued::Read,
        None if may_run_locally(row, args) => Queued::Local,
        None => return Err(CommandError::NotInTransaction),
    };
    // An invalid database number fails when the command executes.
    let selected =
        if row.about.role == Role::SelectsDatabase { database(args.get(1)).ok() } else { None };
    session.queue(kind, args, selected, limits)?;
    Reply::new(out, session.version()).simple("QUEUED");
    Ok(Action::Reply)
}

/// Whether a command for which [`dispatch`] returned [`Action::Barrier`] only reports something.
/// Later commands need not wait for it, so its statistics may already include them.
#[must_use]
pub fn only_reports(args: Arguments<'_>) -> bool {
    const NAMES: [&str; 25] = [
        "acl|genpass",
        "acl|whoami",
        "client|getname",
        "client|getredir",
        "client|id",
        "commandlog|get",
        "commandlog|len",
        "config|get",
        "hotkeys",
        "info",
        "lastsave",
        "latency|doctor",
        "latency|graph",
        "latency|histogram",
        "latency|history",
        "latency|latest",
        "lolwut",
        "memory|doctor",
        "memory|malloc-stats",
        "memory|stats",
        "module|list",
        "role",
        "slowlog|get",
        "slowlog|len",
        "time",
    ];
    resolve(args).is_ok_and(|row| NAMES.contains(&row.name) || row.name.starts_with("pubsub|"))
}

/// Executes a command about the node (`INFO` or `HOTKEYS`) for a non-RESP client, and appends its
/// neutral reply.
pub fn describe_node(call: Call<'_>, facts: &Facts<'_>, out: &mut Vec<u8>) {
    let mut args = Args::new();
    let args = args.load(call);
    let mut session = ConnectionState::default();
    let reply = Reply::neutral(out, usize::MAX);
    let mut context =
        CommandContext { session: &mut session, facts, reply, after: After::Continue };
    let done = match resolve(args) {
        Ok(CommandSpec { run: Handler::Barrier(run), .. }) => run(args, &mut context),
        Ok(_) => Err(CommandError::NotHere(args.get(0))),
        Err(refusal) => Err(refusal),
    };
    if let Err(refusal) = done {
        refusal.write(&mut context.reply);
    }
}

/// Executes a command for which [`dispatch`] returned [`Action::Barrier`], and appends its reply to
/// `out`.
///
/// # Panics
/// For any other command.
pub fn execute(
    session: &mut ConnectionState,
    args: Arguments<'_>,
    facts: &Facts<'_>,
    out: &mut Vec<u8>,
) -> After {
    let row = resolve(args).ok();
    let Some((role, run)) = row.and_then(|row| Some((row.about.role, row.run.barrier()?))) else {
        panic!("{} is no barrier", args.get(0).escape_ascii());
    };
    let reply = Reply::new(out, session.version());
    let mut context = CommandContext { session, facts, reply, after: After::Continue };
    if let Err(refusal) = run(args, &mut context) {
        refusal.write(&mut context.reply);
    }
    let after = context.after;
    if role == Role::Client {
        session.defer_caching();
    }
    after
}

/// Whether a command is forbidden because a RESP2 connection is subscribed.
#[inline]
fn is_forbidden(session: &ConnectionState, row: &CommandSpec) -> bool {
    session.is_subscribed() && session.version() == Version::Resp2 && !row.has(Flag::ForSubscribers)
}

/// Whether a command can be a [`LocalCommand`](crate::LocalCommand).
fn may_run_locally(row: &CommandSpec, args: Arguments<'_>) -> bool {
    let is_excluded = row.has(Flag::NoMulti) || row.has(Flag::ChangesMode) || sets_replicated(args);
    row.run.barrier().is_some() && !is_excluded
}
