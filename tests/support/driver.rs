//! Drives the core of a single voter step by step, without a disk or a network.

use std::time::Duration;

use kvorum_core::{Node, NodeConfig, Now, Output, Record, Recovery};
use kvorum_protocol::{Batch, Lsn, MemberList, NodeId};

/// A test fixture that owns a node. The provided methods allocate nothing themselves.
pub trait Driver {
    /// Returns the node, the current time, and the buffer for the node's output.
    fn parts(&mut self) -> (&mut Node, &Now, &mut Output);

    /// Handles the replies in the output.
    fn on_polled(&mut self);

    /// Handles the records in the output.
    fn on_sealed(&mut self) {}

    /// Notes that the records up to this one are durable.
    fn on_durable(&mut self, _: Lsn) {}

    /// Applies committed entries. Returns whether more output is ready.
    fn poll(&mut self) -> bool {
        let (node, _, out) = self.parts();
        let has_more = node.poll(out);
        self.on_polled();
        self.parts().2.clear();
        has_more
    }

    /// Seals the open batch. Returns the position of the last new record.
    fn seal(&mut self) -> Option<Lsn> {
        let (node, now, out) = self.parts();
        node.seal(now, out);
        let last = out.records.last().map(|(lsn, _)| *lsn);
        self.on_sealed();
        self.parts().2.records.clear();
        last
    }

    /// Polls and seals until the node has no work. Each record is durable at once.
    fn run_until_idle(&mut self) {
        loop {
            while self.poll() {}
            let Some(last) = self.seal() else { return };
            self.parts().0.storage().mark_durable(last);
            self.on_durable(last);
        }
    }
}

/// Returns the configuration of a single voter.
pub fn lone_config() -> NodeConfig {
    let members = MemberList::lone(NodeId(1), "localhost:6379").unwrap();
    NodeConfig { quorum_timeout: Duration::from_secs(2), ..NodeConfig::new(NodeId(1), members) }
}

/// Starts a single voter that has recovered these records.
pub fn start(config: NodeConfig, records: &[(Lsn, Record)]) -> Node {
    let mut recovery = Recovery::new(1).of(NodeId(1));
    for (lsn, record) in records {
        match record {
            Record::Batch(batch) => {
                let batch = Batch::decode(batch.bytes().clone()).expect("sealed batches are sound");
                recovery.batch(*lsn, batch.header(), batch.bytes()).unwrap();
            }
            Record::TermVote { term, voted_for } => recovery.term_vote(*lsn, *term, *voted_for),
            Record::Truncate { .. } | Record::Install { .. } => {
                panic!("a single voter never truncates its log")
            }
        }
    }
    Node::new(config, recovery, 1 << 40)
}
