//! Elections and replication among three members, without a state machine.

use kvorum_protocol::{Command, Member, Op, Role};

use super::*;
use crate::conditions::Condition;

struct Cluster {
    members: Vec<Raft>,
    now: Now,
    /// The member whose messages are lost in both directions.
    isolated: Option<NodeId>,
    /// The members whose records do not become durable.
    stalled: Vec<NodeId>,
    /// The members whose records become durable, but are not synced.
    unsynced: Vec<NodeId>,
}

const IDS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

const RELAXED: SyncSetting =
    SyncSetting { level: Level::Relaxed, interval: Some(Duration::from_millis(200)) };

fn lists(learner: Option<NodeId>) -> Vec<(LogIndex, MemberList)> {
    let member = |id| Member {
        id,
        role: if Some(id) == learner { Role::Learner } else { Role::Voter },
        client: format!("client:{id}"),
        peer: format!("peer:{id}"),
    };
    vec![(LogIndex(0), MemberList::new(IDS.map(member).into()).unwrap())]
}

fn start(id: NodeId) -> Raft {
    start_with(id, SyncSetting::default(), Stored::default())
}

fn start_with(id: NodeId, fsync: SyncSetting, stored: Stored) -> Raft {
    let lists = if stored.lists.is_empty() { lists(None) } else { stored.lists.clone() };
    let config = RaftConfig {
        id,
        bootstraps_with_majority: false,
        heartbeat: Duration::from_millis(50),
        election_timeout: Duration::from_millis(300),
        resend_timeout: Duration::from_millis(300),
        read_lease: None,
        // These members apply no entries, which must not make them count as behind.
        request_timeout: Duration::from_secs(3600),
        promotion_lag_max: 0,
        log_cache_bytes: 1 << 20,
        seed: id.0.into(),
        quorums: [Quorum::Majority; 2],
        fsync,
        unsynced_entries_max: UNSYNCED_ENTRIES_MAX,
    };
    Raft::new(config, Stored { lists, log_capacity_bytes: 1 << 30, ..stored })
}

impl Cluster {
    fn new(start: impl FnMut(NodeId) -> Raft) -> Cluster {
        let (now, isolated, stalled, unsynced) = Default::default();
        Cluster { members: IDS.map(start).into(), now, isolated, stalled, unsynced }
    }

    /// Starts the members, and waits for the first election.
    fn elected() -> Cluster {
        let mut cluster = Cluster::new(start);
        cluster.run();
        cluster
    }

    fn member(&mut self, id: NodeId) -> &mut Raft {
        &mut self.members[usize::from(id.0) - 1]
    }

    /// Runs for five seconds.
    fn run(&mut self) {
        self.run_for(Duration::from_secs(5));
    }

    fn run_for(&mut self, duration: Duration) {
        for _ in 0..duration.as_millis() / 10 {
            self.now.monotonic = self.now.monotonic.after(Duration::from_millis(10));
            IDS.into_iter().for_each(|id| self.turn(id));
        }
    }

    fn turn(&mut self, id: NodeId) {
        let (now, isolated, is_stalled) = (self.now, self.isolated, self.stalled.contains(&id));
        let is_unsynced = self.unsynced.contains(&id);
        let raft = self.member(id);
        raft.tick(&now);
        raft.decide();
        while let Some(transition) = raft.next_transition() {
            if let Transition::Elected = transition {
                raft.log_mut().push(&Command::new(Op::Noop));
            }
        }
        if raft.log().open_entries() > 0 {
            raft.seal(&now, MemoryLimit::default());
        }
        if raft.is_leader() {
            raft.continue_transfer();
            raft.replicate(true);
        } else {
            raft.acknowledge();
        }
        if !is_stalled {
            raft.ready().records.clear();
            let (last, synced) = (raft.log().last_lsn(), raft.log().synced_lsn());
            raft.log_mut().mark_stored(last, if is_unsynced { synced } else { last });
        }
        for (to, message) in std::mem::take(&mut raft.ready().messages) {
            if isolated == Some(id) || isolated == Some(to) {
                continue;
            }
            let raft = self.member(to);
            match message {
                Message::Durability(frame) => raft.sync_state_mut().receive_durability(id, frame),
                Message::Lease(_) | Message::Time { .. } => {}
                _ if raft.accept(&now, id, &message).unwrap() => raft.step(id, message).unwrap(),
                _ => {}
            }
        }
    }

    /// Returns the only leader.
    fn leader(&mut self) -> NodeId {
        let leaders: Vec<_> = IDS.into_iter().filter(|id| self.member(*id).is_leader()).collect();
        assert_eq!(leaders.len(), 1);
        leaders[0]
    }

    fn followers(&mut self) -> Vec<NodeId> {
        IDS.into_iter().filter(|id| !self.member(*id).is_leader()).collect()
    }

    fn propose(&mut self, leader: NodeId) -> LogIndex {
        self.member(leader).log_mut().push(&Command::new(Op::Noop))
    }

    /// Asserts that all members follow `leader`, and have committed its whole log.
    fn assert_converged(&mut self, leader: NodeId) {
        let end = *self.member(leader).log().end();
        for raft in &self.members {
            assert_eq!((raft.leader(), raft.log().committed_end()), (Some(leader), end));
        }
    }
}

#[test]
fn one_leader_is_elected_and_replicates_its_entries() {
    let mut cluster = Cluster::elected();
    let leader = cluster.leader();
    let index = cluster.propose(leader);
    cluster.run();
    assert_eq!(cluster.member(leader).log().committed(), index);
    cluster.assert_converged(leader);
}

#[test]
fn an_entry_commits_only_once_it_is_durable_on_a_majority() {
    let mut cluster = Cluster::elected();
    let leader = cluster.leader();
    cluster.stalled = cluster.followers();
    let index = cluster.propose(leader);
    cluster.run();
    assert!(cluster.member(leader).log().committed() < index);
    cluster.stalled.pop();
    cluster.run();
    assert_eq!(cluster.member(leader).log().committed(), index);
}

#[test]
fn a_new_leader_replaces_the_uncommitted_entries_of_an_isolated_one() {
    let mut cluster = Cluster::elected();
    let old = cluster.leader();
    cluster.isolated = Some(old);
    let index = cluster.propose(old);
    cluster.run();
    let new = cluster.leader();
    assert_ne!(new, old);
    let old_term = cluster.member(old).log().terms().term_at(index).unwrap();
    cluster.isolated = None;
    cluster.run();
    assert!(cluster.member(old).log().terms().term_at(index) > Some(old_term));
    cluster.assert_converged(new);
}

#[test]
fn pre_vote_keeps_a_returning_follower_from_deposing_the_leader() {
    let mut cluster = Cluster::elected();
    let leader = cluster.leader();
    let term = cluster.member(leader).term();
    cluster.isolated = cluster.followers().pop();
    cluster.run();
    cluster.isolated = None;
    cluster.run();
    assert_eq!(cluster.member(leader).term(), term);
    cluster.assert_converged(leader);
}

#[test]
fn a_transfer_makes_its_target_the_leader() {
    let mut cluster = Cluster::elected();
    let (leader, target, now) = (cluster.leader(), cluster.followers()[0], cluster.now);
    cluster.member(leader).transfer(&now, Some(target)).unwrap();
    cluster.run();
    cluster.assert_converged(target);
}

#[test]
fn a_long_command_is_not_taken_for_a_stalled_disk() {
    for is_proposed_before in [false, true] {
        let mut cluster = Cluster::elected();
        let leader = cluster.leader();
        cluster.stalled = vec![leader];
        if is_proposed_before {
            cluster.propose(leader);
            IDS.repeat(3).into_iter().for_each(|id| cluster.turn(id));
        }
        // Keepalives bridge the command. After it, the followers sync before the leader does.
        cluster.now.monotonic = cluster.now.monotonic.after(Duration::from_secs(2));
        let now = cluster.now;
        for from in IDS {
            let keepalive = cluster.member(from).keepalive().unwrap();
            for to in IDS.into_iter().filter(|to| *to != from && keepalive.is_for(*to)) {
                assert!(cluster.member(to).accept(&now, from, &keepalive.message).unwrap());
                cluster.member(to).step(from, keepalive.message.clone()).unwrap();
            }
        }
        cluster.propose(leader);
        cluster.member(leader).seal(&now, MemoryLimit::default());
        IDS.repeat(5).into_iter().for_each(|id| cluster.turn(id));
        assert_eq!(cluster.leader(), leader);

        // A disk that stays stalled does cause a transfer.
        cluster.run();
        assert_ne!(cluster.leader(), leader);
    }
}

#[test]
fn only_a_follower_with_watchers_receives_a_commit_at_once() {
    let mut cluster = Cluster::elected();
    let (leader, followers) = (cluster.leader(), cluster.followers());
    for watching in [Some(followers[0]), Some(followers[1]), None] {
        cluster.member(leader).set_watching_members(|id| Some(id) == watching);
        let index = cluster.propose(leader);
        // The clock stands still, so no timer sends the commit index.
        IDS.repeat(5).into_iter().for_each(|id| cluster.turn(id));
        for id in IDS {
            let is_committed = cluster.member(id).log().committed() == index;
            assert_eq!(is_committed, id == leader || Some(id) == watching);
        }
        cluster.member(leader).replicate(true);
        assert_eq!(cluster.member(leader).ready().messages, [], "it is sent once");
    }
}

#[test]
fn the_sync_of_a_leader_matters_once_a_follower_has_acknowledged() {
    let mut cluster = Cluster::elected();
    let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
    assert!(!cluster.member(leader).sync_state().awaits_first_ack());
    cluster.stalled = vec![leader];
    cluster.propose(leader);
    cluster.turn(leader);
    assert!(cluster.member(leader).sync_state().awaits_first_ack());
    assert!(!cluster.member(follower).sync_state().awaits_first_ack());
    cluster.turn(follower);
    cluster.turn(follower);
    assert!(!cluster.member(leader).sync_state().awaits_first_ack());
}

#[test]
fn an_unfit_leader_hands_over_only_to_a_majority_that_has_reported() {
    let mut cluster = Cluster::elected();
    let leader = cluster.leader();
    cluster.member(leader).health_mut().set_cause(Condition::ValueDiskFull, true);
    for follower in cluster.followers() {
        cluster.run();
        assert_eq!(cluster.leader(), leader);
        cluster.member(leader).health_mut().set_report(follower, Some(HealthReport::default()));
    }
    cluster.run();
    assert_ne!(cluster.leader(), leader);
}

#[test]
fn only_the_stall_of_a_leader_starts_a_probation() {
    let mut cluster = Cluster::elected();
    let leader = cluster.leader();
    cluster.stalled = IDS.into();
    cluster.propose(leader);
    cluster.run();
    cluster.stalled.clear();
    cluster.run();
    for id in IDS {
        assert_eq!(cluster.member(id).health().is_on_probation(), id == leader);
    }
}

#[test]
fn clients_stay_during_the_election_that_ends_an_outage() {
    let (mut cluster, [survivor, others @ ..]) = (Cluster::elected(), IDS);
    cluster.isolated = Some(survivor);
    let now = cluster.now;
    others.into_iter().for_each(|id| cluster.member(survivor).member_lost(&now, id));
    cluster.run();
    assert!(cluster.member(survivor).health().conditions().has(Condition::NoLeader));

    let now = cluster.now;
    cluster.member(survivor).member_connected(&now, others[0]);
    cluster.run_for(Duration::from_secs(1));
    assert!(!cluster.member(survivor).health().is_evacuating());
    cluster.run();
    assert!(cluster.member(survivor).health().is_evacuating());
}

#[test]
fn an_outage_ends_as_soon_as_a_leader_is_known() {
    // The election ends at different times between two health checks.
    for seconds in 5..12 {
        let mut cluster = Cluster::new(start);
        cluster.members.iter_mut().for_each(|raft| raft.local.health = Health::new(true));
        for _ in 0..seconds * 100 {
            cluster.now.monotonic = cluster.now.monotonic.after(Duration::from_millis(10));
            for id in IDS {
                cluster.isolated = Some(id);
                cluster.turn(id);
            }
        }
        assert!(cluster.members.iter().all(|raft| raft.health().is_evacuating()));
        cluster.isolated = None;
        for _ in 0..500 {
            cluster.run_for(Duration::from_millis(10));
            for raft in cluster.members.iter().filter(|raft| raft.leader().is_some()) {
                assert!(raft.health().conditions().is_empty() && !raft.health().is_evacuating());
                assert_eq!(raft.health().duration(Condition::NoLeader), Duration::ZERO);
            }
        }
        let leader = cluster.leader();
        cluster.assert_converged(leader);
    }
}

#[test]
fn a_leader_does_not_step_down_because_it_has_waited_for_its_first_commit() {
    let mut cluster = Cluster::elected();
    let (leader, followers) = (cluster.leader(), cluster.followers());
    assert!(cluster.member(leader).health().conditions().has(Condition::NoData));
    for follower in followers {
        cluster.member(leader).health_mut().set_report(follower, Some(HealthReport::default()));
    }
    cluster.run();
    assert_eq!(cluster.leader(), leader);
}

#[test]
fn long_commands_do_not_hide_that_a_member_is_behind() {
    let mut cluster = Cluster::elected();
    let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
    cluster.propose(leader);
    cluster.member(follower).local.config.request_timeout = Duration::from_secs(10);
    for _ in 0..3 {
        cluster.member(follower).note_long_command(Instant::default(), Duration::ZERO);
        cluster.run();
    }
    assert!(!cluster.member(follower).receives_changes());

    cluster.member(follower).health_mut().excuse_lag();
    cluster.run_for(Duration::from_secs(1));
    assert!(cluster.member(follower).health().conditions().has(Condition::Behind));
}

#[test]
fn after_a_power_failure_a_repaired_voter_takes_part_only_in_a_unanimous_election() {
    let (term, index) = (Term(1), LogIndex(1 << 22));
    for is_repaired_one_certain in [false, true] {
        let start = |id| {
            let is_repaired = id == IDS[0];
            let former_end = if is_repaired { EntryId { term, index } } else { EntryId::default() };
            let is_certain = is_repaired && is_repaired_one_certain;
            let flag = DirtyFlag { level: Level::Replicated, is_certain };
            let log = LogStart { former_end, ..LogStart::default() };
            start_with(id, SyncSetting::default(), Stored { log, term, flag, ..Stored::default() })
        };
        let mut cluster = Cluster { isolated: Some(IDS[2]), ..Cluster::new(start) };
        cluster.run();
        assert_eq!(cluster.followers(), IDS, "the missing voter may have the lost entries");
        assert_eq!(cluster.member(IDS[0]).sync_state().awaited_voters(), [IDS[2]]);
        cluster.isolated = None;
        cluster.run();
        let leader = cluster.leader();
        cluster.assert_converged(leader);
        let committed = cluster.member(leader).log().committed();
        assert!(committed.0 > index.0 + u64::from(UNSYNCED_ENTRIES_MAX));
    }
}

#[test]
fn the_interval_starts_at_the_first_unsynced_entry_and_the_flag_outlasts_the_sync() {
    let mut cluster = Cluster::new(|id| start_with(id, RELAXED, Stored::default()));
    cluster.run();
    let leader = cluster.leader();
    let log = cluster.member(leader).log_mut();
    log.mark_applied(log.committed(), 0);
    let flag = cluster.member(leader).sync_state_mut().take_flag_request().unwrap();
    cluster.member(leader).sync_state_mut().flag_stored(Some(flag.level));
    cluster.stalled = vec![leader];
    for is_due in [false, false, true] {
        cluster.propose(leader);
        cluster.run_for(Duration::from_millis(100));
        assert_eq!(cluster.member(leader).sync_state_mut().take_sync_request().is_some(), is_due);
    }
    cluster.isolated = Some(leader);
    cluster.run();
    assert_eq!(cluster.member(leader).sync_state_mut().take_flag_request(), None);
    cluster.stalled.clear();
    cluster.run();
    assert_eq!(
        cluster.member(leader).sync_state_mut().take_flag_request(),
        Some(DirtyFlag::default())
    );
}

#[test]
fn a_learner_gets_no_entry_before_the_leader_has_synced_the_first_one_of_its_term() {
    let [voters @ .., learner] = IDS;
    let stored = || Stored { lists: lists(Some(learner)), ..Stored::default() };
    let start = |id| start_with(id, RELAXED, stored());
    let mut cluster = Cluster { unsynced: voters.into(), ..Cluster::new(start) };
    cluster.run();
    let ends = IDS.map(|id| cluster.member(id).log().end().index.0);
    assert_eq!(ends, [1, 1, 0]);
    cluster.unsynced.clear();
    cluster.run();
    let leader = cluster.leader();
    cluster.assert_converged(leader);
}

#[test]
fn a_leader_whose_syncs_stall_hands_over_although_it_still_writes() {
    let mut cluster = Cluster::new(|id| start_with(id, RELAXED, Stored::default()));
    cluster.run();
    let leader = cluster.leader();
    cluster.unsynced = vec![leader];
    let index = cluster.propose(leader);
    cluster.run_for(Duration::from_millis(100));
    assert_eq!(cluster.member(leader).log().durable(), index);
    assert!(cluster.member(leader).sync_state_mut().take_sync_request().is_some());
    cluster.run();
    assert_ne!(cluster.leader(), leader);
}

#[test]
fn an_uncertain_voter_does_not_count_for_a_read_quorum() {
    for is_certain in [false, true] {
        let flag = DirtyFlag { level: Level::Relaxed, is_certain };
        let mut raft = start_with(IDS[0], RELAXED, Stored { flag, ..Stored::default() });
        let request = Message::DurableRequest { term: Term(0), id: 7 };
        if raft.accept(&Now::default(), IDS[1], &request).unwrap() {
            raft.step(IDS[1], request).unwrap();
        }
        let is_reply = |it: &(_, Message)| matches!(it.1, Message::DurableReply { id: 7, .. });
        assert_eq!(raft.ready().messages.iter().any(is_reply), is_certain);
    }
}

#[test]
fn a_restarted_follower_relies_on_its_entries_only_after_the_leader_has_probed_them() {
    let mut cluster = Cluster::elected();
    let (leader, id, now) = (cluster.leader(), cluster.followers()[0], cluster.now);
    let index = cluster.propose(leader);
    cluster.run();
    let term = cluster.member(id).term();
    let own = cluster.member(id).log();
    let (end, terms) = (*own.end(), own.terms().clone());
    let uncommitted = own.batches_from(LogIndex(1)).cloned().collect();
    let log = LogStart { end, terms, uncommitted, ..LogStart::default() };
    let raft = cluster.member(id);
    *raft = start_with(id, SyncSetting::default(), Stored { log, term, ..Stored::default() });
    // The last entry may have been committed here, so only a leader that has it too gets its round.
    for (commit, confirmed) in [(LogIndex(index.0 - 1), 0), (index, 1)] {
        let heartbeat = Message::Heartbeat { term, commit, round: 1 };
        assert!(raft.accept(&now, leader, &heartbeat).unwrap());
        raft.step(leader, heartbeat).unwrap();
        raft.acknowledge();
        let (matched, durable) = Default::default();
        let ack = (leader, Message::Ack { term, round: confirmed, matched, durable });
        assert!(std::mem::take(&mut raft.ready().messages).contains(&ack));
        assert_eq!(raft.log().committed(), LogIndex(0));
    }
    // The leader has not begun that round.
    raft.following.round = 0;
    cluster.member(leader).set_version_of(id, kvorum_protocol::cluster_version::NEWEST);
    cluster.member(leader).member_connected(&now, id);
    cluster.member(leader).replicate(true);
    let first = cluster.member(id).log().batch_with(LogIndex(1)).unwrap().header().crc;
    let has_crcs = |it: &kvorum_protocol::peer::Append| {
        (it.prev_crc, it.term_crc) == (Some(end.crc), Some(first))
    };
    let is_probe = |it: &(_, Message)| matches!(&it.1, Message::Append(it) if has_crcs(it));
    assert!(cluster.member(leader).ready().messages.iter().any(is_probe));
    cluster.run();
    cluster.assert_converged(leader);
}

#[test]
fn a_majority_of_repaired_voters_elects_no_leader_without_their_entries() {
    let (term, index) = (Term(1), LogIndex(5000));
    let mut cluster = Cluster::new(|id| {
        let former_end = if id == IDS[2] { EntryId::default() } else { EntryId { term, index } };
        let flag = DirtyFlag { level: Level::Replicated, is_certain: false };
        let log = LogStart { former_end, ..LogStart::default() };
        start_with(id, SyncSetting::default(), Stored { log, term, flag, ..Stored::default() })
    });
    cluster.run();
    assert_eq!(cluster.followers(), IDS);
    assert_eq!(IDS.map(|id| cluster.member(id).term()), [term; 3]);
}

#[test]
fn a_stalled_leader_stays_only_while_its_successor_would_need_its_vote() {
    let levels = [Level::Replicated, Level::Relaxed];
    for (setting, level) in
        levels.into_iter().flat_map(|it| [(RELAXED, it), (SyncSetting::default(), it)])
    {
        let mut cluster = Cluster::new(|id| start_with(id, RELAXED, Stored::default()));
        cluster.run();
        let (leader, uncertain) = (cluster.leader(), cluster.followers()[0]);
        cluster.unsynced = vec![leader];
        cluster.propose(leader);
        cluster.run_for(Duration::from_millis(300));
        assert!(cluster.member(leader).sync_state_mut().take_sync_request().is_some());
        // Its sync is ahead of the leader's, but does not reach its target.
        cluster.unsynced.push(uncertain);
        cluster.propose(leader);
        cluster.run_for(Duration::from_millis(100));
        let local = &mut cluster.member(uncertain).local;
        local.config.fsync = setting;
        local.uncertainty.since_start = Some((level, 1));
        local.flag = FlagState::new(DirtyFlag { level, is_certain: false });
        cluster.run();
        assert_eq!(cluster.leader() == leader, level == Level::Relaxed);
        cluster.unsynced.pop();
        cluster.run();
        assert_ne!(cluster.leader(), leader);
    }
}

#[test]
fn a_unanimous_winner_warns_of_a_loss_unless_it_has_led_the_last_term() {
    for has_led in [false, true] {
        let mut cluster = Cluster::new(|id| start_with(id, RELAXED, Stored::default()));
        cluster.run();
        let (leader, followers) = (cluster.leader(), cluster.followers());
        // The leader gets the best log, and steps down.
        cluster.isolated = Some(leader);
        for id in followers {
            let local = &mut cluster.member(id).local;
            local.uncertainty.since_start = Some((Level::Relaxed, 1));
        }
        cluster.propose(leader);
        cluster.run();
        assert_eq!(cluster.followers(), IDS);
        if !has_led {
            let election = &mut cluster.member(leader).local.election;
            *election = Election::new(leader, IDS.into(), election.term(), election.voted_for());
        }
        cluster.isolated = None;
        cluster.run();
        assert_eq!(cluster.leader(), leader);
        let mut events = std::iter::from_fn(|| cluster.member(leader).take_event());
        assert_eq!(events.any(|it| matches!(it.kind, EventKind::WritesMayBeLost(_))), !has_led);
    }
}

#[test]
fn the_safer_setting_of_a_voter_outlasts_a_new_connection() {
    let setting = |id| if id == IDS[2] { SyncSetting::default() } else { RELAXED };
    let start = |id| start_with(id, setting(id), Stored::default());
    let mut cluster = Cluster { isolated: Some(IDS[2]), ..Cluster::new(start) };
    cluster.member(IDS[0]).local.config.bootstraps_with_majority = true;
    for (isolated, level) in
        [(Some(IDS[2]), Level::Relaxed), (None, Level::Always), (Some(IDS[2]), Level::Always)]
    {
        cluster.isolated = isolated;
        let now = cluster.now;
        IDS[..2].iter().for_each(|id| cluster.member(*id).member_connected(&now, IDS[2]));
        cluster.run();
        let leader = cluster.leader();
        assert_eq!(cluster.member(leader).sync_state().level(), level);
    }
}

#[test]
fn voters_that_have_not_synced_the_gap_elect_no_leader_without_it() {
    let flag = DirtyFlag { level: Level::Replicated, is_certain: false };
    let start = |id| start_with(id, RELAXED, Stored { flag, ..Stored::default() });
    let mut cluster = Cluster { unsynced: IDS.into(), ..Cluster::new(start) };
    cluster.run();
    let (leader, followers) = (cluster.leader(), cluster.followers());
    cluster.unsynced.clone_from(&followers);
    cluster.run();
    let is_uncertain = IDS.map(|id| cluster.member(id).sync_state().is_uncertain());
    assert_eq!(is_uncertain, IDS.map(|id| id != leader));
    cluster.isolated = Some(leader);
    cluster.run();
    assert_eq!(cluster.followers(), IDS);
}
