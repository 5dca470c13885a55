//! Sends the steps that no move waits for:
//!
//! - the outcomes of the moves that were set aside, until their targets confirm them;
//! - from the root, a new secret until all groups have it, and then the end of the earlier ones;
//! - from the root, probes of the groups whose moves hold up others.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvorum_protocol::detail::Detail;
use kvorum_protocol::shards::{MoveState, ROOT, Schedule, StepError};
use kvorum_state::store::extension::{ExtraStep, Secret, is_complete};

use super::{Backoff, Leader, Outgoing, outcome_of};
use crate::output::Lane;
use crate::replicated::ReplicatedState;
use crate::shards::Shards;
use crate::time::Instant;

/// The interval between two probes of a group.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The moves of a group are cancelled once it has not responded for this long, if others wait.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The purpose of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// The outcome of the move with this number.
    ApplyResult(u64),
    /// The secret with this version.
    Secret(u64),
    /// The end of the secrets before this version.
    Forget(u64),
    Probe,
}

/// The state of the steps to one group.
#[derive(Default)]
struct Recipient {
    sent: Option<Purpose>,
    backoff: Backoff,
    /// The time of the first step since the last reply.
    silent_since: Option<Instant>,
    /// The last step has not reached a leader.
    is_unreachable: bool,
    /// The version of the secret that the group has confirmed.
    secret_version: Option<u64>,
    /// The version before which it has forgotten all secrets.
    only_version: Option<u64>,
}

/// The progress of one leadership.
#[derive(Default)]
pub(super) struct Upkeep {
    recipients: BTreeMap<u32, Recipient>,
    /// The moves whose outcome the target has confirmed.
    confirmed: BTreeSet<u64>,
    /// The next secret, from the shell.
    proposal: Option<String>,
}

impl Upkeep {
    pub(super) fn on_reply(&mut self, now: Instant, group: u32, outcome: &Result<(), StepError>) {
        let recipient = self.recipients.entry(group).or_default();
        recipient.is_unreachable = matches!(outcome, Err(StepError::Retry(_)));
        recipient.silent_since.take_if(|_| !recipient.is_unreachable);
        let is_old = outcome
            .as_ref()
            .is_err_and(|error| Detail::of(error.cause()) == Some(Detail::UnknownStep));
        let sent = recipient.sent.take();
        if is_old || outcome.is_ok() && sent == Some(Purpose::Probe) {
            recipient.backoff = Backoff { until: now.after(PROBE_INTERVAL), ..Backoff::default() };
        } else if outcome.is_err() {
            recipient.backoff.fail(now);
        } else {
            recipient.backoff = Backoff::default();
            match sent {
                Some(Purpose::ApplyResult(number)) => _ = self.confirmed.insert(number),
                Some(Purpose::Secret(version)) => recipient.secret_version = Some(version),
                Some(Purpose::Forget(version)) => recipient.only_version = Some(version),
                Some(Purpose::Probe) | None => {}
            }
        }
    }

    /// Returns the groups that have yet to confirm the secret, while the root is replacing it.
    pub(super) fn lacking_secret(&self, replicated: &ReplicatedState) -> Vec<u32> {
        self.groups_behind(replicated, |recipient| recipient.secret_version)
    }

    /// Returns the groups whose `version` is not that of the secret, during a rotation.
    fn groups_behind(
        &self,
        replicated: &ReplicatedState,
        version: fn(&Recipient) -> Option<u64>,
    ) -> Vec<u32> {
        let (record, extension) =
            (replicated.state.store.slots.record(), replicated.state.store.slots.extension());
        let root = record.filter(|it| it.map.own == ROOT && extension.is_rotating());
        let groups = root.iter().flat_map(|it| &it.map.groups).map(|group| group.number);
        let version = |group| self.recipients.get(&group).and_then(version);
        groups.filter(|it| *it != ROOT && version(*it) != Some(extension.secret_version)).collect()
    }

    /// Returns the root's next step in a rotation. It waits for the groups that may refuse secrets,
    /// because a rotation would lock them out, and not for others that are down.
    fn rotation_step(&self, replicated: &ReplicatedState, lacking: &[u32]) -> Option<ExtraStep> {
        let (record, extension) =
            (replicated.state.store.slots.record()?, replicated.state.store.slots.extension());
        let version = extension.secret_version;
        if !extension.is_rotation_due {
            let is_over =
                self.groups_behind(replicated, |recipient| recipient.only_version).is_empty();
            let has_former = record.map.own == ROOT && extension.is_rotating();
            return (is_over && has_former).then_some(ExtraStep::ForgetSecrets(version));
        }
        let is_down = |group| {
            self.recipients.get(group).is_some_and(|it| it.is_unreachable)
                && extension.upgraded.contains(group)
        };
        let text = self.proposal.clone().filter(|_| lacking.iter().all(is_down))?;
        Some(ExtraStep::SetSecret(Secret { version: version + 1, text }))
    }
}

/// Returns the groups of the running moves for which a move of other groups waits.
fn blockers(schedule: &Schedule) -> BTreeSet<u32> {
    let in_state = |state| schedule.moves.iter().filter(move |it| it.state() == state);
    let groups = in_state(MoveState::Running).flat_map(|it| [it.source, it.target]);
    groups.filter(|group| in_state(MoveState::Waiting).any(|it| !it.involves(*group))).collect()
}

impl Shards {
    /// Whether this node is about to rotate the secret, and needs a new one.
    pub(crate) fn wants_secret(&self, replicated: &ReplicatedState) -> bool {
        let leader = self.leader.as_ref().filter(|it| it.upkeep.proposal.is_none());
        leader.is_some() && replicated.state.store.slots.extension().is_rotation_due
    }

    /// Supplies a random secret for the next rotation.
    pub(crate) fn propose_secret(&mut self, replicated: &ReplicatedState, secret: String) {
        if let Some(leader) = &mut self.leader {
            leader.upkeep.proposal = Some(secret);
            leader.wake(replicated.raft.now());
        }
    }

    /// Takes the steps that are due.
    pub(super) fn keep_up(&mut self, replicated: &mut ReplicatedState, leader: &mut Leader) {
        let Some(record) = replicated.state.store.slots.record() else { return };
        if !is_complete(&record.map) {
            return;
        }
        let (extension, upkeep) = (replicated.state.store.slots.extension(), &mut leader.upkeep);
        let departures = extension.departures.iter().map(|it| &it.order);
        upkeep.confirmed.retain(|number| departures.clone().any(|it| it.number == *number));
        let (mut blockers, lacking) =
            (blockers(&record.schedule), upkeep.lacking_secret(replicated));
        blockers.remove(&ROOT);
        // A later purpose of a group replaces an earlier one.
        let mut purposes: BTreeMap<_, _> =
            blockers.iter().map(|it| (*it, Purpose::Probe)).collect();
        let unconfirmed = departures.filter(|it| !upkeep.confirmed.contains(&it.number));
        purposes.extend(unconfirmed.map(|it| (it.target, Purpose::ApplyResult(it.number))));
        purposes.extend(lacking.iter().map(|it| (*it, Purpose::Secret(extension.secret_version))));
        if lacking.is_empty() && !extension.is_rotation_due {
            let groups =
                upkeep.groups_behind(replicated, |recipient| recipient.only_version).into_iter();
            purposes.extend(groups.map(|it| (it, Purpose::Forget(extension.secret_version))));
        }
        for (_, recipient) in upkeep.recipients.iter_mut().filter(|it| !purposes.contains_key(it.0))
        {
            recipient.silent_since = None;
        }
        purposes
            .into_iter()
            .for_each(|(group, purpose)| self.send_upkeep(replicated, leader, group, purpose));

        let mut step = leader.upkeep.confirmed.first().map(|number| ExtraStep::Confirm(*number));
        for group in blockers {
            let since = leader.upkeep.recipients.get(&group).and_then(|it| it.silent_since);
            match since.map_or(Instant::NEVER, |since| since.after(SILENCE_MAX)) {
                stalled_at if stalled_at <= replicated.raft.now() => {
                    step = Some(ExtraStep::Stall(group))
                }
                stalled_at => leader.wake(stalled_at),
            }
        }
        if let Some(step) = step.or_else(|| leader.upkeep.rotation_step(replicated, &lacking)) {
            let is_rotation = matches!(step, ExtraStep::SetSecret(_));
            if leader.append_step(replicated, step) && is_rotation {
                leader.upkeep.proposal = None;
            }
        }
    }

    fn send_upkeep(
        &mut self,
        replicated: &ReplicatedState,
        leader: &mut Leader,
        group: u32,
        purpose: Purpose,
    ) {
        let recipient = leader.upkeep.recipients.entry(group).or_default();
        if recipient.backoff.until > replicated.raft.now() {
            let retry_at = recipient.backoff.until;
            return leader.wake(retry_at);
        }
        if !self.is_lane_free(group, Lane::Upkeep) {
            return;
        }
        recipient.sent = Some(purpose);
        recipient.silent_since = recipient.silent_since.or(Some(replicated.raft.now()));
        let store = &replicated.state.store;
        let step: Outgoing = match purpose {
            Purpose::Probe => ExtraStep::Probe(()).into(),
            Purpose::Forget(version) => ExtraStep::ForgetSecrets(version).into(),
            Purpose::Secret(version) => {
                let text = store.slots.record().expect("the store is sharded").secret.clone();
                ExtraStep::SetSecret(Secret { version, text }).into()
            }
            Purpose::ApplyResult(number) => {
                let mut departures = store.slots.extension().departures.iter();
                let departure = departures.find(|it| it.order.number == number);
                let mut step = Outgoing::from(outcome_of(departure.expect("it was just found")));
                step.envelope.index = replicated.applied().0;
                step
            }
        };
        self.send_step(replicated, group, Lane::Upkeep, step, &[]);
    }
}
