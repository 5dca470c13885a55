//! The connection state for one member: its addresses, dial schedule and open connections.

use std::time::Duration;

use kvorum_protocol::peer::Lane;
use kvorum_protocol::{LogIndex, Member, NodeId};

use kvorum_core::Instant;

/// Both lanes, in the order of the arrays here.
pub const LANES: [Lane; 2] = [Lane::Control, Lane::Bulk];

/// Backoff after each consecutive failure; the last value repeats. A killed process takes a moment
/// to release its port, and the first redial may still reach it, so the second follows quickly.
const BACKOFF_MS: [u64; 8] = [5, 20, 50, 50, 100, 100, 200, 500];

/// The connection state for one member.
#[derive(Debug)]
pub struct Route {
    /// The member.
    pub member: NodeId,
    /// Its `host:port` in the log.
    pub logged: String,
    /// Its address in `--member` or `--learner`, if any.
    pub configured: Option<String>,
    /// Further addresses to try until it has advertised one.
    pub guesses: Vec<String>,
    /// Whether a node of another cluster has answered at the configured address.
    pub is_foreign: bool,
    /// Its advertised address, once it has called and authenticated.
    pub advertised: Option<Advertised>,
    /// The address at which it was last reached.
    pub reached: Option<String>,
    /// Its last reported HTTP port; 0 for none.
    pub http_port: u16,
    /// The connections that this node dials.
    pub dials: [Dial; 2],
    /// The links that the member has dialed, on which this node receives.
    pub incoming: [Option<u64>; 2],
    /// The last durable index that this node, as leader, has sent to the member.
    pub sent_durable: LogIndex,
    /// Whether both dialed lanes were open at the last check.
    pub is_joined: bool,
    /// The deadline for the member to connect back.
    pub expected_at: Instant,
    /// The last logged error about the member, to avoid repeating it.
    pub last_error: Option<String>,
    /// Whether the last dial has failed because the cluster secrets differ.
    pub has_other_secret: bool,
}

/// A member's advertised addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advertised {
    /// For clients. `None` means the address in the log.
    pub client: Option<String>,
    /// For peers.
    pub peer: String,
}

/// The dialing state of one lane.
#[derive(Debug)]
pub struct Dial {
    /// Its progress.
    pub state: DialState,
    /// Consecutive failures.
    pub failures: usize,
    /// The earliest time of a redial after the next break.
    redial_at: Instant,
    /// The address dialed last; empty before the first dial.
    pub address: String,
    /// Dial in plaintext, because the member did not answer in TLS.
    pub is_plain: bool,
    /// How often the member has refused a secret, which selects the next one.
    pub refused_secrets: usize,
}

/// The shortest time between two redials of connections that have been open.
const BREAK_INTERVAL_MIN: Duration = Duration::from_millis(250);

/// The progress of a dial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DialState {
    /// Waiting to dial at this time.
    Waiting(Instant),
    /// The member's host name is being resolved.
    Resolving,
    /// This link is connecting, or in its handshake.
    Busy(u64),
    /// This link carries messages.
    Open(u64),
}

impl Route {
    /// Creates a route that is dialed at once.
    pub fn new(member: &Member) -> Route {
        Route::at(member.id, member.peer.clone())
    }

    /// Like `new`, from an id and an address.
    pub fn at(member: NodeId, logged: String) -> Route {
        let state = DialState::Waiting(Instant::default());
        let dial = || Dial {
            state,
            failures: 0,
            redial_at: Instant::default(),
            address: String::new(),
            is_plain: false,
            refused_secrets: 0,
        };
        Route {
            member,
            logged,
            configured: None,
            guesses: Vec::new(),
            is_foreign: false,
            advertised: None,
            reached: None,
            http_port: 0,
            dials: [dial(), dial()],
            incoming: [None; 2],
            sent_durable: LogIndex(0),
            is_joined: false,
            expected_at: Instant::NEVER,
            last_error: None,
            has_other_secret: false,
        }
    }

    /// Returns the candidate addresses, the likeliest first.
    fn addresses(&self) -> Vec<&str> {
        let advertised = self.advertised.as_ref().map(|advertised| advertised.peer.as_str());
        let mut addresses: Vec<&str> = Vec::with_capacity(3);
        let known = [advertised, self.configured.as_deref(), Some(self.logged.as_str())];
        for address in known.into_iter().chain(self.guesses.iter().map(|it| Some(it.as_str()))) {
            addresses.extend(address.filter(|address| !addresses.contains(address)));
        }
        addresses.sort_by_key(|address| Some(*address) != self.reached.as_deref());
        addresses
    }

    /// Whether a failure at `address` is to be expected.
    pub fn is_guess(&self, address: &String) -> bool {
        *address != self.logged && self.guesses.contains(address)
    }

    /// Chooses the address to dial. Addresses rotate after each failure, so that one that drops
    /// packets does not block the others.
    pub fn next_address(&mut self, lane: Lane) -> String {
        let addresses = self.addresses();
        let address = addresses[self.dials[lane_index(lane)].failures % addresses.len()].to_owned();
        self.dial(lane).address.clone_from(&address);
        address
    }

    /// Chooses among the `count` addresses of one name, also in rotation.
    pub fn turn(&self, lane: Lane, count: usize) -> usize {
        self.dials[lane_index(lane)].failures / self.addresses().len() % count
    }

    /// Records the member's advertised addresses. Returns whether they are new.
    pub fn set_advertised(&mut self, advertised: Advertised) -> bool {
        if advertised.peer.is_empty() || self.advertised.as_ref() == Some(&advertised) {
            return false;
        }
        self.reached = self.reached.take().filter(|reached| *reached == advertised.peer);
        self.advertised = Some(advertised);
        self.guesses.clear();
        true
    }

    /// Returns the advertised addresses, if both lanes are connected there.
    pub fn verified(&self) -> Option<&Advertised> {
        let is_there = |advertised: &&Advertised| {
            self.dials.iter().all(|dial| dial.address == advertised.peer)
        };
        self.advertised.as_ref().filter(is_there).filter(|_| self.is_open())
    }

    /// Whether a refused dial on `lane` means that the member is down, rather than at another
    /// address.
    pub fn is_only_address(&self, lane: Lane) -> bool {
        let address = self.dials[lane_index(lane)].address.as_str();
        self.reached.as_deref() == Some(address) || self.addresses().len() == 1
    }

    /// The dialed connection of a lane.
    pub fn dial(&mut self, lane: Lane) -> &mut Dial {
        &mut self.dials[lane_index(lane)]
    }

    /// Returns the link of a lane, if it is open.
    pub fn open_link(&self, lane: Lane) -> Option<u64> {
        match self.dials[lane_index(lane)].state {
            DialState::Open(link) => Some(link),
            _ => None,
        }
    }

    /// Whether both dialed lanes are open.
    pub fn is_open(&self) -> bool {
        LANES.iter().all(|lane| self.open_link(*lane).is_some())
    }

    /// Whether the member keeps a connection to this node.
    pub fn has_incoming(&self) -> bool {
        self.incoming.iter().any(Option::is_some)
    }

    /// Cancels the backoff, so that waiting lanes are dialed at once.
    pub fn redial_now(&mut self, now: Instant) {
        for dial in &mut self.dials {
            if let DialState::Waiting(until) = &mut dial.state {
                *until = now.min(*until);
                dial.failures = 0;
            }
        }
    }

    /// Returns when the next dial, or the member's connection back, is due.
    pub fn deadline(&self) -> Instant {
        let due = self.dials.iter().map(|dial| match dial.state {
            DialState::Waiting(until) => until,
            _ => Instant::NEVER,
        });
        due.fold(self.expected_at, Instant::min)
    }
}

impl Dial {
    /// Falls back to plaintext, and redials at once.
    pub fn fall_back_to_plaintext(&mut self, now: Instant) {
        self.is_plain = true;
        self.state = DialState::Waiting(now);
    }

    /// Backs off after a failed connect or handshake.
    pub fn failed(&mut self, now: Instant) {
        self.is_plain = false;
        let pause = BACKOFF_MS[self.failures.min(BACKOFF_MS.len() - 1)];
        self.failures += 1;
        // Add 25 % jitter, so that nodes do not dial each other in lockstep.
        let jitter = rand::random_range(750..=1250);
        self.state = DialState::Waiting(now.after(Duration::from_micros(pause * jitter)));
    }

    /// Redials at once after an open connection broke, unless the member keeps closing them.
    pub fn broke(&mut self, now: Instant) {
        self.failures = 0;
        // The member may have restarted with TLS.
        self.is_plain = false;
        let at = now.max(self.redial_at);
        self.state = DialState::Waiting(at);
        self.redial_at = at.after(BREAK_INTERVAL_MIN);
    }
}

/// Returns a lane's array index.
pub fn lane_index(lane: Lane) -> usize {
    match lane {
        Lane::Control => 0,
        Lane::Bulk => 1,
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::Role;

    use super::*;

    fn route() -> Route {
        Route::new(&Member::parse("2=a:1/b:1", Role::Voter).unwrap())
    }

    fn ms(ms: u64) -> Instant {
        Instant::default().after(Duration::from_millis(ms))
    }

    #[test]
    fn the_backoff_grows_to_half_a_second_and_a_disconnect_resets_it() {
        let mut route = route();
        assert_eq!(route.deadline(), Instant::default());
        let dial = route.dial(Lane::Bulk);
        for expected in [5, 20, 50, 50, 100, 100, 200, 500, 500, 500] {
            dial.failed(ms(1000));
            let DialState::Waiting(until) = dial.state else { panic!("{dial:?}") };
            let pause = until.since(ms(1000)).as_millis();
            let (low, high) = (expected * 3 / 4, expected * 5 / 4);
            assert!((low..=high).contains(&pause), "{pause} ms instead of {expected}");
        }
        dial.broke(ms(2000));
        assert_eq!(dial.state, DialState::Waiting(ms(2000)));
        dial.failed(ms(2000));
        route.redial_now(ms(2001));
        assert_eq!(route.dial(Lane::Bulk).state, DialState::Waiting(ms(2001)));
    }

    #[test]
    fn all_addresses_are_tried_and_the_working_one_comes_first() {
        let mut route = route();
        assert!(route.is_only_address(Lane::Bulk));
        route.configured = Some("c:1".into());
        let advertised = |peer: &str| Advertised { client: None, peer: peer.into() };
        assert!(route.set_advertised(advertised("s:1")));
        assert!(!route.set_advertised(advertised("s:1")));
        let mut dialed = Vec::new();
        for _ in 0..4 {
            dialed.push(route.next_address(Lane::Bulk));
            route.dial(Lane::Bulk).failed(ms(0));
        }
        assert_eq!(dialed, ["s:1", "c:1", "b:1", "s:1"]);
        // A name's second address is tried after all other names.
        let second = route.turn(Lane::Bulk, 2);
        assert_eq!((second, route.turn(Lane::Control, 2)), (1, 0));
        route.reached = Some("c:1".into());
        assert_eq!(route.next_address(Lane::Control), "c:1");
        assert!(route.is_only_address(Lane::Control));
        assert!(!route.is_only_address(Lane::Bulk));
        assert!(route.set_advertised(advertised("t:1")));
        assert_eq!(route.next_address(Lane::Control), "t:1");
    }

    #[test]
    fn a_route_needs_both_lanes() {
        let mut route = route();
        route.dial(Lane::Control).state = DialState::Open(7);
        assert_eq!((route.open_link(Lane::Control), route.is_open()), (Some(7), false));
        route.dial(Lane::Bulk).state = DialState::Open(8);
        assert_eq!((route.deadline(), route.is_open()), (Instant::NEVER, true));
    }
}
