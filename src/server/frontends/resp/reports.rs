//! Defers the commands that [only report](only_reports) something about the node, such as `TIME`
//! and `INFO`, until the earlier commands of their connection are answered. The later commands do
//! not wait for them.

use kvorum_commands::{LocalCommand, only_reports, reports_leader, reports_memory};
use kvorum_protocol::resp::{Args, Arguments, Shape};

use super::RespFrontend;
use super::transaction::OpenExec;
use crate::request::{ClientState, Execution, Pause, TurnContext};

/// The most reports that wait at once. Their replies may be long, and arise together.
const REPORTS_MAX: usize = 256;

/// A command whose reply has a place in the queue, and is yet to be made.
#[derive(Debug)]
pub enum Report {
    Single(LocalCommand),
    /// A transaction whose node-local commands are all reports.
    Exec(OpenExec),
}

impl Report {
    fn len(&self) -> usize {
        match self {
            Report::Single(_) => 1,
            Report::Exec(exec) => exec.local.len(),
        }
    }
}

impl RespFrontend {
    fn has_capacity_for(&self, reports: usize) -> bool {
        reports + self.reports.iter().map(|(_, report)| report.len()).sum::<usize>() <= REPORTS_MAX
    }

    /// Whether a command may be deferred.
    pub(super) fn may_defer(&self, args: Arguments<'_>) -> bool {
        only_reports(args) && self.has_capacity_for(1)
    }

    /// Whether the node-local commands of the open transaction, if any, may be deferred.
    pub(super) fn may_defer_queued(&self, client: &ClientState, turn: &TurnContext<'_>) -> bool {
        let (commands, mut args) = (self.state.local_commands(), Args::new());
        let awaits_election = turn.server.discovery.awaits_election(turn.now.monotonic, turn.node);
        // `MONITOR` lists them before the `EXEC`, and only if they have run.
        let is_possible =
            self.has_capacity_for(commands.len()) && !turn.server.observers.sees_all();
        commands.iter().all(|command| {
            let args = args.load(command.call());
            is_possible
                && only_reports(args)
                // Such a report must not include the writes after its transaction.
                && !reports_memory(args)
                && client.refusal_of(args, command.call().database()).is_none()
                && !(awaits_election && reports_leader(args))
        })
    }

    pub(super) fn defer(&mut self, args: Arguments<'_>) -> Result<(), Pause> {
        let (tag, shape) = (self.replies.next_tag(), (self.reply_version(), Shape::Read));
        let command = LocalCommand::new(0, self.state.database(), args);
        self.reports.push_back((tag, Report::Single(command)));
        self.replies.settle_command(Execution::Waiting, shape, self.state.command())
    }

    /// Returns the deferred transaction that waits under `tag`.
    #[inline]
    pub(super) fn deferred_exec(&mut self, tag: u32) -> Option<&mut OpenExec> {
        self.reports.iter_mut().find_map(|(own, report)| match report {
            Report::Exec(exec) if *own == tag => Some(exec),
            _ => None,
        })
    }

    pub(super) fn has_due_report(&self) -> bool {
        self.reports.front().is_some_and(|(tag, report)| {
            self.replies.is_oldest(*tag) && !matches!(report, Report::Exec(it) if it.is_waiting())
        })
    }

    /// Executes the reports whose earlier commands are answered.
    #[cold]
    pub(super) fn run_reports(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        out: &mut Vec<u8>,
    ) {
        let mut reply = Vec::new();
        while self.has_due_report()
            && let Some((tag, report)) = self.reports.pop_front()
        {
            reply.clear();
            let done = match &report {
                Report::Single(command) => self.execute_local(client, turn, command, &mut reply),
                Report::Exec(exec) => {
                    exec.merge(self.state.version(), &mut reply, |command, out| {
                        self.execute_local(client, turn, command, out)
                    })
                }
            };
            assert_eq!(done, Ok(()), "a report has no effect");
            self.replies.complete(tag, out, |(version, _), out| match version {
                Some(_) => out.extend_from_slice(&reply),
                None => reply.clear(),
            });
            self.note_reply(tag, reply.len());
        }
        if self.replies.is_empty() {
            client.on_all_answered();
        }
    }
}
