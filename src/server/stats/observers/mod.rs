//! Request observers: command statistics, hot key sampling, `MONITOR` and the audit log. Every
//! request is counted; checking whether an observer needs it costs one comparison.

mod monitors;

use std::net::SocketAddr;
use std::time::Duration;

use kvorum_commands::{
    AuditClass, CommandNumber, CommandStats, HotKeys, Observed, REQUESTS_PER_SAMPLE, Work,
};
use kvorum_core::{Instant, Now, Sampling};
use kvorum_protocol::resp::Args;

pub use monitors::Monitors;

use crate::clock;
use crate::logging::{AuditLog, Entry};

/// The most keys sampled from one command.
const SAMPLED_KEYS_MAX: usize = 16;

/// An executed command.
pub struct Executed<'a> {
    /// The command and its arguments.
    pub command: Observed<'a>,
    /// The number of its database.
    pub database: u8,
    /// The protocol in which it arrived.
    pub protocol: &'static str,
    /// Whether it was refused before execution.
    pub is_refused: bool,
    /// The outcome: [`DONE`], [`ACCEPTED`], or an error code.
    pub outcome: &'a str,
}

/// The command is executed and answered.
pub const DONE: &str = "done";
/// The command is admitted, and its result is not yet known.
pub const ACCEPTED: &str = "accepted";

/// All request observers.
#[derive(Debug)]
pub struct Observers {
    /// The number of the next request that an observer needs.
    inspect_from: u64,
    /// The number of the next request whose keys are sampled.
    next_sample: u64,
    timing: Timing,
    /// How often each command was sent, and how long it took.
    pub commands: CommandStats,
    /// The most used keys.
    pub hot_keys: HotKeys,
    /// The `MONITOR` connections.
    pub monitors: Monitors,
    audit: Option<AuditLog>,
}

impl Observers {
    /// Creates the observers, with an optional audit log.
    pub fn new(audit: Option<AuditLog>) -> Observers {
        let mut observers = Observers {
            inspect_from: 0,
            next_sample: REQUESTS_PER_SAMPLE,
            timing: Timing::default(),
            commands: CommandStats::default(),
            hot_keys: HotKeys::default(),
            monitors: Monitors::default(),
            audit,
        };
        observers.reschedule();
        observers
    }

    /// Counts request number `requests`. Returns whether an observer needs to see it.
    #[inline(always)]
    pub fn count(&mut self, requests: u64, command: CommandNumber) -> bool {
        self.commands.count(command);
        requests >= self.inspect_from && self.inspect(requests, command)
    }

    #[cold]
    fn inspect(&mut self, request: u64, command: CommandNumber) -> bool {
        if request >= self.timing.inspect_from()
            && let Some(took) = self.timing.end(request, clock::monotonic())
        {
            self.commands.time(command, Work::Serve, took);
        }
        self.reschedule();
        self.sees_all() || request >= self.next_sample
    }

    /// Marks the start of serving a connection. `now` is the turn's time.
    #[inline]
    pub fn begin(&mut self, now: Instant) {
        if now >= self.timing.begins_from {
            self.begin_timed();
        }
    }

    #[cold]
    fn begin_timed(&mut self) {
        self.timing.begin(clock::monotonic());
        self.reschedule();
    }

    /// Whether an observer needs every request.
    pub fn sees_all(&self) -> bool {
        self.inspect_from == 0
    }

    /// Recomputes which request is observed next. Call it after the observers change.
    pub fn reschedule(&mut self) {
        let sees_all = self.audit.is_some() || !self.monitors.is_empty();
        let next = self.next_sample.min(self.timing.inspect_from());
        self.inspect_from = if sees_all { 0 } else { next };
    }

    /// Reports the command counted as `request` to the observers.
    #[cold]
    pub fn observe(
        &mut self,
        now: &Now,
        request: u64,
        (user, address): (&str, SocketAddr),
        is_user: &dyn Fn(&[u8]) -> bool,
        executed: &Executed<'_>,
    ) {
        if request >= self.next_sample {
            self.sample(now.monotonic, executed);
            // Randomize the interval, so that sampling does not alias with periodic clients.
            self.next_sample = request + rand::random_range(1..2 * REQUESTS_PER_SAMPLE);
            self.reschedule();
        }
        if !executed.is_refused || executed.command.deed() == AuditClass::Login {
            self.monitors.observe(now.wall_ms, address, executed);
        }
        if let Some(audit) = &mut self.audit {
            audit.note(&Entry {
                at_ms: now.wall_ms,
                user,
                address,
                protocol: executed.protocol,
                command: executed.command,
                is_user,
                outcome: executed.outcome,
            });
        }
    }

    /// Audits a login as `name` by client certificate, which has no command of its own.
    pub fn note_certificate(
        &mut self,
        now: &Now,
        user: &str,
        address: SocketAddr,
        name: &str,
        outcome: &str,
    ) {
        let Some(audit) = &mut self.audit else { return };
        let mut args = Args::new();
        [&b"AUTH"[..], name.as_bytes(), b""].iter().for_each(|word| args.add(word));
        audit.note(&Entry {
            at_ms: now.wall_ms,
            user,
            address,
            protocol: "tls",
            command: Observed::new(args.of(&[])),
            // The name is from a verified certificate.
            is_user: &|_| true,
            outcome,
        });
    }

    /// Whether the node has an audit log.
    pub fn has_audit_log(&self) -> bool {
        self.audit.is_some()
    }

    /// Audits a call of a service. No other observer sees it, because reading their output
    /// needs no permission in the service's keyspace.
    pub fn note_call(
        &mut self,
        now: &Now,
        (user, address): (&str, SocketAddr),
        is_user: &dyn Fn(&[u8]) -> bool,
        (protocol, method, class): (&'static str, &'static str, AuditClass),
        names: &[&[u8]],
        outcome: &str,
    ) {
        let Some(audit) = &mut self.audit else { return };
        let mut args = Args::new();
        [method.as_bytes()].iter().chain(names).for_each(|word| args.add(word));
        let command = Observed::verb(method, class, args.of(&[]));
        audit.note(&Entry {
            at_ms: now.wall_ms,
            user,
            address,
            protocol,
            command,
            is_user,
            outcome,
        });
    }

    /// Flushes this turn's audit entries.
    pub fn end_turn(&mut self) {
        if let Some(audit) = &mut self.audit {
            audit.end_turn();
        }
    }

    fn sample(&mut self, now: Instant, executed: &Executed<'_>) {
        let now = since_start(now);
        for key in executed.command.keys().into_iter().take(SAMPLED_KEYS_MAX) {
            self.hot_keys.note(now, executed.database, key);
        }
    }

    /// Removes a connection from the monitors.
    pub fn remove_monitor(&mut self, connection: u64) {
        if !self.monitors.is_empty() {
            self.monitors.remove(connection);
            self.reschedule();
        }
    }

    /// Clears the statistics, for `CONFIG RESETSTAT`.
    pub fn reset(&mut self, now: Instant) {
        self.commands = CommandStats::default();
        self.hot_keys.clear(since_start(now));
    }
}

/// Returns the uptime.
pub fn since_start(now: Instant) -> Duration {
    now.since(Instant::default())
}

/// Times some of the requests.
///
/// A request's time starts when the previous one on its connection ends, or when the connection
/// starts being served. So the clock is read only at request boundaries, where the counters are
/// checked anyway, and unsampled requests cost nothing extra.
#[derive(Debug, Default)]
struct Timing {
    sampling: Sampling,
    /// When the current request began, if it is timed.
    began: Option<Instant>,
    /// A connection served at or after this time starts a timed request.
    pub begins_from: Instant,
}

impl Timing {
    /// Returns the number of the next request whose end needs a clock read. Requests count from 1.
    pub fn inspect_from(&self) -> u64 {
        let next = self.sampling.next();
        if self.began.is_some() { next.max(1) } else { next.saturating_sub(1).max(1) }
    }

    /// Starts timing a connection's next request.
    pub fn begin(&mut self, now: Instant) {
        self.sampling.look(now);
        self.set_began(Some(now));
    }

    /// Ends a request. Returns its duration if it was timed.
    pub fn end(&mut self, request: u64, now: Instant) -> Option<Duration> {
        let began = self.began;
        if began.is_some() {
            self.sampling.go_on(request, now);
        }
        let is_next = request + 1 >= self.sampling.next();
        self.set_began(is_next.then_some(now));
        began.map(|began| now.since(began))
    }

    fn set_began(&mut self, began: Option<Instant>) {
        self.began = began;
        self.begins_from = match began {
            Some(_) => Instant::default(),
            None => self.sampling.again_at(),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(micros: u64) -> Instant {
        Instant(micros * 1000)
    }

    #[test]
    fn a_request_starts_with_its_connection_or_after_the_previous_request() {
        let mut timing = Timing::default();
        assert!(timing.begins_from <= at(0));
        timing.begin(at(5));
        assert_eq!(timing.inspect_from(), 1);
        assert_eq!(timing.end(1, at(8)), Some(Duration::from_micros(3)));
        // The request before a timed one only provides its start time.
        let before = timing.inspect_from();
        assert!(before > 1, "not all of them");
        assert_eq!(timing.end(before, at(20)), None);
        assert_eq!(timing.inspect_from(), before + 1);
        assert_eq!(timing.end(before + 1, at(24)), Some(Duration::from_micros(4)));
        // Likewise, but another connection is served between the two.
        let before = timing.inspect_from();
        assert_eq!(timing.end(before, at(30)), None);
        assert!(timing.begins_from <= at(30));
        timing.begin(at(70));
        assert_eq!(timing.end(before + 1, at(71)), Some(Duration::from_micros(1)));
        // After a long pause, the next request is timed.
        assert!(timing.begins_from > at(1000) && timing.begins_from < at(1_000_000));
        timing.begin(at(1_000_000));
        assert!(timing.inspect_from() <= before + 2);
        assert_eq!(timing.end(before + 2, at(1_000_009)), Some(Duration::from_micros(9)));
    }
}
