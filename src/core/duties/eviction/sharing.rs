//! Gives every voter the use of the keys at all members, so that any leader evicts the right ones.
//!
//! A member reports its reads to the voters. A voter that has started, or has installed a snapshot,
//! also requests the marks of all keys from another one, a few buckets of the table at a time.

use bytes::Bytes;
use kvorum_protocol::NodeId;
use kvorum_protocol::limits::{USAGE_BYTES_MAX, USAGE_RECORD_BYTES};
use kvorum_protocol::peer::{Message, UsageStep};
use kvorum_state::store::{BUCKETS, UsageRecords};

use crate::replicated::ReplicatedState;
use crate::time::Instant;

/// A reply ends with the bucket that reaches this size. It takes about 0.2 ms.
const REPLY_BYTES_SOFT: usize = 2048 * USAGE_RECORD_BYTES;

/// The timers of the reports and the requests.
#[derive(Debug, Default)]
pub(crate) struct Sharing {
    /// When this node next reports its reads, however few they are.
    report_at: Instant,
    /// When it repeats its request.
    request_at: Instant,
    /// The number of requests that a timer has caused. A leader selects their recipient by it.
    attempts: usize,
}

impl Sharing {
    /// Sends the report and the request that are due.
    pub(super) fn tick(&mut self, replicated: &mut ReplicatedState) {
        let (now, own) = (replicated.raft.now(), replicated.config.id);
        let others = |it: &ReplicatedState| {
            let voters = it.raft.voters().iter().copied();
            Vec::from_iter(voters.filter(|id| *id != own && it.raft.accepts_usage(*id)))
        };
        let is_due = now >= self.report_at || replicated.raft.is_stopping();
        let bytes_min = if is_due { 1 } else { USAGE_BYTES_MAX / 2 };
        if let Some(report) = replicated.state.store.usage.take_report(bytes_min).map(Bytes::from) {
            self.report_at = now.after(replicated.config.heartbeat);
            for voter in others(replicated) {
                send(replicated, voter, UsageStep::Report, report.clone());
            }
        }
        // The marks of keys that this node does not have yet would be lost, and comparing marks
        // needs the time.
        if replicated.state.store.usage.received_buckets < BUCKETS
            && replicated.state.store.usage.second() != 0
            && now >= self.request_at
            && replicated.raft.election().is_voter()
            && replicated.raft.has_applied_first_commit()
        {
            self.request_at = now.after(replicated.config.election_timeout);
            self.attempts += 1;
            let voters = others(replicated);
            let leader = replicated.raft.leader().filter(|id| voters.contains(id));
            if let Some(source) = leader.or_else(|| voters.into_iter().cycle().nth(self.attempts)) {
                request(replicated, source);
            }
        }
    }

    /// Handles a USAGE frame.
    pub(crate) fn receive(
        &mut self,
        replicated: &mut ReplicatedState,
        from: NodeId,
        step: UsageStep,
        records: &[u8],
    ) {
        let store = &mut replicated.state.store;
        UsageRecords(store).merge(records);
        match step {
            UsageStep::Request { first } if !replicated.raft.log().is_loading() => {
                let (mut records, mut end) = (Vec::new(), first);
                while usize::from(end) < BUCKETS && records.len() < REPLY_BYTES_SOFT {
                    UsageRecords(store).write_bucket(end.into(), &mut records);
                    end += 1;
                }
                send(replicated, from, UsageStep::Reply { first, end }, records.into());
            }
            UsageStep::Reply { first, end }
                if usize::from(first) == store.usage.received_buckets && first < end =>
            {
                store.usage.received_buckets = end.into();
                self.request_at = replicated.raft.now().after(replicated.config.election_timeout);
                if usize::from(end) < BUCKETS {
                    request(replicated, from);
                }
            }
            _ => {}
        }
    }
}

fn request(replicated: &mut ReplicatedState, to: NodeId) {
    let first = replicated.state.store.usage.received_buckets.try_into().expect("below BUCKETS");
    send(replicated, to, UsageStep::Request { first }, Bytes::new());
}

/// Sends records in as many frames as they need. The last one has the `step`.
fn send(replicated: &mut ReplicatedState, to: NodeId, step: UsageStep, mut records: Bytes) {
    let term = replicated.raft.term();
    while records.len() > USAGE_BYTES_MAX {
        let (step, records) = (UsageStep::Report, records.split_to(USAGE_BYTES_MAX));
        replicated.raft.send(to, Message::Usage { term, step, records });
    }
    replicated.raft.send(to, Message::Usage { term, step, records });
}
