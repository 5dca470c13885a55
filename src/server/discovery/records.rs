//! The records that members store in the log for each other.
//!
//! Each value begins with the cluster id. A restored cluster has a new id, so it ignores the
//! records of its backup. A removed member's record is never read again: ids are not reused.

use std::time::Duration;

use kvorum_commands::Record;
use kvorum_protocol::{Command, LogIndex, NodeId, Op};

use crate::auth::Access;
use crate::request::Turn;
use kvorum_core::{Authentication, Options, Principal, ReplyTo};
use kvorum_replica::Origin;
use kvorum_state::settings;

/// The reply address of these writes.
pub(super) const RECORDS: ReplyTo = ReplyTo { forwards: true, ..Origin::Discovery.reply_to(0) };

/// The interval at which a node repeats the write of its addresses until it has applied them.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The advertised addresses of a member's additional ports, and its conditions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Addresses<S = String> {
    /// The cluster port.
    pub cluster: Option<S>,
    /// The Sentinel port.
    pub sentinel: Option<S>,
    /// The etcd port.
    pub etcd: Option<S>,
    /// Whether the member has stepped down because of its disk since it started.
    pub has_stalled: bool,
    /// Whether the member has an etcd port, and is at its memory limit.
    pub is_full: bool,
}

impl<'a> Addresses<&'a str> {
    /// Returns the addresses of this node, or those that another member has stored.
    pub(super) fn of(turn: &'a Turn<'_>, member: NodeId) -> Addresses<&'a str> {
        if member != turn.node.config().id {
            return Addresses::stored(turn, member);
        }
        let Addresses { cluster, sentinel, etcd, has_stalled, .. } = &turn.server.discovery.own;
        Addresses {
            cluster: cluster.as_deref(),
            sentinel: sentinel.as_deref(),
            etcd: etcd.as_deref(),
            has_stalled: *has_stalled,
            is_full: etcd.is_some() && turn.node.is_out_of_memory(),
        }
    }

    fn stored(turn: &'a Turn<'_>, member: NodeId) -> Addresses<&'a str> {
        let (_, text) = read(turn, Record::Addresses(member)).unwrap_or_default();
        let find = |name: &str| text.split(' ').find_map(|field| field.strip_prefix(name));
        Addresses {
            cluster: find("cluster="),
            sentinel: find("sentinel="),
            etcd: find("etcd="),
            has_stalled: find("stalled").is_some(),
            is_full: find("full").is_some(),
        }
    }

    fn encode(self) -> String {
        let fields = [
            ("cluster=", self.cluster),
            ("sentinel=", self.sentinel),
            ("etcd=", self.etcd),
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
pub(super) fn advertise(turn: &mut Turn<'_>) {
    let (now, id) = (turn.now.monotonic, turn.node.config().id);
    let own = Addresses::of(turn, id);
    if now >= turn.server.discovery.next_write && own != Addresses::stored(turn, id) {
        let text = own.encode();
        turn.server.discovery.next_write = now.after(RETRY_INTERVAL);
        write(turn, Record::Addresses(id), &text, None);
    }
}

/// Asks the leader of the current term to transfer leadership. Returns false if a member runs a
/// release that cannot pass the request on.
pub fn request_transfer(turn: &mut Turn<'_>, access: &Access) -> bool {
    // The record does not name the user's command, so any change of the user refuses it.
    let authentication = Authentication::Provisional;
    let principal = access.principal().map(|principal| Principal { authentication, ..principal });
    write(turn, Record::Transfer, &turn.node.status().term.to_string(), principal)
}

/// Starts a leadership transfer if a member has requested one in this leader's term.
pub(super) fn execute_transfer(turn: &mut Turn<'_>) {
    let Some((version, term)) = read(turn, Record::Transfer) else { return };
    let is_new = version > turn.server.discovery.executed_transfer;
    if is_new && turn.node.leads() && term == turn.node.status().term.to_string() {
        turn.server.discovery.executed_transfer = version;
        if turn.node.transfer(turn.now, None).is_err() {
            log::warn!("cannot execute SENTINEL FAILOVER: no other voter is reachable");
        }
    }
}

/// Returns the address of a member's etcd port, if it is known to have one.
pub fn etcd_address<'t>(turn: &'t Turn<'_>, member: NodeId) -> Option<&'t str> {
    Addresses::of(turn, member).etcd
}

/// Whether a member has stepped down because of its disk since it started.
pub fn has_stalled(turn: &Turn<'_>, member: NodeId) -> bool {
    Addresses::of(turn, member).has_stalled
}

/// Yields the members that have etcd's NOSPACE alarm. An unreachable member cannot withdraw its
/// record, so it is left out.
pub fn full_members(turn: &Turn<'_>) -> impl Iterator<Item = NodeId> {
    let members = turn.node.members().members().iter().map(|member| member.id);
    let unreachable = &turn.server.discovery.unreachable;
    members.filter(|id| Addresses::of(turn, *id).is_full && !unreachable.contains(id))
}

/// Returns the key with which a member signs tokens, if it has issued any.
pub fn token_key<'t>(turn: &'t Turn<'_>, member: NodeId) -> Option<&'t str> {
    read(turn, Record::TokenKey(member)).map(|(_, key)| key)
}

/// Calls `submit` with the write of this node's key for tokens. All writes of a process store the
/// same key, so that a repeated one invalidates no token.
pub fn store_token_key<R>(
    turn: &mut Turn<'_>,
    submit: impl FnOnce(&mut Turn<'_>, &Command<'_>) -> R,
) -> R {
    let key = *turn.server.discovery.token_key.get_or_insert_with(rand::random);
    let record = Record::TokenKey(turn.node.config().id);
    with_command(turn, record, &format!("{key:032x}"), submit)
}

pub(super) fn with_command<R>(
    turn: &mut Turn<'_>,
    record: Record,
    text: &str,
    submit: impl FnOnce(&mut Turn<'_>, &Command<'_>) -> R,
) -> R {
    let (value, mut scratch) = (prefix(turn) + text, Vec::new());
    submit(turn, &Command::new(Op::Call(record.call(&value, &mut scratch))))
}

fn prefix(turn: &Turn<'_>) -> String {
    format!("{:016x} ", turn.group.cluster_id.0)
}

/// Returns the version and the text of a record, if this cluster has written it.
pub(super) fn read<'t>(turn: &'t Turn<'_>, record: Record) -> Option<(LogIndex, &'t str)> {
    let item = settings::record(turn.node.store(), record)?;
    Some((item.version(), str::from_utf8(item.value()).ok()?.strip_prefix(&prefix(turn))?))
}

/// Submits a record, without waiting for the outcome. Returns false if the cluster has no records
/// yet, because a member runs an older release.
pub(super) fn write(
    turn: &mut Turn<'_>,
    record: Record,
    text: &str,
    principal: Option<Principal<'_>>,
) -> bool {
    let has_records = turn.node.forwards_writes();
    if has_records {
        with_command(turn, record, text, |turn, command| {
            turn.node.write_as(turn.now, RECORDS, command, &Options::default(), principal)
        });
    }
    has_records
}
