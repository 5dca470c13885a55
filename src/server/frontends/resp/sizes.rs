//! Reports large requests and replies to `COMMANDLOG`.
//!
//! A command that waits for its reply has left the input by the time the reply's size is known, so
//! the connection saves the beginning of its arguments.

use std::collections::VecDeque;

use kvorum_commands::{LogKind, Observed, SlowCommand, SlowLog};
use kvorum_protocol::Limits;
use kvorum_protocol::resp::{Args, Arguments, Decoded, Decoder};

use super::RespFrontend;
use crate::clock;
use crate::output::Replies;
use crate::request::TurnContext;

/// The capacity that is retained while no command is saved.
const KEPT_COMMANDS: usize = 256;
const KEPT_BYTES: usize = 16 << 10;

/// A command up to this length is copied as it was sent, which is faster than saving its arguments.
const COPIED_BYTES_MAX: usize = 256;

/// Answered commands are dropped once the saved ones outnumber the pending replies by this many.
const DROPPED_TOGETHER: usize = 64;

/// The waiting commands of a connection whose replies can be large.
#[derive(Debug, Default)]
pub struct SavedCommands {
    /// The tag of each command, its length in `bytes` and whether it is copied, the oldest first.
    commands: VecDeque<(u32, usize, bool)>,
    /// The commands, from `start` on.
    bytes: Vec<u8>,
    start: usize,
    /// The log's threshold when the last command was saved. Replies are encoded where the log is
    /// out of reach.
    reply_bytes_min: usize,
    /// The commands and the sizes of the large replies that are not reported yet.
    large: Vec<(SlowCommand, usize)>,
}

impl RespFrontend {
    /// Returns a count that grows with each byte of a reply, also if that waits for earlier ones.
    #[inline(always)]
    pub(super) fn position(&self, out: &Replies<'_>) -> usize {
        out.position() + self.replies.ready_bytes()
    }

    /// Takes the current command as it was `sent`, and the size of its immediate reply. `may_wait`
    /// is false if it has certainly been answered.
    #[inline(always)]
    pub(super) fn measure(
        &mut self,
        turn: &mut TurnContext<'_>,
        (args, sent): (Arguments<'_>, &[u8]),
        reply_bytes: usize,
        may_wait: bool,
    ) {
        let log = &turn.server.control.slow_log;
        if may_wait && log.may_log_reply(self.state.command(), args) {
            self.save_command(log, args, sent);
        }
        if log.may_be_large(sent.len().max(reply_bytes)) {
            self.note_sizes(turn, args, [sent.len(), reply_bytes]);
        }
    }

    #[cold]
    fn note_sizes(&self, turn: &mut TurnContext<'_>, args: Arguments<'_>, sizes: [usize; 2]) {
        // The passwords in an unknown command cannot be redacted.
        let command = || Observed::new(args).name().map(|_| SlowCommand::of(args));
        let (log, unix_time_s) = (&mut turn.server.control.slow_log, turn.now.wall_ms / 1000);
        for (kind, bytes) in [LogKind::LargeRequest, LogKind::LargeReply].into_iter().zip(sizes) {
            if bytes > 0 {
                log.note_in(kind, bytes as u64, unix_time_s, command, || self.slow_log_names());
            }
        }
    }

    /// Saves the current command if it waits for its reply.
    #[inline]
    fn save_command(&mut self, log: &SlowLog, args: Arguments<'_>, sent: &[u8]) {
        if self.replies.newest() == Some(None) {
            let (saved, tag) = (&mut self.saved, self.replies.next_tag().wrapping_sub(1));
            let (start, is_copied) = (saved.bytes.len(), sent.len() <= COPIED_BYTES_MAX);
            match is_copied {
                true => saved.bytes.extend_from_slice(sent),
                false => SlowCommand::save(args, &mut saved.bytes),
            }
            saved.commands.push_back((tag, saved.bytes.len() - start, is_copied));
            saved.reply_bytes_min = log.reply_bytes_min();
        }
    }

    /// Returns the command that waits under `tag`, if it was saved.
    #[cold]
    pub fn saved_command(&self, tag: u32) -> Option<SlowCommand> {
        let mut end = self.saved.start;
        let &(_, length, is_copied) = self.saved.commands.iter().find(|(own, length, _)| {
            end += length;
            *own == tag
        })?;
        let (bytes, mut args) = (&self.saved.bytes[end - length..end], Args::new());
        if !is_copied {
            return Some(SlowCommand::of_saved(bytes));
        }
        let decoded = Decoder::default().decode(bytes, &Limits::MAX, &mut args);
        matches!(decoded, Ok(Decoded::Command { .. })).then(|| SlowCommand::of(args.of(bytes)))
    }

    /// Whether any command is saved.
    #[inline(always)]
    pub(super) fn has_saved_commands(&self) -> bool {
        !self.saved.commands.is_empty()
    }

    /// Records the size of the reply under `tag`. Drops the answered commands in groups.
    #[inline(always)]
    pub(super) fn note_reply(&mut self, tag: u32, bytes: usize) {
        if bytes >= self.saved.reply_bytes_min
            || self.replies.is_empty()
            || self.saved.commands.len() >= self.replies.len() + DROPPED_TOGETHER
        {
            self.note_and_drop(tag, bytes);
        }
    }

    #[inline(never)]
    fn note_and_drop(&mut self, tag: u32, bytes: usize) {
        if bytes >= self.saved.reply_bytes_min.max(1)
            && let Some(command) = self.saved_command(tag)
        {
            self.saved.large.push((command, bytes));
        }
        let SavedCommands { commands, bytes, start, .. } = &mut self.saved;
        while let Some((_, length, _)) = commands.pop_front_if(|it| !self.replies.contains(it.0)) {
            *start += length;
        }
        if *start > bytes.len() / 2 {
            bytes.drain(..std::mem::take(start));
        }
        if commands.is_empty() {
            commands.shrink_to(KEPT_COMMANDS);
            bytes.shrink_to(KEPT_BYTES);
        }
    }

    /// Moves the recorded replies to the log, and the `long` ones that the outbox has measured.
    #[inline]
    pub fn report_large_replies(
        &mut self,
        long: &mut Vec<(SlowCommand, usize)>,
        log: &mut SlowLog,
    ) {
        if self.saved.large.is_empty() && long.is_empty() {
            return;
        }
        let unix_time_s = clock::now().wall_ms / 1000;
        for (command, bytes) in [long, &mut self.saved.large].map(std::mem::take).concat() {
            let names = || self.slow_log_names();
            log.note_in(LogKind::LargeReply, bytes as u64, unix_time_s, || Some(command), names);
        }
    }
}
