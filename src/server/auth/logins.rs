//! Password checks and their throttling. A correct password is hashed once and then cached, so
//! clients that reconnect after a failover are admitted at once.
//!
//! A *throttle* has one new password checked at a time. Every new wrong password closes it for a
//! delay that doubles. A repeat of a wrong password is not a guess: it is refused without closing
//! anything, so a client with an outdated password does not delay others.
//!
//! An address has a throttle for each user, so one application's failures delay no other. Unknown
//! users share one, as do those beyond [`USERS_MAX`], which keeps guessing across users slow.
//!
//! While a throttle is closed, a cached password passes only if no unchecked password was tried for
//! its user. Otherwise an attacker could guess against the cache, and hang up on each delay.
//!
//! Before it refuses a password, the node catches up with the leader, because the user may be newer
//! than the node's state. If that fails, the refusal is [inconclusive](Logins::has_caught_up), but
//! is throttled in the same way.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use kvorum_core::Instant;

use super::hashes::{Done, Job};
use crate::admission::network;

/// The delay after the first wrong password and of every repeat, and the longest delay.
const DELAY_MIN: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_millis(3200);

/// An address starts again at the shortest delay after this long without a new wrong password.
const RESET_AFTER: Duration = Duration::from_secs(60);

/// The most throttles. All further attempts share one.
const SOURCES_MAX: usize = 1024;

/// The most users with recent failures for which an address has separate throttles.
const USERS_MAX: usize = 8;

/// The most correct passwords that are cached, and the most wrong ones.
const KNOWN_MAX: usize = 16_384;

/// A keyed hash of a user's name, or of its name, a password and the hashes to compare it with.
pub type Digest = [u8; 32];

/// A connection and the password that it waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    /// The connection that waits.
    pub connection: u64,
    /// The digest of its attempt.
    pub digest: Digest,
}

/// The result of a password check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The password is correct.
    Correct,
    /// The password is wrong.
    Wrong,
    /// The password is wrong, and the same address has tried it before.
    WrongAgain,
}

/// An answer for a connection that waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The connection should try again.
    Again,
    /// The verdict on the attempt with this digest.
    Checked(Digest, Verdict),
    /// The barrier for the correct password with this digest has succeeded, or failed.
    Confirmed(Digest, bool),
    /// The modifiers of `ACL SETUSER`, with hashes for passwords.
    Prepared(Digest, Vec<Vec<u8>>),
}

/// The user of an attempt.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The digest of its name.
    pub user: Digest,
    /// Whether any password could be correct.
    pub has_password: bool,
}

/// The network of a client, with its user unless it shares a throttle. `None` stands for all beyond
/// [`SOURCES_MAX`].
type Source = Option<(IpAddr, Option<Digest>)>;

/// The throttling state of a [`Source`].
#[derive(Debug, Default)]
struct Throttle {
    /// The password that is being checked.
    checks: Option<Ticket>,
    /// Whether the users have changed since that check began.
    is_outdated: bool,
    /// The users for which unchecked passwords were tried since the throttle closed.
    suspects: HashSet<Digest>,
    /// The number of different wrong passwords.
    failures: u32,
    closed_until: Instant,
    /// The attempt that is refused when the throttle opens.
    refused: Option<Ticket>,
    /// The connections that try again when the throttle opens.
    waiting: Vec<u64>,
}

impl Throttle {
    fn is_closed(&self) -> bool {
        self.checks.is_some() || self.refused.is_some()
    }

    fn is_idle(&self, now: Instant) -> bool {
        !self.is_closed() && (self.failures == 0 || now > self.closed_until.after(RESET_AFTER))
    }

    /// Answers the attempt that closed the throttle, and wakes the connections that wait.
    fn open(&mut self, ticket: Ticket, verdict: Verdict, answers: &mut Vec<(u64, Answer)>) {
        self.checks = None;
        self.refused = None;
        self.suspects = HashSet::new();
        answers.push((ticket.connection, Answer::Checked(ticket.digest, verdict)));
        answers.extend(self.waiting.drain(..).map(|connection| (connection, Answer::Again)));
    }
}

/// A wrong password whose refusal waits until the node has caught up with the leader.
#[derive(Clone, Copy, Debug)]
enum Failure {
    /// The password that the throttle of this address checks.
    New(Source),
    Repeat(Ticket),
}

/// The logins of this node.
#[derive(Debug, Default)]
pub struct Logins {
    correct: HashSet<Digest>,
    wrong: HashSet<(Source, Digest)>,
    throttles: BTreeMap<Source, Throttle>,
    openings: BinaryHeap<Reverse<(Instant, Source)>>,
    /// Repeats of wrong passwords, with the times at which they are refused.
    repeats: VecDeque<(Instant, Ticket)>,
    /// Failures that wait for the next catch-up to begin, for it to end, and for the users to be
    /// reread after it.
    unconfirmed: Vec<Failure>,
    confirming: Vec<Failure>,
    confirmed: Vec<Failure>,
    /// Whether the last catch-up has succeeded.
    has_caught_up: bool,
    /// Work for the hash thread.
    jobs: Vec<Job>,
    /// Connections to be served again.
    answers: Vec<(u64, Answer)>,
}

impl Logins {
    /// Returns true if the password is known to be correct for `user`. Otherwise the connection
    /// gets an [`Answer`] later.
    pub fn check(
        &mut self,
        now: Instant,
        ticket: Ticket,
        from: IpAddr,
        target @ Target { user, .. }: Target,
        job: impl FnOnce() -> Job,
    ) -> bool {
        let source = self.source(now, from, target);
        let throttle = self.throttles.entry(source).or_default();
        // The delay of a guess also holds for its repeats, which would reveal the verdict early.
        let is_delayed = throttle.refused.is_some_and(|refused| refused.digest == ticket.digest);
        if self.wrong.contains(&(source, ticket.digest)) && !is_delayed {
            self.unconfirmed.push(Failure::Repeat(ticket));
            return false;
        }
        if self.correct.contains(&ticket.digest) && !throttle.suspects.contains(&user) {
            return true;
        }
        throttle.suspects.insert(user);
        if throttle.is_closed() {
            throttle.waiting.push(ticket.connection);
        } else {
            throttle.checks = Some(ticket);
            throttle.is_outdated = false;
            self.jobs.push(job());
        }
        false
    }

    /// Queues the hashing of the passwords in an `ACL SETUSER`.
    pub fn prepare(&mut self, job: Job) {
        self.jobs.push(job);
    }

    fn source(&mut self, now: Instant, from: IpAddr, target: Target) -> Source {
        let network = network(from);
        let [first, own, last] =
            [[0; 32], target.user, [0xff; 32]].map(|it| Some((network, Some(it))));
        let others =
            self.throttles.range(first..=last).filter(|it| *it.0 != own && !it.1.is_idle(now));
        let is_separate = target.has_password && others.count() < USERS_MAX;
        let from = (network, is_separate.then_some(target.user));
        if self.throttles.len() >= SOURCES_MAX && !self.throttles.contains_key(&Some(from)) {
            self.throttles.retain(|_, throttle| !throttle.is_idle(now));
            if self.throttles.len() >= SOURCES_MAX {
                return None;
            }
        }
        Some(from)
    }

    /// Returns the work for the hash thread.
    pub fn take_jobs(&mut self) -> Vec<Job> {
        std::mem::take(&mut self.jobs)
    }

    /// Processes a result of the hash thread.
    pub fn on_result(&mut self, done: Done) {
        let (ticket, is_correct) = match done {
            Done::Checked(ticket, is_correct) => (ticket, is_correct),
            Done::Prepared(ticket, modifiers) => {
                let answer = Answer::Prepared(ticket.digest, modifiers);
                return self.answers.push((ticket.connection, answer));
            }
        };
        let throttle =
            self.throttles.iter_mut().find(|(_, throttle)| throttle.checks == Some(ticket));
        let (source, throttle) = throttle.expect("a closed throttle is not removed");
        if !is_correct {
            return self.unconfirmed.push(Failure::New(*source));
        }
        if self.correct.len() >= KNOWN_MAX {
            self.correct.clear();
        }
        self.correct.insert(ticket.digest);
        throttle.open(ticket, Verdict::Correct, &mut self.answers);
    }

    /// Notes that the users have changed, so the running checks may use outdated hashes.
    pub fn note_changed_users(&mut self) {
        self.throttles.values_mut().for_each(|throttle| throttle.is_outdated = true);
    }

    /// Returns true if the caller must begin a linearizable read now, and call
    /// [`end_catch_up`](Logins::end_catch_up) when it has succeeded or failed.
    #[inline]
    pub fn begin_catch_up(&mut self) -> bool {
        let is_due = self.is_catch_up_due();
        if is_due {
            self.confirming.append(&mut self.unconfirmed);
        }
        is_due
    }

    fn is_catch_up_due(&self) -> bool {
        !self.unconfirmed.is_empty() && self.confirming.is_empty()
    }

    /// Notes that the read has ended.
    pub fn end_catch_up(&mut self, has_succeeded: bool) {
        self.has_caught_up = has_succeeded;
        self.confirmed.append(&mut self.confirming);
    }

    /// Whether the passwords that are refused now were checked against the current users.
    pub fn has_caught_up(&self) -> bool {
        self.has_caught_up
    }

    /// Schedules the refusal of a wrong password. The connection is refused only if the hashes of
    /// its user are still those of its digest; if not, it tries again.
    fn refuse(&mut self, now: Instant, failure: Failure) {
        let source = match failure {
            Failure::New(source) => source,
            Failure::Repeat(ticket) => {
                return self.repeats.push_back((now.after(DELAY_MIN), ticket));
            }
        };
        let throttle = self.throttles.get_mut(&source).expect("a closed throttle is not removed");
        let ticket = throttle.checks.take().expect("the throttle waits for this refusal");
        if self.wrong.len() >= KNOWN_MAX {
            self.wrong.clear();
        }
        self.wrong.insert((source, ticket.digest));
        if throttle.is_outdated {
            // It may be the first login of a new user, which must not count.
            return throttle.open(ticket, Verdict::Wrong, &mut self.answers);
        }
        if now > throttle.closed_until.after(RESET_AFTER) {
            throttle.failures = 0;
        }
        let delay = DELAY_MIN * (1 << throttle.failures.min(16));
        throttle.failures = throttle.failures.saturating_add(1);
        throttle.closed_until = now.after(delay.min(DELAY_MAX));
        throttle.refused = Some(ticket);
        self.openings.push(Reverse((throttle.closed_until, source)));
    }

    /// Returns when the reactor must next process the logins.
    #[inline]
    pub fn deadline(&self) -> Instant {
        if self.is_catch_up_due() || !self.confirmed.is_empty() {
            return Instant::default();
        }
        let opening = self.openings.peek().map_or(Instant::NEVER, |Reverse((at, _))| *at);
        opening.min(self.repeats.front().map_or(Instant::NEVER, |(at, _)| *at))
    }

    /// Returns the connections to serve again, each with its answer. The users must be up to date
    /// with the node's state.
    pub fn take_answers(&mut self, now: Instant) -> Vec<(u64, Answer)> {
        for failure in std::mem::take(&mut self.confirmed) {
            self.refuse(now, failure);
        }
        while let Some(&Reverse((at, source))) = self.openings.peek()
            && at <= now
        {
            self.openings.pop();
            let throttle =
                self.throttles.get_mut(&source).expect("a closed throttle is not removed");
            let ticket = throttle.refused.expect("each opening refuses one attempt");
            throttle.open(ticket, Verdict::Wrong, &mut self.answers);
        }
        while let Some(&(at, Ticket { connection, digest })) = self.repeats.front()
            && at <= now
        {
            self.repeats.pop_front();
            self.answers.push((connection, Answer::Checked(digest, Verdict::WrongAgain)));
        }
        std::mem::take(&mut self.answers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fail(job: Job) -> Done {
        let Job::Check { ticket, .. } = job else { panic!("{job:?} is not a login") };
        Done::Checked(ticket, false)
    }

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
    const THERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2));

    /// The password that [`logins`] has cached.
    const CORRECT: u8 = 1;

    fn at(ms: u64) -> Instant {
        Instant::default().after(Duration::from_millis(ms))
    }

    fn ticket(connection: u64, password: u8) -> Ticket {
        Ticket { connection, digest: [password; 32] }
    }

    fn checked(connection: u64, password: u8, verdict: Verdict) -> (u64, Answer) {
        (connection, Answer::Checked([password; 32], verdict))
    }

    fn ask_as(logins: &mut Logins, user: u8, now: u64, from: IpAddr, ticket: Ticket) -> bool {
        let job = || Job::Check { ticket, password: Box::default(), hashes: Vec::new() };
        logins.check(at(now), ticket, from, Target { user: [user; 32], has_password: false }, job)
    }

    fn ask(logins: &mut Logins, now: u64, from: IpAddr, ticket: Ticket) -> bool {
        ask_as(logins, 0, now, from, ticket)
    }

    /// Fails all checks, catches up at once, and returns the answers that are due.
    fn turn(logins: &mut Logins, now: u64) -> Vec<(u64, Answer)> {
        logins.take_jobs().into_iter().for_each(|job| logins.on_result(fail(job)));
        if logins.begin_catch_up() {
            logins.end_catch_up(true);
        }
        logins.take_answers(at(now))
    }

    fn logins() -> Logins {
        Logins { correct: HashSet::from([[CORRECT; 32]]), ..Logins::default() }
    }

    #[test]
    fn concurrent_logins_with_one_password_are_checked_once() {
        let mut logins = Logins::default();
        assert!((0..1000).all(|id| !ask(&mut logins, 0, HERE, ticket(id, 1))));
        assert_eq!(logins.take_jobs().len(), 1);
        logins.on_result(Done::Checked(ticket(0, 1), true));
        let woken = turn(&mut logins, 0);
        assert_eq!((&woken[0], woken.len()), (&checked(0, 1, Verdict::Correct), 1000));
        assert!((0..1000).all(|id| ask(&mut logins, 0, HERE, ticket(id, 1))));
        assert!(ask(&mut logins, 0, THERE, ticket(7, 1)));
        assert!(logins.take_jobs().is_empty());
    }

    #[test]
    fn guesses_delay_only_their_own_address() {
        let (mut logins, mut now) = (logins(), 1);
        for (guess, delay) in (2..).zip([100, 200, 400, 800, 1600, 3200, 3200]) {
            assert!(!ask(&mut logins, now, HERE, ticket(2, guess)));
            assert_eq!(turn(&mut logins, now), []);
            assert!(!ask(&mut logins, now, HERE, ticket(3, CORRECT)), "it may be a guess");
            assert!(ask(&mut logins, now, THERE, ticket(4, CORRECT)));
            assert_eq!(turn(&mut logins, now + delay - 1), []);
            now += delay;
            let expected = [checked(2, guess, Verdict::Wrong), (3, Answer::Again)];
            assert_eq!(turn(&mut logins, now), expected);
        }
        assert!(ask(&mut logins, now, HERE, ticket(3, CORRECT)));
    }

    #[test]
    fn failures_delay_no_other_user_until_many_users_have_failed() {
        let mut logins = logins();
        ask(&mut logins, 0, HERE, ticket(2, 2));
        turn(&mut logins, 0);
        let is_checked_at_once = |user: u8| {
            let (ticket, has_password) = (ticket(user.into(), user), true);
            let job = || Job::Check { ticket, password: Box::default(), hashes: Vec::new() };
            logins.check(at(0), ticket, HERE, Target { user: [user; 32], has_password }, job);
            let is_checked = !logins.jobs.is_empty();
            turn(&mut logins, 0);
            is_checked
        };
        assert_eq!((10..40).map(is_checked_at_once).filter(|it| *it).count(), USERS_MAX);
    }

    #[test]
    fn repeats_of_a_wrong_password_delay_no_other_client() {
        let mut logins = logins();
        ask(&mut logins, 0, HERE, ticket(2, 2));
        turn(&mut logins, 0);
        assert_eq!(turn(&mut logins, 100), [checked(2, 2, Verdict::Wrong)]);
        for now in (1..20).map(|second| second * 1000) {
            assert!(!ask(&mut logins, now, HERE, ticket(2, 2)));
            assert!(logins.take_jobs().is_empty());
            assert!(ask(&mut logins, now, HERE, ticket(3, CORRECT)));
            assert_eq!(turn(&mut logins, now), []);
            assert_eq!(turn(&mut logins, now + 100), [checked(2, 2, Verdict::WrongAgain)]);
        }
        assert_eq!(logins.throttles[&Some((HERE, None))].failures, 1);
    }

    #[test]
    fn a_throttle_closed_by_another_user_allows_no_guessing_against_the_cache() {
        let mut logins = logins();
        ask_as(&mut logins, 9, 0, HERE, ticket(2, 2));
        assert!(ask(&mut logins, 0, HERE, ticket(3, CORRECT)));
        assert!(!ask(&mut logins, 0, HERE, ticket(4, 4)));
        assert!(!ask(&mut logins, 0, HERE, ticket(5, CORRECT)), "it may be the second guess");
    }

    #[test]
    fn a_user_that_arrives_during_the_catch_up_is_no_failure() {
        let mut logins = logins();
        ask(&mut logins, 0, HERE, ticket(2, 2));
        logins.on_result(Done::Checked(ticket(2, 2), false));
        assert!(logins.begin_catch_up());
        assert_eq!((logins.take_answers(at(4000)), logins.deadline()), (vec![], Instant::NEVER));
        logins.note_changed_users();
        logins.end_catch_up(true);
        assert_eq!(logins.take_answers(at(4000)), [checked(2, 2, Verdict::Wrong)]);
        let throttle = &logins.throttles[&Some((HERE, None))];
        assert!(throttle.failures == 0 && !throttle.is_closed());
    }

    #[test]
    fn the_number_of_throttled_addresses_is_bounded() {
        let mut logins = Logins::default();
        for number in 0..2000_u32 {
            ask(&mut logins, 0, IpAddr::V4(number.into()), ticket(number.into(), 3));
        }
        assert_eq!(logins.throttles.len(), SOURCES_MAX + 1);
        assert_eq!(logins.take_jobs().len(), SOURCES_MAX + 1);
    }
}
