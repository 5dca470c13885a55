//! Clients that send a write without waiting for the read before it, as a pipelined `WATCH` and
//! `EXEC` do. If the read is pinned and both succeed, no other write has come between them.
//!
//! They run only for seeds with the bit [`PINNED_SEEDS`], and have their own random numbers.

use std::ops::Range;

use kvorum_core::{Node, Now, Options, ReadContext, ReplyTo, WriteOutcome};
use kvorum_protocol::command::Call;
use kvorum_protocol::{Command, Op, Read};
use kvorum_replica::Origin;

use super::World;
use super::commands::encode_line;
use super::frontend::Outcome;
use crate::world::chance::Chance;
use crate::world::requests::Served;
use crate::world::time::{MILLISECOND, Time};
use crate::world::{Checked, Place};

pub const PINNED_SEEDS: u64 = 1 << 39;

/// The database of the counter, which the model ignores.
pub const DATABASE: u8 = 6;

/// The services that stand for the connections of a node.
pub const SERVICES: Range<u16> = 5..8;

/// The longest pause of a connection. It begins again in the first turn after that.
const PAUSE_MAX: Time = 400 * MILLISECOND;

const READ_TAG: u32 = 0;
const WRITE_TAG: u32 = 1;

/// The requests of a connection.
#[derive(Default)]
pub struct Attempt {
    unanswered: usize,
    next_at: Time,
    /// The counter in the replies to the pinned read and to the write.
    counts: [Option<u64>; 2],
}

pub fn random_numbers(seed: u64) -> Option<Chance> {
    (seed & PINNED_SEEDS != 0).then(|| Chance::new(!seed))
}

impl super::Options {
    /// Selects a cluster in which followers take their shortcuts.
    pub fn prepare_pinned_reads(&mut self) {
        (self.voters, self.holds_version) = (3, false);
        // The further writes keep a snapshot running, whose slices would use up the run's events.
        self.snapshots.pause = self.snapshots.pause.max(MILLISECOND);
    }
}

impl World {
    pub fn serve_pinned_reads(&mut self, place: Place, node: &mut Node, now: &Now) {
        let Some(chance) = self.test.pinned_reads.as_mut() else { return };
        let frontend = &mut self.test.frontends[place];
        for service in SERVICES {
            let attempt = frontend.attempts.entry(service).or_default();
            if attempt.unanswered > 0 || self.test.clients.are_quiet || self.now < attempt.next_at {
                continue;
            }
            let to = |tag| ReplyTo { forwards: true, ..Origin::Service(service).reply_to(tag) };
            let after = frontend.last_writes.entry(to(READ_TAG).connection).or_default();
            let (options, call) = (Options::default(), encode_line(DATABASE, "STRLEN n"));
            let context = ReadContext { to: to(READ_TAG), after: *after, hash: None, options };
            let read = Read::Call(Call::trusted(&call));
            let served = Served::<Outcome>::of_read(node.read(now, &context, &read, &mut vec![]));
            *attempt =
                Attempt { next_at: self.now + chance.between(0, PAUSE_MAX), ..Attempt::default() };
            let is_waiting = matches!(served, Served::Waiting);
            attempt.unanswered += usize::from(is_waiting);
            // An unpinned write only competes with the others.
            let is_pinned = is_waiting && node.shortcuts().pin_reads(context.to);
            let tag = if is_pinned { WRITE_TAG } else { WRITE_TAG + 1 };
            let call = encode_line(DATABASE, "APPEND n x");
            match node.write(now, to(tag), &Command::new(Op::Call(Call::trusted(&call))), &options)
            {
                WriteOutcome::Waiting(index) => *after = index,
                WriteOutcome::Forwarded => {}
                WriteOutcome::Later(_) | WriteOutcome::Refused(_) => continue,
            }
            attempt.unanswered += 1;
        }
    }

    pub fn check_pinned_reply(
        &mut self,
        place: Place,
        (service, tag): (u16, u32),
        outcome: &Outcome,
    ) -> Checked {
        let attempt = self.test.frontends[place].attempts.entry(service).or_default();
        attempt.unanswered -= 1;
        if let (Some(count), Outcome::Reply(_, reply)) =
            (attempt.counts.get_mut(tag as usize), outcome)
        {
            *count = reply.strip_prefix(':').and_then(|it| it.trim_end().parse().ok());
        }
        let [Some(read), Some(written)] = attempt.counts else { return Ok(()) };
        let what = format_args!("it has read {read}, and written {written}");
        self.machines[place].ensure(written == read + 1, "a pinned read precedes its write", what)
    }
}
