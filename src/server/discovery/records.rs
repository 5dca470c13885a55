//! The records that members store in the log for each other.
//!
//! Each value begins with the cluster id. A restored cluster has a new id, so it ignores the
//! records of its backup. A removed member's record is never read again: ids are not reused.

use std::time::Duration;

use kvorum_commands::Record;
use kvorum_core::{Authentication, Options, Principal, ReplyTo};
use kvorum_protocol::{Command, LogIndex, NodeId, Op};
use kvorum_replica::Origin;
use kvorum_state::settings;

use super::{Directory, Recorder};
use crate::auth::Access;

/// The reply address of these writes.
pub(super) const RECORDS: ReplyTo = ReplyTo { forwards: true, ..Origin::Discovery.reply_to(0) };

/// The interval at which a node repeats the write of its addresses until it has applied them.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The advertised addresses of a member's additional ports, and its conditions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Addresses<S = String> {
    /// The cluster port.
    pub cluster: Option<S>,
    /// The Sentinel port.
    pub sentinel: Option<S>,
    /// The etcd port.
    pub etcd: Option<S>,
    /// The database of the Memcached port.
    pub memcached_database: Option<u8>,
    /// The database of the Consul port.
    pub consul_database: Option<u8>,
    /// The datacenter of the Consul port and the DNS port.
    pub datacenter: Option<S>,
    /// The start of the list of networks that checks may connect to.
    pub check_networks: Option<S>,
    /// Its `--database-limits`.
    pub database_limits: Option<S>,
    /// The hash of its password for `default`.
    pub password: Option<S>,
    /// The member that runs Consul's checks for this one, a leader without a Consul port.
    pub check_runner: Option<NodeId>,
    /// Whether the member's disk has recently stalled while it was the leader.
    pub has_stalled: bool,
    /// Whether the member has an etcd port, and is at its memory limit.
    pub is_full: bool,
}

impl<'a> Addresses<&'a str> {
    /// Returns the addresses of this node, or those that another member has stored.
    pub fn of(directory: Directory<'a>, member: NodeId) -> Addresses<&'a str> {
        if member != directory.node.config().id {
            return Addresses::stored(directory, member);
        }
        let Addresses { cluster, sentinel, etcd, .. } = &directory.discovery.own;
        Addresses {
            cluster: cluster.as_deref(),
            sentinel: sentinel.as_deref(),
            etcd: etcd.as_deref(),
            memcached_database: directory.discovery.own.memcached_database,
            consul_database: directory.discovery.own.consul_database,
            datacenter: directory.discovery.own.datacenter.as_deref(),
            check_networks: directory.discovery.own.check_networks.as_deref(),
            database_limits: directory.discovery.own.database_limits.as_deref(),
            password: directory.discovery.own.password.as_deref(),
            check_runner: directory.discovery.own.check_runner,
            has_stalled: directory.node.raft().health().is_on_probation(),
            is_full: etcd.is_some() && directory.node.replicated().gauges().is_full(),
        }
    }

    fn stored(directory: Directory<'a>, member: NodeId) -> Addresses<&'a str> {
        let (_, text) = read(directory, Record::Addresses(member)).unwrap_or_default();
        let find = |name: &str| text.split(' ').find_map(|field| field.strip_prefix(name));
        Addresses {
            cluster: find("cluster="),
            sentinel: find("sentinel="),
            etcd: find("etcd="),
            memcached_database: find("memcached_database=").and_then(|it| it.parse().ok()),
            consul_database: find("consul_database=").and_then(|it| it.parse().ok()),
            datacenter: find("datacenter="),
            check_networks: find("check_networks="),
            database_limits: find("database_limits="),
            password: find("password="),
            check_runner: find("check_runner=").and_then(|it| it.parse().ok()).map(NodeId),
            has_stalled: find("stalled").is_some(),
            is_full: find("full").is_some(),
        }
    }

    /// Returns the flags that must be equal on all members with their port, and their values.
    pub fn common_flags(self) -> [(&'static str, Option<String>); 4] {
        [
            ("--memcached-database", self.memcached_database.map(|it| it.to_string())),
            ("--consul-database", self.consul_database.map(|it| it.to_string())),
            ("--consul-datacenter", self.datacenter.map(str::to_owned)),
            ("--consul-check-networks", self.check_networks.map(str::to_owned)),
        ]
    }

    fn encode(self) -> String {
        let [(_, memcached), (_, consul), ..] = self.common_flags();
        let check_runner = self.check_runner.map(|id| id.to_string());
        let fields = [
            ("cluster=", self.cluster),
            ("sentinel=", self.sentinel),
            ("etcd=", self.etcd),
            ("memcached_database=", memcached.as_deref()),
            ("consul_database=", consul.as_deref()),
            ("datacenter=", self.datacenter),
            ("check_networks=", self.check_networks),
            ("database_limits=", self.database_limits),
            ("password=", self.password),
            ("check_runner=", check_runner.as_deref()),
            ("stalled", self.has_stalled.then_some("")),
            ("full", self.is_full.then_some("")),
        ];
        let fields =
            fields.into_iter().filter_map(|(name, address)| Some([name, address?].concat()));
        fields.collect::<Vec<_>>().join(" ")
    }
}

/// Writes this node's addresses if the log has others. A node without additional ports, now or in
/// the past, writes nothing.
pub(super) fn advertise(recorder: &mut Recorder<'_>) {
    let (now, id) = (recorder.now.monotonic, recorder.node.config().id);
    recorder.discovery.own.check_runner = choose_check_runner(recorder.directory());
    let own = Addresses::of(recorder.directory(), id);
    if now >= recorder.discovery.next_write && own != Addresses::stored(recorder.directory(), id) {
        let text = own.encode();
        recorder.discovery.next_write = now.after(RETRY_INTERVAL);
        write(recorder, Record::Addresses(id), &text, None);
    }
}

/// Returns the value that more than half of the voters have, if this node is the leader.
pub(super) fn of_most_voters<'a, T: PartialEq>(
    directory: Directory<'a>,
    value_of: fn(Addresses<&'a str>) -> T,
) -> Option<T> {
    let voters = directory.node.leads().then(|| directory.node.raft().voters())?;
    let values = || voters.iter().map(|id| value_of(Addresses::of(directory, *id)));
    values().find(|value| 2 * values().filter(|it| it == value).count() > voters.len())
}

/// Warns when another member starts to serve Memcached or Consul clients with other settings.
pub(super) fn compare_flags(recorder: &mut Recorder<'_>) {
    let own = Addresses::of(recorder.directory(), recorder.node.config().id).common_flags();
    let members =
        recorder.node.members().members().iter().filter(|_| own.iter().any(|it| it.1.is_some()));
    let mut all = Vec::from_iter(
        members.map(|it| (it.id, Addresses::of(recorder.directory(), it.id).common_flags())),
    );
    for (at, (flag, own)) in own.into_iter().enumerate() {
        let Some(own) = own else { continue };
        let other = all
            .iter_mut()
            .find_map(|(id, flags)| Some((*id, flags[at].1.take_if(|it| *it != own)?)));
        if recorder.discovery.other_flags[at] != other
            && let Some((id, value)) = &other
        {
            log::warn!(
                "node {id} has {flag} {value} and this node has {own}, so their clients get \
                 different results; use the same value on all nodes"
            );
        }
        recorder.discovery.other_flags[at] = other;
    }
}

/// Returns a reachable member with a Consul port, if this node is a leader without one. The leader
/// chooses, because no other member detects that a connected member has stopped responding.
fn choose_check_runner(directory: Directory<'_>) -> Option<NodeId> {
    let (node, own) = (directory.node, &directory.discovery.own);
    if !node.leads() || own.consul_database.is_some() {
        return None;
    }
    let members = node.members().members().iter().map(|member| member.id);
    members
        .filter(|id| node.raft().is_reachable(*id))
        .find(|id| Addresses::of(directory, *id).consul_database.is_some())
}

/// Whether this node, which has a Consul port, must run the HTTP and TCP checks.
pub fn runs_consul_checks(directory: Directory<'_>) -> bool {
    let runner_for = |leader| Addresses::of(directory, leader).check_runner.unwrap_or(leader);
    directory.node.leader().map(runner_for) == Some(directory.node.config().id)
}

/// Asks the leader of the current term to transfer leadership. Returns false if this node is no
/// longer a member.
pub fn request_transfer(recorder: &mut Recorder<'_>, access: &Access) -> bool {
    // The record does not name the user's command, so any change of the user refuses it.
    let authentication = Authentication::Provisional;
    let principal = access.principal().map(|principal| Principal { authentication, ..principal });
    write(recorder, Record::Transfer, &recorder.node.status().term.to_string(), principal)
}

/// Starts a leadership transfer if a member has requested one in this leader's term.
pub(super) fn execute_transfer(recorder: &mut Recorder<'_>) {
    let Some((version, term)) = read(recorder.directory(), Record::Transfer) else { return };
    let is_new = version > recorder.discovery.executed_transfer;
    if is_new && recorder.node.leads() && term == recorder.node.status().term.to_string() {
        recorder.discovery.executed_transfer = version;
        if recorder.node.cluster().transfer(recorder.now, None).is_err() {
            log::warn!("cannot execute SENTINEL FAILOVER: no other voter is reachable");
        }
    }
}

/// Returns the address of a member's etcd port, if it is known to have one.
pub fn etcd_address<'t>(directory: Directory<'t>, member: NodeId) -> Option<&'t str> {
    Addresses::of(directory, member).etcd
}

/// Whether balancing may make a member the leader.
pub fn may_lead(directory: Directory<'_>, member: NodeId) -> bool {
    directory.node.replicated().report_of(member).conditions.is_fit()
        && !Addresses::of(directory, member).has_stalled
}

/// The ports whose database differs from that of most other members with the same port. They
/// refuse keys, because they would read and flush another application's database.
#[derive(Clone, Copy, Debug, Default)]
pub struct Conflicts {
    /// The Memcached port.
    pub memcached: bool,
    /// The Consul port.
    pub consul: bool,
}

/// Compares this node's databases with the records of the other members.
pub fn find_conflicts(directory: Directory<'_>) -> Conflicts {
    let (node, own) = (directory.node, &directory.discovery.own);
    let is_outvoted = |own: Option<u8>, of: fn(Addresses<&str>) -> Option<u8>| {
        let others = node.members().members().iter().filter(|it| it.id != node.config().id);
        let databases = others.filter_map(|it| of(Addresses::stored(directory, it.id)));
        own.is_some_and(|own| databases.map(|it| if it == own { 1 } else { -1 }).sum::<i32>() < 0)
    };
    Conflicts {
        memcached: is_outvoted(own.memcached_database, |it| it.memcached_database),
        consul: is_outvoted(own.consul_database, |it| it.consul_database),
    }
}

/// Yields the members that have etcd's NOSPACE alarm. An unreachable member cannot withdraw its
/// record, so it is left out.
pub fn full_members(directory: Directory<'_>) -> impl Iterator<Item = NodeId> {
    let members = directory.node.members().members().iter().map(|member| member.id);
    let unreachable = &directory.discovery.unreachable;
    members.filter(move |id| Addresses::of(directory, *id).is_full && !unreachable.contains(id))
}

/// Returns the key with which a member signs tokens, if it has issued any.
pub fn token_key<'t>(directory: Directory<'t>, member: NodeId) -> Option<&'t str> {
    read(directory, Record::TokenKey(member)).map(|(_, key)| key)
}

/// Calls `submit` with the write of this node's key for tokens. All writes of a process store the
/// same key, so that a repeated one invalidates no token.
pub fn store_token_key<R>(
    recorder: &mut Recorder<'_>,
    submit: impl FnOnce(&mut Recorder<'_>, &Command<'_>) -> R,
) -> R {
    let key = *recorder.discovery.token_key.get_or_insert_with(rand::random);
    let record = Record::TokenKey(recorder.node.config().id);
    with_command(recorder, record, &format!("{key:032x}"), submit)
}

pub(super) fn with_command<R>(
    recorder: &mut Recorder<'_>,
    record: Record,
    text: &str,
    submit: impl FnOnce(&mut Recorder<'_>, &Command<'_>) -> R,
) -> R {
    let (value, mut scratch) = (prefix(recorder.directory()) + text, Vec::new());
    submit(recorder, &Command::new(Op::Call(record.call(&value, &mut scratch))))
}

fn prefix(directory: Directory<'_>) -> String {
    format!("{:016x} ", directory.cluster.0)
}

/// Returns the version and the text of a record, if this cluster has written it.
pub(super) fn read<'t>(directory: Directory<'t>, record: Record) -> Option<(LogIndex, &'t str)> {
    let item = settings::record(directory.node.store(), record)?;
    Some((item.version(), str::from_utf8(item.value()).ok()?.strip_prefix(&prefix(directory))?))
}

/// Submits a record, without waiting for the outcome. Returns false if this node is alone, or no
/// longer a member.
pub(super) fn write(
    recorder: &mut Recorder<'_>,
    record: Record,
    text: &str,
    principal: Option<Principal<'_>>,
) -> bool {
    let has_records = recorder.node.replicated().forwards_writes();
    if has_records {
        with_command(recorder, record, text, |recorder, command| {
            recorder.node.write_as(recorder.now, RECORDS, command, &Options::default(), principal)
        });
    }
    has_records
}
