//! The client's routing table.

use std::time::{Duration, Instant};

use kvorum_protocol::limits::{ADDRESS_BYTES_MAX, MEMBERS_AGE_MAX};
use kvorum_protocol::{ClusterId, LogIndex, MembersLine, NodeId, Role};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::tried::Tried;
use crate::read_from::ReadFrom;

/// The maximum number of tracked servers: enough for the largest cluster, the seed servers and some
/// former members. It bounds the memory that servers can consume by naming other servers.
pub const NODES_MAX: usize = 512;

/// The backoff after a server fails, doubled for each consecutive failure.
const REST: Duration = Duration::from_millis(20);
const REST_MAX: Duration = Duration::from_secs(1);

/// The weight of the newest round trip in the smoothed one: 1 / 8 (RFC 6298, section 2).
const ROUND_TRIP_WEIGHT: u32 = 8;

/// How often the nearest server is passed over, so that the others are measured too.
const EXPLORE_ONE_IN: u32 = 64;

/// The minimum interval between MEMBERS requests while none has been answered.
const MEMBERS_ASK_INTERVAL: Duration = Duration::from_secs(1);

/// Identifies a server in its [`Router`]. Never reused for another address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NodeIndex(pub usize);

#[derive(Debug)]
struct Node {
    address: String,
    /// In the cluster's member list. A seed address may be an alias of a member.
    is_member: bool,
    is_voter: bool,
    /// The member that the cluster's list names at this address.
    listed: Option<NodeId>,
    /// The member that has answered here.
    met: Option<NodeId>,
    /// Several members have answered here, so this is a load balancer and identifies none of them.
    is_shared: bool,
    /// The server has refused MEMBERS.
    is_ignorant: bool,
    in_flight: u32,
    /// Smoothed; `None` before the first answer.
    round_trip: Option<Duration>,
    failures: u32,
    rests_until: Option<Instant>,
}

/// The servers of one cluster.
#[derive(Debug)]
pub struct Router {
    nodes: Vec<Node>,
    leader: Option<NodeIndex>,
    turn: usize,
    rng: SmallRng,
    /// When the member list was last received. `None` requests a refresh at the next opportunity.
    members_at: Option<Instant>,
    /// When they were last asked for.
    members_asked_at: Option<Instant>,
    /// The cluster id and log index of the current member list.
    members_of: (Option<ClusterId>, Option<LogIndex>),
}

impl Router {
    /// Creates a router from seed addresses.
    #[must_use]
    pub fn new<'a>(servers: impl IntoIterator<Item = &'a str>, seed: u64) -> Router {
        let mut router = Router {
            nodes: Vec::new(),
            leader: None,
            turn: 0,
            rng: SmallRng::seed_from_u64(seed),
            members_at: None,
            members_asked_at: None,
            members_of: (None, None),
        };
        for server in servers {
            router.index_of(server);
        }
        router
    }

    /// The server at an address, if it is known.
    #[must_use]
    pub fn find(&self, address: &str) -> Option<NodeIndex> {
        self.nodes.iter().position(|node| node.address == address).map(NodeIndex)
    }

    /// Returns the server at an address, adding it if necessary. Returns `None` for an invalid
    /// address, or if [`NODES_MAX`] servers are already tracked.
    fn index_of(&mut self, address: &str) -> Option<NodeIndex> {
        if let Some(found) = self.find(address) {
            return Some(found);
        }
        let is_address = (1..=ADDRESS_BYTES_MAX).contains(&address.len());
        if !is_address || self.nodes.len() == NODES_MAX {
            return None;
        }
        self.nodes.push(Node {
            address: address.to_owned(),
            is_member: false,
            is_voter: true,
            listed: None,
            met: None,
            is_shared: false,
            is_ignorant: false,
            in_flight: 0,
            round_trip: None,
            failures: 0,
            rests_until: None,
        });
        Some(NodeIndex(self.nodes.len() - 1))
    }

    /// Adds a server, as if it were a seed address.
    pub(crate) fn add(&mut self, address: &str) {
        self.index_of(address);
    }

    /// Where a server listens.
    #[must_use]
    pub fn address(&self, node: NodeIndex) -> &str {
        &self.nodes[node.0].address
    }

    /// Returns an independent router with the same servers, members and leader, but fresh health
    /// and latency statistics.
    #[must_use]
    pub fn fork(&mut self) -> Router {
        let seed = self.rng.random();
        let mut fork = Router::new(self.nodes.iter().map(|node| &*node.address), seed);
        for (node, own) in fork.nodes.iter_mut().zip(&self.nodes) {
            node.is_member = own.is_member;
            node.is_voter = own.is_voter;
            node.listed = own.listed;
            node.met = own.met;
            node.is_shared = own.is_shared;
        }
        fork.leader = self.leader;
        fork
    }

    /// Whether no server is known but these.
    #[must_use]
    pub fn knows_only(&self, servers: &Tried) -> bool {
        (0..self.nodes.len()).all(|node| servers.contains(NodeIndex(node)))
    }

    /// The leader, as far as it is known.
    #[must_use]
    pub fn leader(&self) -> Option<NodeIndex> {
        self.leader
    }

    /// Whether the members should be asked for.
    #[must_use]
    pub fn wants_members(&self, now: Instant) -> bool {
        self.members_at.is_none_or(|at| now.saturating_duration_since(at) >= MEMBERS_AGE_MAX)
    }

    /// Whether to piggyback a MEMBERS request on a request to this server. A true result suppresses
    /// further ones for a while.
    pub fn asks_members(&mut self, node: NodeIndex, now: Instant) -> bool {
        let is_pending = |at| now.saturating_duration_since(at) < MEMBERS_ASK_INTERVAL;
        let asks = self.wants_members(now)
            && !self.nodes[node.0].is_ignorant
            && !self.members_asked_at.is_some_and(is_pending);
        if asks {
            self.members_asked_at = Some(now);
        }
        asks
    }

    // Events

    /// Records that a request was sent to a server.
    pub fn sent(&mut self, node: NodeIndex) {
        self.nodes[node.0].in_flight += 1;
    }

    /// Records a reply. `round_trip` is given only if it reflects the network latency.
    pub fn answered(&mut self, node: NodeIndex, round_trip: Option<Duration>) {
        let node = &mut self.nodes[node.0];
        node.in_flight = node.in_flight.checked_sub(1).expect("a reply follows a request");
        node.failures = 0;
        node.rests_until = None;
        if let Some(new) = round_trip {
            node.round_trip = Some(node.round_trip.map_or(new, |old| {
                old * (ROUND_TRIP_WEIGHT - 1) / ROUND_TRIP_WEIGHT + new / ROUND_TRIP_WEIGHT
            }));
        }
    }

    /// Records that a connection broke or could not be opened.
    pub fn failed(&mut self, node: NodeIndex, now: Instant) {
        self.abandoned(node);
        if self.leader == Some(node) {
            self.leader = None;
        }
        // Stop preferring this address to the one in the member list.
        self.nodes[node.0].met = None;
        self.members_at = None;
        self.rest(node, now);
    }

    /// Backs off from a server, so that others are preferred for a while.
    pub fn rest(&mut self, node: NodeIndex, now: Instant) {
        // Count one failure, however many requests it affects.
        if !self.is_rested(node, now) {
            return;
        }
        let rest = &mut self.nodes[node.0];
        let longest = (REST * (1 << rest.failures.min(16))).min(REST_MAX);
        rest.failures += 1;
        rest.rests_until = Some(now + longest.mul_f64(self.rng.random_range(0.5..1.0)));
    }

    /// Returns the time at which the next backoff ends; `None` if there is none.
    #[must_use]
    pub fn rested_at(&self, now: Instant) -> Option<Instant> {
        self.nodes.iter().filter_map(|node| node.rests_until).filter(|until| *until > now).min()
    }

    /// Records that a request was abandoned.
    pub fn abandoned(&mut self, node: NodeIndex) {
        let node = &mut self.nodes[node.0];
        node.in_flight = node.in_flight.checked_sub(1).expect("a failure follows a request");
    }

    /// Records a leader hint. The hint may be stale, so it does not end that server's backoff.
    pub fn learn_leader(&mut self, address: &str) {
        self.leader = self.index_of(address).map(|index| match self.nodes[index.0].listed {
            Some(id) => self.index_of_member(id).unwrap_or(index),
            None => index,
        });
    }

    /// Records that member `id` answered at this address. A working address is preferred to the
    /// advertised one, which may be internal to a container.
    pub fn met(&mut self, node: NodeIndex, id: NodeId) {
        let node = &mut self.nodes[node.0];
        node.is_shared |= node.met.is_some_and(|before| before != id);
        node.met = Some(id);
    }

    /// Returns the address at which a member has answered.
    fn index_of_member(&self, id: NodeId) -> Option<NodeIndex> {
        let is_there = |node: &Node| node.met == Some(id) && !node.is_shared;
        self.nodes.iter().position(is_there).map(NodeIndex)
    }

    /// Records that the server is the leader.
    pub fn leads(&mut self, node: NodeIndex) {
        self.leader = Some(node);
    }

    /// Records that the server is not the leader.
    pub fn leads_not(&mut self, node: NodeIndex) {
        if self.leader == Some(node) {
            self.leader = None;
        }
    }

    /// Forces a refresh of the member list after a membership change.
    pub fn forget_members(&mut self) {
        self.members_at = None;
        self.members_asked_at = None;
    }

    /// Updates the members, their roles and addresses, and the leader. Non-members are used only
    /// when no member is available.
    pub fn learn_members(&mut self, line: &MembersLine, now: Instant) {
        // A lagging or removed server reports a stale list.
        let (cluster, index) = self.members_of;
        if line.cluster == cluster && line.index < index {
            return;
        }
        self.members_of = (line.cluster, line.index);
        for node in &mut self.nodes {
            node.is_member = false;
            node.listed = None;
        }
        for member in line.members.members() {
            let listed = self.index_of(&member.client);
            if let Some(listed) = listed {
                self.nodes[listed.0].listed = Some(member.id);
            }
            let Some(index) = self.index_of_member(member.id).or(listed) else { continue };
            let node = &mut self.nodes[index.0];
            node.is_voter = member.role == Role::Voter;
            node.is_member = true;
            if line.leader == Some(member.id) {
                self.leader = Some(index);
            }
        }
        self.members_at = Some(now);
    }

    /// Records that the server has refused MEMBERS, so that it is not asked again.
    pub fn knows_no_members(&mut self, node: NodeIndex) {
        self.nodes[node.0].is_ignorant = true;
        self.members_asked_at = None;
    }

    // Server selection

    /// Picks the leader, or a server that may redirect to it, excluding `tried`.
    pub fn for_write(&mut self, tried: &Tried, now: Instant) -> Option<NodeIndex> {
        let may = |leader: &NodeIndex| !tried.contains(*leader) && self.is_rested(*leader, now);
        if let Some(leader) = self.leader.filter(may) {
            return Some(leader);
        }
        self.any(tried, now, |node| node.is_voter).or_else(|| self.any(tried, now, |_| true))
    }

    /// Picks a server for a read, excluding `tried`.
    pub fn for_read(&mut self, from: ReadFrom, tried: &Tried, now: Instant) -> Option<NodeIndex> {
        let explores = self.rng.random_ratio(1, EXPLORE_ONE_IN);
        match from {
            ReadFrom::Leader => self.for_write(tried, now),
            ReadFrom::Random => self.any(tried, now, |_| true),
            ReadFrom::RoundRobin => {
                self.turn = self.turn.wrapping_add(1);
                let turn = self.turn;
                let count = self.candidates(tried, now).count();
                let at = turn.checked_rem(count)?;
                self.candidates(tried, now).nth(at)
            }
            ReadFrom::LeastLoaded => self.least(tried, now, |node| node.in_flight),
            ReadFrom::Nearest if explores => self.any(tried, now, |_| true),
            ReadFrom::Nearest => {
                self.least(tried, now, |node| node.round_trip.unwrap_or(Duration::ZERO))
            }
        }
    }

    fn any(
        &mut self,
        tried: &Tried,
        now: Instant,
        suits: impl Fn(&Node) -> bool,
    ) -> Option<NodeIndex> {
        let suiting = |router: &Router, index: &NodeIndex| suits(&router.nodes[index.0]);
        let count = self.candidates(tried, now).filter(|index| suiting(self, index)).count();
        let at = (count > 0).then(|| self.rng.random_range(0..count))?;
        self.candidates(tried, now).filter(|index| suiting(self, index)).nth(at)
    }

    /// Picks the candidate with the smallest key, breaking ties round-robin.
    fn least<K: Ord>(
        &mut self,
        tried: &Tried,
        now: Instant,
        key: impl Fn(&Node) -> K,
    ) -> Option<NodeIndex> {
        self.turn = self.turn.wrapping_add(1);
        let (turn, count) = (self.turn, self.nodes.len());
        self.candidates(tried, now)
            .min_by_key(|index| (key(&self.nodes[index.0]), (index.0 + turn) % count))
    }

    /// Returns the members that are neither tried nor in backoff. If there are none, returns such
    /// non-members.
    fn candidates<'a>(
        &'a self,
        tried: &'a Tried,
        now: Instant,
    ) -> impl Iterator<Item = NodeIndex> + 'a {
        let may = move |index: &NodeIndex| !tried.contains(*index) && self.is_rested(*index, now);
        let indexes = || (0..self.nodes.len()).map(NodeIndex);
        let members_only = indexes().any(|index| self.is_listed(index) && may(&index));
        indexes().filter(move |index| (!members_only || self.is_listed(*index)) && may(index))
    }

    fn is_rested(&self, index: NodeIndex, now: Instant) -> bool {
        self.nodes[index.0].rests_until.is_none_or(|until| until <= now)
    }

    fn is_listed(&self, index: NodeIndex) -> bool {
        self.nodes[index.0].is_member
    }

    /// Returns a random duration between half of `longest` and `longest`.
    pub(super) fn jitter(&mut self, longest: Duration) -> Duration {
        longest.mul_f64(self.rng.random_range(0.5..1.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVERS: [&str; 3] = ["a:1", "b:1", "c:1"];
    const NONE: Tried = Tried::NONE;

    fn members(line: &str) -> MembersLine {
        MembersLine::parse(line).unwrap()
    }

    fn picks(router: &mut Router, from: ReadFrom, now: Instant, times: usize) -> Vec<usize> {
        let mut counts = vec![0; 3];
        for _ in 0..times {
            counts[router.for_read(from, &NONE, now).unwrap().0] += 1;
        }
        counts
    }

    #[test]
    fn reads_are_distributed_by_the_policy() {
        let now = Instant::now();
        let mut router = Router::new(SERVERS, 1);
        assert_eq!(picks(&mut router, ReadFrom::RoundRobin, now, 30), [10, 10, 10]);
        assert!(picks(&mut router, ReadFrom::Random, now, 300).iter().all(|count| *count > 50));
        router.leads(NodeIndex(1));
        assert_eq!(picks(&mut router, ReadFrom::Leader, now, 30), [0, 30, 0]);
        router.sent(NodeIndex(0));
        router.sent(NodeIndex(2));
        assert_eq!(picks(&mut router, ReadFrom::LeastLoaded, now, 30), [0, 30, 0]);
        router.answered(NodeIndex(0), Some(Duration::from_millis(3)));
        router.answered(NodeIndex(2), Some(Duration::from_millis(1)));
        router.sent(NodeIndex(1));
        router.answered(NodeIndex(1), Some(Duration::from_millis(2)));
        let nearest = picks(&mut router, ReadFrom::Nearest, now, 640);
        assert!(nearest[2] > 600, "the nearest: {nearest:?}");
        assert!(nearest[0] + nearest[1] > 0, "the others are measured too: {nearest:?}");
    }

    #[test]
    fn a_failed_server_is_retried_after_a_backoff() {
        let now = Instant::now();
        let mut router = Router::new(SERVERS, 1);
        router.leads(NodeIndex(0));
        router.sent(NodeIndex(0));
        router.failed(NodeIndex(0), now);
        assert_eq!(router.leader(), None);
        assert_eq!(picks(&mut router, ReadFrom::RoundRobin, now, 20), [0, 10, 10]);
        let later = now + REST;
        assert!(picks(&mut router, ReadFrom::RoundRobin, later, 30)[0] > 0);
        for node in 0..3 {
            router.sent(NodeIndex(node));
            router.failed(NodeIndex(node), later);
        }
        assert_eq!(router.for_write(&NONE, later), None);
        assert!(router.for_write(&NONE, later + REST * 2).is_some());
    }

    #[test]
    fn members_replace_the_seed_addresses() {
        let now = Instant::now();
        let mut router = Router::new(["localhost:1"], 1);
        assert!(router.wants_members(now));
        let line = members("id=4 leader=1 member=1=a:1/a:2 learner=4=d:1/d:2");
        router.learn_members(&line, now);
        assert_eq!(router.leader(), Some(NodeIndex(1)));
        assert!(!router.wants_members(now));
        assert!(router.wants_members(now + MEMBERS_AGE_MAX));
        for _ in 0..20 {
            assert_eq!(router.for_write(&NONE, now), Some(NodeIndex(1)), "learners do not lead");
            assert_ne!(router.for_read(ReadFrom::Random, &NONE, now), Some(NodeIndex(0)));
        }
        // No member is left, but the seed address may reach one of them.
        let mut tried = Tried::default();
        tried.insert(NodeIndex(1));
        tried.insert(NodeIndex(2));
        assert_eq!(router.for_write(&tried, now), Some(NodeIndex(0)));
    }

    /// The port of a container is mapped: the advertised address is unreachable.
    #[test]
    fn an_address_that_worked_is_kept_until_it_fails() {
        let now = Instant::now();
        let (mapped, advertised) = (NodeIndex(0), NodeIndex(1));
        let mut router = Router::new(["mapped:1"], 1);
        let line = members("id=1 leader=1 member=1=0.0.0.0:1/");
        router.met(mapped, NodeId(1));
        router.learn_members(&line, now);
        assert_eq!(router.leader(), Some(mapped));
        router.learn_leader("0.0.0.0:1");
        assert_eq!(router.for_write(&NONE, now), Some(mapped));
        router.sent(mapped);
        router.failed(mapped, now);
        router.learn_members(&line, now);
        assert_eq!(router.for_write(&NONE, now), Some(advertised));
    }

    #[test]
    fn a_load_balancer_stands_for_no_member() {
        let now = Instant::now();
        let mut router = Router::new(["balancer:1"], 1);
        router.met(NodeIndex(0), NodeId(1));
        router.met(NodeIndex(0), NodeId(2));
        router.learn_members(&members("id=2 leader=1 member=1=a:1/a:2 member=2=b:1/b:2"), now);
        assert_eq!(router.leader().map(|leader| router.address(leader)), Some("a:1"));
    }

    #[test]
    fn an_older_list_of_members_changes_nothing() {
        let now = Instant::now();
        let mut router = Router::new(SERVERS, 1);
        router.learn_members(&members("id=1 leader=1 member=1=d:1/ index=9"), now);
        let removed = members("id=2 leader=2 member=2=a:1/ index=4");
        router.learn_members(&removed, now);
        assert_eq!(router.leader().map(|leader| router.address(leader)), Some("d:1"));
        assert!(!router.is_listed(NodeIndex(0)));
    }

    #[test]
    fn a_fork_keeps_the_seed_addresses() {
        let now = Instant::now();
        let mut router = Router::new(["localhost:1"], 1);
        router.learn_members(&members("id=1 leader=1 member=1=a:1/"), now);
        let mut fork = router.fork();
        assert_eq!(fork.leader(), Some(NodeIndex(1)));
        assert_eq!(fork.for_read(ReadFrom::Random, &NONE, now), Some(NodeIndex(1)), "a member");
        fork.sent(NodeIndex(1));
        fork.failed(NodeIndex(1), now);
        let left = fork.for_write(&NONE, now).map(|node| fork.address(node));
        assert_eq!(left, Some("localhost:1"));
    }

    #[test]
    fn one_call_at_a_time_requests_members_from_servers_that_support_it() {
        let now = Instant::now();
        let mut router = Router::new(SERVERS, 1);
        assert!(router.asks_members(NodeIndex(0), now));
        assert!(!router.asks_members(NodeIndex(1), now), "the answer is on its way");
        assert!(router.asks_members(NodeIndex(1), now + MEMBERS_ASK_INTERVAL));
        router.knows_no_members(NodeIndex(1));
        assert!(!router.asks_members(NodeIndex(1), now + MEMBERS_AGE_MAX));
        assert!(router.asks_members(NodeIndex(2), now));
        router.learn_members(&members("id=1 member=1=a:1/"), now);
        assert!(!router.asks_members(NodeIndex(0), now + MEMBERS_ASK_INTERVAL));
        assert!(router.asks_members(NodeIndex(0), now + MEMBERS_AGE_MAX));
    }

    #[test]
    fn the_number_of_tracked_servers_is_bounded() {
        let mut router = Router::new(SERVERS, 1);
        router.learn_leader(&"x".repeat(ADDRESS_BYTES_MAX + 1));
        assert_eq!(router.leader(), None);
        for n in 0..2 * NODES_MAX {
            router.learn_leader(&format!("x:{n}"));
        }
        assert_eq!(router.nodes.len(), NODES_MAX);
        assert_eq!(router.leader(), None);
        router.learn_leader("b:1");
        assert_eq!(router.leader(), Some(NodeIndex(1)));
    }
}
