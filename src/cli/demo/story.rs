//! Turns status changes into human-readable event lines. There is no I/O, and time is an argument.

use std::time::Duration;

/// A node's reported status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Seen {
    pub role: String,
    pub term: u64,
    /// The leader's id, according to this node.
    pub leader: Option<u16>,
}

/// The tracked state of one node.
#[derive(Debug, Default)]
struct NodeState {
    pid: u32,
    is_running: bool,
    seen: Option<Seen>,
    /// It has answered since it was started.
    has_answered: bool,
}

/// The last reported cluster state, so that each event is printed once.
#[derive(Debug)]
pub(super) struct Story {
    /// Node 1 comes first.
    nodes: Vec<NodeState>,
    /// The leader of the newest term, and that term; `None` without a leader.
    leader: Option<(u16, u64)>,
    /// Since when there is no leader, and why.
    leaderless: Option<(Duration, String)>,
    lacks_majority: bool,
}

impl Story {
    /// Nodes 1 to `count`, none of them started.
    pub(super) fn new(count: usize) -> Story {
        Story {
            nodes: (0..count).map(|_| NodeState::default()).collect(),
            leader: None,
            leaderless: None,
            lacks_majority: false,
        }
    }

    fn node(&mut self, id: u16) -> &mut NodeState {
        &mut self.nodes[usize::from(id) - 1]
    }

    /// Whether the node has answered since it was started.
    pub(super) fn has_answered(&self, id: u16) -> bool {
        self.nodes[usize::from(id) - 1].has_answered
    }

    /// Returns the last reported leader.
    pub(super) fn leader(&self) -> Option<u16> {
        self.leader.map(|(leader, _)| leader)
    }

    /// A node's process was started.
    pub(super) fn started(&mut self, id: u16, pid: u32) {
        *self.node(id) = NodeState { pid, is_running: true, ..NodeState::default() };
    }

    /// Records that a node's process exited as `how` describes, and returns the line to print.
    pub(super) fn ended(
        &mut self,
        now: Duration,
        id: u16,
        how: &str,
        again_in: Duration,
    ) -> String {
        self.node(id).is_running = false;
        self.node(id).seen = None;
        self.lose_leader(now, id, format!("node {id} died"));
        format!("node {id} {how}; it starts again in {} s", again_in.as_secs())
    }

    fn lose_leader(&mut self, now: Duration, id: u16, why: String) {
        if self.leader.is_some_and(|(leader, _)| leader == id) {
            self.leader = None;
            self.leaderless = Some((now, why));
        }
    }

    /// Records a node's new status, or `None` for no answer, and returns the lines to print.
    pub(super) fn on_status(&mut self, now: Duration, id: u16, seen: Option<Seen>) -> Vec<String> {
        let node = self.node(id);
        if !node.is_running || node.seen == seen {
            return Vec::new();
        }
        let before = std::mem::replace(&mut node.seen, seen.clone());
        let is_new = !node.has_answered;
        node.has_answered |= seen.is_some();
        let mut lines = Vec::new();
        let Some(seen) = seen else {
            self.lose_leader(now, id, format!("node {id} stopped responding"));
            lines.push(format!("node {id} is running but does not respond"));
            return lines;
        };
        if before.is_none() && !is_new {
            lines.push(format!("node {id} responds again"));
        }
        match (seen.role.as_str(), seen.leader) {
            ("leader", _) => lines.extend(self.new_leader(now, id, seen.term)),
            ("candidate", _) if before.is_none_or(|before| before.role != "candidate") => {
                lines.push(format!("node {id} has no leader and starts an election"));
            }
            ("candidate", _) => {}
            (_, Some(leader)) => {
                lines.push(format!("node {id} follows node {leader} in term {}", seen.term));
            }
            (_, None) => {}
        }
        lines.extend(self.majority());
        lines
    }

    fn new_leader(&mut self, now: Duration, id: u16, term: u64) -> Option<String> {
        if self.leader.is_some_and(|(_, known)| known >= term) {
            return None;
        }
        self.leader = Some((id, term));
        let since = self.leaderless.take().map(|(since, why)| {
            format!(", {} ms after {why}", now.saturating_sub(since).as_millis())
        });
        let pid = self.node(id).pid;
        let since = since.unwrap_or_default();
        Some(format!("node {id} leads in term {term}{since} (to kill it: kill -9 {pid})"))
    }

    /// Returns a line once each time the running nodes drop below a majority.
    pub(super) fn majority(&mut self) -> Option<String> {
        let needed = self.nodes.len() / 2 + 1;
        let running = self.nodes.iter().filter(|node| node.is_running).count();
        let lacks = running < needed;
        if lacks == std::mem::replace(&mut self.lacks_majority, lacks) || !lacks {
            return None;
        }
        Some(format!(
            "{running} of {} nodes is not a quorum: no leader can be elected, writes fail, and \
             only reads with R = 1 succeed",
            self.nodes.len()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn seen(role: &str, term: u64, leader: Option<u16>) -> Option<Seen> {
        Some(Seen { role: role.to_owned(), term, leader })
    }

    fn running() -> Story {
        let mut story = Story::new(3);
        (1..=3).for_each(|id| story.started(id, 100 + u32::from(id)));
        story
    }

    #[test]
    fn the_death_of_a_leader_and_the_next_election_are_told() {
        let mut story = running();
        let lines = story.on_status(ms(5), 1, seen("leader", 1, Some(1)));
        assert_eq!(lines, ["node 1 leads in term 1 (to kill it: kill -9 101)"]);
        let lines = story.on_status(ms(6), 2, seen("follower", 1, Some(1)));
        assert_eq!(lines, ["node 2 follows node 1 in term 1"]);
        assert_eq!(story.on_status(ms(7), 2, seen("follower", 1, Some(1))), [""; 0]);
        let line = story.ended(ms(1000), 1, "was killed (signal 9)", ms(5000));
        assert_eq!(line, "node 1 was killed (signal 9); it starts again in 5 s");
        assert_eq!(story.majority(), None);
        assert_eq!(story.on_status(ms(1001), 1, None), [""; 0]);
        let lines = story.on_status(ms(1010), 2, seen("candidate", 2, None));
        assert_eq!(lines, ["node 2 has no leader and starts an election"]);
        assert_eq!(story.on_status(ms(1020), 2, seen("candidate", 3, None)), [""; 0]);
        let lines = story.on_status(ms(1060), 2, seen("leader", 3, Some(2)));
        assert_eq!(
            lines,
            ["node 2 leads in term 3, 60 ms after node 1 died (to kill it: kill -9 102)"]
        );
        assert!(!story.has_answered(3));
        story.ended(ms(2000), 2, "was killed (signal 9)", ms(5000));
        assert!(story.majority().unwrap().starts_with("1 of 3 nodes is not a quorum"));
        assert_eq!(story.majority(), None);
        story.started(1, 201);
        assert_eq!(story.majority(), None);
        let lines = story.on_status(ms(6000), 1, seen("leader", 4, Some(1)));
        assert_eq!(
            lines,
            ["node 1 leads in term 4, 4000 ms after node 2 died (to kill it: kill -9 201)"]
        );
    }

    #[test]
    fn a_node_that_is_held_up_falls_silent_and_comes_back() {
        let mut story = running();
        story.on_status(ms(1), 1, seen("leader", 1, Some(1)));
        let lines = story.on_status(ms(500), 1, None);
        assert_eq!(lines, ["node 1 is running but does not respond"]);
        let lines = story.on_status(ms(900), 3, seen("leader", 2, Some(3)));
        assert!(lines[0].contains("400 ms after node 1 stopped responding"), "{lines:?}");
        // A report about the old term is ignored.
        let lines = story.on_status(ms(2000), 1, seen("leader", 1, Some(1)));
        assert_eq!(lines, ["node 1 responds again"]);
        let lines = story.on_status(ms(2010), 1, seen("follower", 2, Some(3)));
        assert_eq!(lines, ["node 1 follows node 3 in term 2"]);
    }
}
