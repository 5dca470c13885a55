//! Checks which server responds at the addresses of the other groups. The core learns which
//! addresses it may name, and what the other groups know about this one.
//!
//! A node runs one `checker` for each address, as one of its `tasks`. On a machine, only one member
//! does so, and writes the results on a `board`. Each other member merely asks a few members of the
//! root, its *witnesses*, whether its own data is current: at its start, and whenever the board
//! shows that the connection to a witness has been lost.

mod board;
mod checker;
mod tasks;

use std::collections::HashMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kvorum_client::Tls;
use kvorum_console::PublishedMap;
use kvorum_core::shards::Trust;
use kvorum_core::{Instant, Node};
use kvorum_protocol::shards::{Group, GroupMember, Map, ROOT};
use mio::Waker;

use super::secret::Credentials;
use board::Row;
use checker::{Checker, Expected, Finding, Mode};
use tasks::Tasks;

pub use board::Board;
pub(super) use checker::{RETRY_INTERVAL, denial_in};

/// The longest time for which a node that has started holds requests back for the first answers.
const ASKING_MAX: Duration = Duration::from_millis(300);

/// That time for the only voter of a group, whose old copy no peer would reject, and for the
/// members of a machine, which start together and slow each other down.
const LONG_ASKING_MAX: Duration = Duration::from_secs(2);

/// The time in which a new voter may still be applying the entry with the store's secret.
const JOINING_MAX: Duration = Duration::from_secs(5);

/// The most witnesses of a member. Two lost machines leave one of them.
const WITNESSES_MAX: usize = 3;

/// The reactor's side of a task, which ends once this is dropped.
struct Check {
    credentials: Arc<Mutex<Credentials>>,
    mode: Mode,
    has_answered: bool,
    /// Whether the task has ended.
    is_done: bool,
    /// The result of the last finding that was not silence. Without one, the address is trusted.
    row: Option<Row>,
    /// Whether that finding was a denial, and a final one.
    denial: Option<bool>,
    /// For a witness: the stamp on the board at the start of the check.
    stamp: Option<u64>,
    /// Until this time, the member may lack the secret without a warning, because it is joining.
    joins_until: Instant,
    /// Whether the last message about the address was a warning.
    has_warned: bool,
}

/// The checks of this node.
pub struct Verifier {
    checks: HashMap<Expected, Check>,
    /// `None` while no check runs.
    tasks: Option<Tasks>,
    tls: Option<Tls>,
    waker: Arc<Waker>,
    sender: Sender<(Expected, Finding)>,
    findings: Receiver<(Expected, Finding)>,
    /// The end of the wait for the first answers; `None` before it begins.
    asking_until: Option<Instant>,
    published: Option<PublishedMap>,
    board: Option<Board>,
}

impl Expected {
    fn new(map: &Map, group: &Group, member: &GroupMember) -> Expected {
        let (store, cluster, address) = (map.store, group.cluster, member.client.clone());
        Expected { store, cluster, group: group.number, address }
    }

    /// Returns the key of its row. All members of a machine run the same program.
    fn key(&self) -> u64 {
        BuildHasherDefault::<DefaultHasher>::default().hash_one(self)
    }
}

fn members(map: &Map) -> impl Iterator<Item = (&Group, &GroupMember)> {
    map.groups.iter().flat_map(|group| group.members.iter().map(move |member| (group, member)))
}

impl Verifier {
    /// Creates an empty table. `waker` interrupts the reactor's poll when there are findings. Only
    /// the member of a machine has a `board`.
    pub fn new(
        tls: Option<Tls>,
        waker: Arc<Waker>,
        published: Option<PublishedMap>,
        board: Option<Board>,
    ) -> Verifier {
        let (sender, findings) = channel();
        let (checks, tasks, asking_until) = Default::default();
        Verifier { checks, tasks, tls, waker, sender, findings, asking_until, published, board }
    }

    /// Returns when [`receive`](Verifier::receive) has work without an event.
    pub fn deadline(&self) -> Instant {
        let write_at = self.board.as_ref().map_or(Instant::NEVER, |board| board.write_at);
        self.asking_until.unwrap_or(Instant::NEVER).min(write_at)
    }

    fn mode(&self) -> Mode {
        match &self.board {
            None => Mode::Follow,
            Some(Board { is_checker: true, .. }) => Mode::FollowForMachine,
            Some(_) => Mode::Once,
        }
    }

    /// Returns the members that this node checks.
    fn targets<'a>(&self, map: &'a Map) -> Vec<(&'a Group, &'a GroupMember)> {
        match self.mode() {
            Mode::Follow => members(map).filter(|(group, _)| group.number != map.own).collect(),
            Mode::FollowForMachine => members(map).collect(),
            Mode::Once => {
                let mut root = Vec::from_iter(members(map).take_while(|it| it.0.number == ROOT));
                root.sort_by_key(|(_, member)| (!member.is_reachable, !member.is_voter));
                root.truncate(WITNESSES_MAX);
                root
            }
        }
    }

    fn row_on_board(&self, expected: &Expected) -> Option<Row> {
        self.board.as_ref()?.rows.get(&expected.key()).copied()
    }

    /// Starts and ends the checks as the record and the board require.
    pub fn follow(&mut self, now: Instant, node: &mut Node) {
        let Some((credentials, record)) = Credentials::of(node).zip(node.store().slots.record())
        else {
            return;
        };
        let (mode, mut former) = (self.mode(), std::mem::take(&mut self.checks));
        for (group, member) in self.targets(&record.map) {
            let expected = Expected::new(&record.map, group, member);
            let row = self.row_on_board(&expected).filter(|it| it.trust == Trust::Member);
            let stamp = row.filter(|_| mode == Mode::Once).map(|row| row.stamp);
            let kept = former.remove(&expected).filter(|it| it.mode == mode && it.covers(stamp));
            let Some(mut check) = kept.or_else(|| self.start(&expected, &credentials)) else {
                continue;
            };
            check.stamp = stamp.or(check.stamp);
            if member.is_voter {
                let end = if self.asking_until.is_some() || group.number == record.map.own {
                    now.after(JOINING_MAX)
                } else {
                    now
                };
                check.joins_until = check.joins_until.min(end);
            }
            check
                .credentials
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .clone_from(&credentials);
            self.checks.insert(expected, check);
        }
        self.publish(now, node);
        if self.asking_until.is_none() {
            let is_long = node.raft().election().is_lone_voter() || self.board.is_some();
            self.asking_until = Some(now.after(if is_long { LONG_ASKING_MAX } else { ASKING_MAX }));
            node.set_asking(!self.checks.is_empty());
        }
    }

    /// Passes the state of all addresses to the core, the console and the board.
    #[cold]
    fn publish(&mut self, now: Instant, node: &mut Node) {
        self.tasks.take_if(|_| self.checks.values().all(|check| check.is_done));
        self.write_board(now, node);
        let Some(map) = node.store().slots.record().map(|record| &record.map) else { return };
        let trust = |group: &Group, member: &GroupMember| {
            let expected = (group.number != map.own).then(|| Expected::new(map, group, member))?;
            let own = self.checks.get(&expected).filter(|check| check.mode != Mode::Once);
            Some(own.and_then(|it| it.row).or_else(|| self.row_on_board(&expected))?.trust)
        };
        if let Some(published) = &self.published {
            let mut verified = map.clone();
            for (Group { members, .. }, group) in verified.groups.iter_mut().zip(&map.groups) {
                members.retain(|member| trust(group, member) == Some(Trust::Member));
            }
            published.set(verified);
        }
        let changes = members(map).filter_map(|(group, member)| {
            let trust = trust(group, member).unwrap_or(Trust::Member);
            (trust != node.trust(group.number, &member.client))
                .then(|| (group.number, member.client.clone(), trust))
        });
        for (group, address, trust) in Vec::from_iter(changes) {
            node.set_trust(group, &address, trust);
        }
    }

    fn write_board(&mut self, now: Instant, node: &Node) {
        let Some(board) = &mut self.board else { return };
        board.schedule_write(now);
        // The map and the secret of a superseded group are old.
        if board.is_checker && !node.is_superseded() {
            board.write(self.checks.iter().filter_map(|(it, check)| Some((it.key(), check.row?))));
        }
    }

    fn tasks(&mut self) -> io::Result<&Tasks> {
        let tasks = self.tasks.take().map_or_else(|| Tasks::start(self.tls.clone()), Ok)?;
        Ok(self.tasks.insert(tasks))
    }

    fn start(&mut self, expected: &Expected, credentials: &Credentials) -> Option<Check> {
        let (credentials, mode) = (Arc::new(Mutex::new(credentials.clone())), self.mode());
        let checker = Checker {
            expected: expected.clone(),
            credentials: Arc::downgrade(&credentials),
            sender: self.sender.clone(),
            waker: Arc::clone(&self.waker),
            mode,
        };
        self.tasks()
            .and_then(|tasks| tasks.add(checker))
            .inspect_err(|error| log::error!("cannot check {}: {error}", expected.address))
            .ok()?;
        let (has_answered, is_done, row, denial, stamp, has_warned) = Default::default();
        let joins_until = Instant::NEVER;
        Some(Check {
            credentials,
            mode,
            has_answered,
            is_done,
            row,
            denial,
            stamp,
            joins_until,
            has_warned,
        })
    }

    /// Passes the findings to the core.
    #[inline]
    pub fn receive(&mut self, now: Instant, node: &mut Node) {
        let mut has_findings = false;
        while let Ok((expected, finding)) = self.findings.try_recv() {
            let Some(check) = self.checks.get_mut(&expected) else { continue };
            check.note(node, &expected, finding, now);
            has_findings = true;
        }
        if self.board.as_mut().is_some_and(|board| board.read(now, node)) {
            self.follow(now, node);
        } else if has_findings {
            self.publish(now, node);
        }
        if self.board.as_ref().is_some_and(|board| board.write_at <= now) {
            self.write_board(now, node);
        }
        let Some(until) = self.asking_until.filter(|it| *it != Instant::NEVER) else { return };
        if until <= now || self.checks.values().all(|check| check.has_answered) {
            self.asking_until = Some(Instant::NEVER);
            node.set_asking(false);
        }
    }
}

impl Check {
    /// Whether a witness need not be asked again for this stamp on the board. The first stamp is
    /// from the start of the machine, as is the first answer.
    fn covers(&self, stamp: Option<u64>) -> bool {
        let has_failed = self.row.is_some_and(|row| row.trust != Trust::Member);
        stamp.is_none() || stamp == self.stamp || self.stamp.is_none() && !has_failed
    }

    #[cold]
    fn note(&mut self, node: &mut Node, expected: &Expected, finding: Finding, now: Instant) {
        let Expected { store, cluster, group, address } = expected;
        let is_own = node.store().slots.record().is_some_and(|it| it.map.own == *group);
        let is_answer = matches!(finding, Finding::Answer(_));
        let denial = matches!(finding, Finding::Denial(..)).then(|| finding.is_final());
        self.has_answered = true;
        self.is_done = self.mode == Mode::Once && finding.is_final();
        let mut cause = "another group responds there; check its --data".to_owned();
        let trust = match finding {
            // Raft, and not a member's map, decides whether this node is current in its own group.
            Finding::Answer(Some(found)) if is_own && found.cluster == *cluster => Trust::Member,
            Finding::Answer(found) => {
                let identity = found.as_ref().map(|it| (it.cluster, &it.map));
                let trust = node.answers().witness(*group, address, identity);
                if let Some(member) = found.filter(|_| trust == Trust::Member) {
                    node.answers().witness_users(member.users_version);
                }
                trust
            }
            Finding::Denial(rejection, version) => {
                if let Some(rejection) = rejection.filter(|_| !is_own) {
                    node.answers().note_rejection(address, rejection, (*store, version));
                }
                Trust::Member
            }
            Finding::Foreign(own) => {
                cause = own;
                Trust::Foreign
            }
            Finding::Down => Trust::Down,
            Finding::Silent => return,
        };
        let is_repeated = std::mem::replace(&mut self.denial, denial) == denial && !is_answer;
        let same = self.row.filter(|row| is_repeated && row.trust == trust);
        self.row = same.or_else(|| Some(Row { trust, stamp: rand::random() }));
        let is_excused = now < self.joins_until && !is_answer || self.mode == Mode::Once;
        match (self.has_warned, trust) {
            (true, Trust::Member) => log::info!("group {group} responds at {address} again"),
            (false, Trust::Foreign) if !is_excused => {
                log::warn!("no client is sent to {address}, an address of group {group}: {cause}");
            }
            _ => {}
        }
        self.has_warned = trust == Trust::Foreign && (self.has_warned || !is_excused);
    }
}
