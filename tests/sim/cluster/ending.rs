//! The liveness check: after all faults heal, the cluster must recover within a time limit.
//!
//! Safety checks alone would pass a cluster that does nothing.

use kvorum_protocol::Term;

use super::{GROUP, World};
use crate::memory_disk::Loss;
use crate::world::time::{MILLISECOND, SECOND, Time};
use crate::world::{Checked, Death, Place, ensure, place_of};

const CONVERGES: &str = "a healed cluster converges";

const POLL_INTERVAL: Time = 50 * MILLISECOND;

/// How long delayed messages may still arrive after all faults have ended.
const LATE_MAX: Time = 5 * SECOND;

/// The time limit from the end of all faults until the cluster has converged.
const CONVERGE_MAX: Time = 30 * SECOND;

/// The time limit of the last requests.
const REQUESTS_MAX: Time = 10 * SECOND;

/// The number of election timeouts during which no election may begin.
const STABLE_TIMEOUTS: u32 = 10;

impl World {
    /// Ends all faults, and starts the nodes that are down.
    pub fn heal(&mut self) {
        self.note("world", || "all faults end".to_owned());
        self.test.clients.are_quiet = true;
        self.network.heal();
        self.setup.disk.slow_share = 0.0;
        for place in self.places(GROUP) {
            self.free_space(place);
            self.machines[place].clock.wall_offset_ms = 0;
            self.machines[place].paused_until = self.now;
            self.wake(place);
            // A scheduled disk error could otherwise occur much later.
            if self.machines[place].is_doomed && self.machines[place].is_up() {
                self.kill(place, Death::Power(Loss::Some), SECOND);
            } else {
                self.start_after(place, SECOND);
            }
        }
    }

    /// Checks that the cluster converges, answers new requests, and keeps its leader.
    pub fn check_liveness(&mut self) -> Checked {
        let deadline = self.now + CONVERGE_MAX;
        self.run_for(LATE_MAX)?;
        for place in self.places(GROUP) {
            let waits = self.node(place).is_some_and(|node| node.raft().formation().is_some());
            if waits && self.has_lost_a_first_voter() {
                self.kill(place, Death::Process, MILLISECOND);
            }
        }
        let (leader, term) = loop {
            match self.converged_leader() {
                Some(found) => break found,
                None => self.poll(deadline, CONVERGES)?,
            }
        };
        self.note("world", || "the cluster has converged".to_owned());
        self.test.checks.clocks.are_right();

        let deadline = self.now + REQUESTS_MAX;
        self.send_final_requests(leader);
        while self.test.clients.final_open > 0 {
            if let (false, Some((leader, _))) = (self.test.clients.wait(), self.converged_leader())
            {
                // They were refused, perhaps by a node that has yet to detect free disk space.
                self.send_final_requests(leader);
            }
            self.poll(deadline, "a healed cluster answers")?;
        }

        let stable = (self.options.election_timeout * STABLE_TIMEOUTS).as_nanos();
        let end = self.now + Time::try_from(stable).expect("timeouts are short");
        while self.now < end || self.converged_leader().is_none() {
            self.poll(end + REQUESTS_MAX, CONVERGES)?;
            let highest = self.nodes().map(|node| node.status().term).max();
            self.require(highest == Some(term), "a healed cluster keeps its leader")?;
        }
        Ok(())
    }

    /// Whether damage may keep a voter from the first election. The operator then restarts the
    /// others with `--bootstrap-majority`.
    pub fn has_lost_a_first_voter(&self) -> bool {
        let mut places = self.first_members(GROUP).voters().map(|voter| place_of(voter.id));
        places.any(|place| self.machines[place].is_out || self.test.checks.lacks_former_end(place))
    }

    /// Runs for one more interval, unless the deadline of `rule` has passed.
    fn poll(&mut self, deadline: Time, rule: &'static str) -> Checked {
        self.require(self.now < deadline, rule)?;
        self.run_for(POLL_INTERVAL)
    }

    /// Returns the leader and its term, if all members follow it and have applied its whole log.
    fn converged_leader(&self) -> Option<(Place, Term)> {
        let (mut leaders, mut states) = (Vec::new(), Vec::new());
        for (place, machine) in self.machines.iter().enumerate() {
            if machine.is_out || !self.test.checks.is_member(place) {
                continue;
            }
            let node = machine.node()?;
            let status = node.status();
            if node.is_ready() && status.leader == Some(machine.id) {
                leaders.push((place, status.term));
            }
            if status.durable != status.last
                || status.applied != status.last
                || node.replicated().is_loading()
            {
                return None;
            }
            states.push((status.term, status.leader, status.last));
        }
        states.dedup();
        (leaders.len() == 1 && states.len() == 1).then(|| leaders[0])
    }

    /// State machine safety: each member has the state of the model.
    pub fn check_states(&self) -> Checked {
        let ledger = self.test.checks.ledger();
        let (effects, end) = (ledger.effects(), ledger.end());
        for (place, machine) in self.machines.iter().enumerate() {
            let Some(node) = machine.node().filter(|_| self.test.checks.is_member(place)) else {
                continue;
            };
            let (store, applied) = (node.store(), node.applied());
            let differs = effects.differ_from(store);
            ensure(applied == end && differs.is_none(), "equal logs make equal states", || {
                format!("n{}: {applied} of {end} applied; {differs:?}", machine.id)
            })?;
            let state = node.state();
            ensure(state.hash() == state.hash_from_scratch(), "the state hash is kept", || {
                format!("n{}: {:016x}", machine.id, state.hash())
            })?;
            let sessions = node.replicated().sessions();
            ensure(effects.are_sessions(sessions), "equal logs make equal sessions", || {
                format!("n{}: {:?}", machine.id, sessions.in_order())
            })?;
        }
        Ok(())
    }
}
