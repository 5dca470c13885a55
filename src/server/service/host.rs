//! The server and one of its clients, as a service sees them.

use std::net::SocketAddr;
use std::time::Duration;

use kvorum_commands::acl::{Context, Denial};
use kvorum_commands::{AuditClass, SlowCommand};
use kvorum_core::{
    DryRunOutcome, Instant, Node, Options, Principal, ReadContext, ReadOutcome, Refusal, ReplyTo,
    TransferError, WriteOutcome,
};
use kvorum_protocol::command::Call;
use kvorum_protocol::{Change, ClusterId, Command, LogIndex, NodeId, Request, SnapshotRead};
use kvorum_replica::Origin;

use super::{Access, Histogram, Login, OutputMemory, Unhashed};
use crate::auth::Users;
use crate::clock;
use crate::discovery::{self, Recorder, member_changes};
use crate::request::{ClientState, TurnContext};
use crate::stats::latencies::Group;
use crate::workers::snapshots::SnapshotRequest;

/// Adds an entry to `ACL LOG` or to the audit log, even if its connection has closed since.
pub type LogEntry = Box<dyn FnOnce(&mut Host<'_>)>;

/// The server, for one step of a service.
///
/// A request takes a `tag`, under which [`on_reply`](super::Service::on_reply) gets its outcome. A
/// write returns false if the core has no capacity now, and a refusal if it is not applied.
pub struct Host<'a> {
    turn: TurnContext<'a>,
    service: u8,
}

impl<'a> Host<'a> {
    pub fn new(turn: TurnContext<'a>, service: u8) -> Host<'a> {
        Host { turn, service }
    }

    // The state

    /// Returns the time of this turn.
    pub fn now(&self) -> Instant {
        self.turn.now.monotonic
    }

    /// Returns the core. Its state is up to date only after a [barrier](Host::barrier).
    pub fn node(&self) -> &Node {
        self.turn.node
    }

    pub fn users(&self) -> &Users {
        &self.turn.server.users
    }

    /// Returns the unread and the [held](super::Service::held_bytes) output of all clients, and its
    /// limit.
    pub fn output_usage(&self) -> (usize, usize) {
        let buffers = &self.turn.server.buffers;
        (buffers.unread_bytes(), buffers.output_max)
    }

    /// Returns the memory in which a long response must reserve its place. The server releases that
    /// place when the connection closes. The service must call [`OutputMemory::advance`] in every
    /// turn, because only it knows which responses are cached.
    pub fn output_memory(&mut self) -> &mut OutputMemory {
        &mut self.turn.server.output_memory
    }

    pub fn cluster_id(&self) -> ClusterId {
        self.turn.group.cluster_id
    }

    /// Whether another group of the store owns a slot.
    pub fn is_split(&self) -> bool {
        self.turn.server.shards.is_split()
    }

    /// See [`kvorum_core::ClientEvents::retain_etcd_history`].
    pub fn retain_etcd_history(&mut self, revision: i64) -> bool {
        self.turn.node.clients().retain_etcd_history(revision)
    }

    /// See [`kvorum_core::ClientEvents::orders_keys`].
    pub fn orders_keys(&mut self, database: u8) -> bool {
        self.turn.node.clients().orders_keys(database)
    }

    // Requests

    /// The core sees the writes and the reads of a service as two clients, so that a read never
    /// waits for an unrelated write.
    fn address(&self, tag: u32, reads: bool) -> ReplyTo {
        let origin = Origin::Service(u16::from_be_bytes([self.service, reads.into()]));
        ReplyTo { forwards: true, ..origin.reply_to(tag) }
    }

    /// Submits a write that is permitted for `principal`. A follower forwards it.
    pub fn write(
        &mut self,
        tag: u32,
        command: &Command<'_>,
        principal: Option<Principal<'_>>,
    ) -> Result<bool, Refusal> {
        let to = ReplyTo { is_timed: true, ..self.address(tag, false) };
        let TurnContext { node, now, scratch, .. } = &mut self.turn;
        let context =
            ReadContext { to, after: LogIndex(0), hash: None, options: Options::default() };
        match node.shortcuts().dry_run(now, &context, (command, principal), scratch) {
            DryRunOutcome::Ready(_) => unreachable!("an internal connection gets its reply later"),
            DryRunOutcome::Waiting => Ok(true),
            DryRunOutcome::NeedsEntry => {
                self.writer(tag, principal)(&mut self.turn.recorder().0, command)
            }
        }
    }

    fn writer<'p>(
        &self,
        tag: u32,
        principal: Option<Principal<'p>>,
    ) -> impl FnOnce(&mut Recorder<'_>, &Command<'_>) -> Result<bool, Refusal> + use<'p> {
        let (to, options) = (self.address(tag, false), Options::default());
        move |recorder, command| match recorder.node.write_as(
            recorder.now,
            to,
            command,
            &options,
            principal,
        ) {
            WriteOutcome::Waiting(index) => {
                recorder.node.clients().time_entry(index);
                Ok(true)
            }
            WriteOutcome::Forwarded => Ok(true),
            WriteOutcome::Later(_) => Ok(false),
            WriteOutcome::Refused(refusal) => Err(refusal),
        }
    }

    /// Returns the refusal of a write that has waited for its admission until its timeout.
    pub fn timeout_of_admission(&self) -> Refusal {
        self.node()
            .replicated()
            .delays()
            .current(self.now())
            .map_or(Refusal::Busy, Refusal::Delayed)
    }

    /// Whether a stale read may use this node's state, which is then an earlier state of the store.
    pub fn has_local_data(&self) -> bool {
        let node = self.node();
        node.raft().has_data()
            && !node.is_superseded()
            && !node.awaits_machines()
            && !node.is_asking()
    }

    /// Waits until this node has applied the completed writes of etcd, the catalog and the users.
    pub fn barrier(&mut self, tag: u32) -> Result<ReadOutcome<'_>, Refusal> {
        if self.turn.pauses_reads() {
            return Ok(ReadOutcome::Later);
        }
        self.turn.node.etcd_barrier(&clock::now(), self.address(tag, true))
    }

    /// Like [`barrier`](Host::barrier), for all writes, and until the expired keys are gone.
    pub fn key_barrier(&mut self, tag: u32) -> Result<ReadOutcome<'_>, Refusal> {
        if self.turn.pauses_reads() {
            return Ok(ReadOutcome::Later);
        }
        self.turn.node.key_barrier(&clock::now(), self.address(tag, true), self.turn.scratch)
    }

    /// Requests a part of a snapshot, or else a new snapshot.
    pub fn snapshot(&mut self, tag: u32, read: Option<SnapshotRead>) {
        let to = self.address(tag, true);
        let request = read.map_or(SnapshotRequest::Take(to), |it| SnapshotRequest::Read(to, it));
        self.turn.group.request_snapshot(request);
    }

    // The members

    /// Starts a transfer of leadership.
    pub fn transfer(&mut self, to: NodeId) -> Result<(), TransferError> {
        self.turn.node.cluster().transfer(self.turn.now, Some(to)).map(drop)
    }

    /// Submits the write that passes the membership change with this `id` to the leader.
    pub fn change_members(
        &mut self,
        tag: u32,
        id: u64,
        change: &Change,
        principal: Option<Principal<'_>>,
    ) -> Result<bool, Refusal> {
        let write = self.writer(tag, principal);
        member_changes::request(&mut self.turn.recorder().0, id, change, write)
    }

    /// Returns the reason why the leader has refused that change, if it has.
    pub fn member_refusal(&self, id: u64) -> Option<&str> {
        member_changes::refusal(self.turn.directory(), id)
    }

    /// See [`discovery::etcd_address`].
    pub fn etcd_address(&self, member: NodeId) -> Option<&str> {
        discovery::etcd_address(self.turn.directory(), member)
    }

    /// See [`discovery::runs_consul_checks`].
    pub fn runs_consul_checks(&self) -> bool {
        discovery::runs_consul_checks(self.turn.directory())
    }

    /// See [`discovery::consul::find_database`]. Reports the result in `INFO` and to the other
    /// members.
    pub fn find_consul_database(&mut self, next_request: &mut Instant) -> Option<u8> {
        let shared = self.turn.server.control.shared_consul_database;
        let database =
            discovery::consul::find_database(&mut self.turn.recorder().0, shared, next_request)?;
        self.turn.server.set_consul_database(self.turn.node, database);
        Some(database)
    }

    /// Whether most other members with a Consul port have another `--consul-database`.
    pub fn has_other_consul_database(&self) -> bool {
        self.turn.server.discovery.conflicts.consul
    }

    /// See [`discovery::full_members`].
    pub fn full_members(&self) -> impl Iterator<Item = NodeId> {
        discovery::full_members(self.turn.directory())
    }

    /// See [`discovery::token_key`].
    pub fn token_key(&self, member: NodeId) -> Option<&str> {
        discovery::token_key(self.turn.directory(), member)
    }

    /// Submits the write of this node's key for tokens.
    pub fn store_token_key(&mut self, tag: u32) -> Result<bool, Refusal> {
        let write = self.writer(tag, None);
        discovery::store_token_key(&mut self.turn.recorder().0, write)
    }

    // Statistics

    /// Counts a request for the metrics and the rate limits.
    pub fn count_request(&mut self) {
        self.turn.count_without_command();
    }

    /// Starts to time a request, and returns the stamp for [`end_timing`](Host::end_timing).
    pub fn start_timing(&mut self, class: AuditClass) -> u32 {
        self.turn.server.latencies.wait();
        self.turn.server.latencies.stamp(Group::of_class(class))
    }

    pub fn end_timing(&mut self, stamp: u32) {
        self.turn.server.latencies.complete(stamp);
    }

    /// Returns the latencies of writing and syncing the log.
    pub fn sync_times(&self) -> Histogram {
        self.turn.server.sync_times.histogram()
    }

    pub fn has_audit_log(&self) -> bool {
        self.turn.server.observers.has_audit_log()
    }
}

/// The node's end of a connection.
#[derive(Debug)]
pub struct Endpoint {
    /// The remote and the local address.
    pub addresses: [String; 2],
    /// Whether the connection uses TLS.
    pub is_secure: bool,
    /// The user that the client's certificate names, who may not exist.
    pub certified: Option<String>,
    /// Whether the client has closed its end. Some of its input may still be unread.
    pub has_hung_up: bool,
}

/// The connection that is being served.
pub struct Client<'a> {
    state: &'a mut ClientState,
    pub endpoint: &'a Endpoint,
}

impl<'a> Client<'a> {
    pub fn new(state: &'a mut ClientState, endpoint: &'a Endpoint) -> Client<'a> {
        Client { state, endpoint }
    }

    pub fn reborrow(&mut self) -> Client<'_> {
        Client::new(self.state, self.endpoint)
    }

    /// Returns the connection id.
    pub fn id(&self) -> u64 {
        self.state.id
    }

    /// Returns the user of its last login.
    pub fn access(&self) -> &Access {
        &self.state.access
    }

    /// Returns an anonymous `access`, unless protected mode withholds it from this client.
    pub fn protect(&self, host: &Host<'_>, access: Access) -> Access {
        host.users().protect(access, self.state.peer.ip())
    }

    /// Returns how far the `held` bytes of its incomplete requests may grow.
    pub fn input_bytes_max(&self, host: &Host<'_>, held: usize) -> usize {
        host.turn.server.buffers.inbox_bytes_max(self.state.memory_left(), held)
    }

    /// Returns the length of the output at which it must pause.
    pub fn output_end(&self, host: &Host<'_>) -> usize {
        host.turn.outbox_end
    }

    /// Checks a password. After `None`, the call must be repeated when the client is next served.
    pub fn log_in(&mut self, host: &mut Host<'_>, name: &[u8], password: &[u8]) -> Option<Login> {
        self.state.log_in(&mut host.turn, name, password)
    }

    /// Applies the quotas of a user to the connection, and makes `CLIENT LIST` show that user.
    pub fn switch_user(&mut self, host: &mut Host<'_>, access: Access) -> Login {
        self.state.switch_user(host.turn.server, access, host.turn.now.monotonic)
    }

    /// Returns an `ACL` command with hashes in place of its passwords, if it has any. The hashes
    /// are reused until [`forget_hashes`](Client::forget_hashes).
    pub fn hash_passwords<'s>(
        &mut self,
        host: &mut Host<'_>,
        call: Call<'_>,
        scratch: &'s mut Vec<u8>,
    ) -> Result<Option<Call<'s>>, Unhashed> {
        self.state.hash_passwords(&mut host.turn, call, scratch)
    }

    pub fn forget_hashes(&mut self) {
        self.state.password_check = None;
    }

    /// Checks that a user may make a request, and logs a denial.
    pub fn authorize(&self, host: &mut Host<'_>, access: &Access, request: &Request<'_>) -> bool {
        self.state.authorize_as(&mut host.turn, access, request)
    }

    /// Returns the entry of `ACL LOG` for a denial.
    pub fn denial_entry(&self, user: &str, denial: Denial) -> LogEntry {
        let (user, client) = (user.to_owned(), self.state.describe());
        Box::new(move |Host { turn, .. }| {
            turn.server.users.denials.note(
                &denial,
                Context::TopLevel,
                &user,
                &client,
                turn.now.wall_ms,
            );
        })
    }

    /// Reports the execution time of a read to `SLOWLOG`, under these words. The core times writes.
    pub fn note_read(&self, host: &mut Host<'_>, took: Duration, words: &[&str]) {
        let described = || Some(SlowCommand::named(words.iter().map(|word| word.as_bytes())));
        let TurnContext { now, server, .. } = &mut host.turn;
        server
            .control
            .slow_log
            .note(took, now.wall_ms / 1000, described, || self.state.slow_log_names());
    }

    /// Adds a call, given by its protocol, name and class, to the audit log.
    pub fn audit(
        &self,
        host: &mut Host<'_>,
        user: &str,
        call: (&'static str, &'static str, AuditClass),
        names: &[&[u8]],
        outcome: &str,
    ) {
        audit(host, (user, self.state.peer), call, names, outcome);
    }

    /// Returns the entry that [`audit`](Client::audit) would add.
    pub fn audit_entry(
        &self,
        user: &str,
        call: (&'static str, &'static str, AuditClass),
        names: &[&[u8]],
        outcome: &str,
    ) -> LogEntry {
        let (user, peer, outcome) = (user.to_owned(), self.state.peer, outcome.to_owned());
        let names = Vec::from_iter(names.iter().map(|name| name.to_vec()));
        Box::new(move |host| {
            let names = Vec::from_iter(names.iter().map(Vec::as_slice));
            audit(host, (&user, peer), call, &names, &outcome);
        })
    }
}

fn audit(
    host: &mut Host<'_>,
    origin: (&str, SocketAddr),
    call: (&'static str, &'static str, AuditClass),
    names: &[&[u8]],
    outcome: &str,
) {
    let TurnContext { now, server, .. } = &mut host.turn;
    let is_user = |name: &[u8]| server.users.has(name);
    server.observers.note_call(now, origin, &is_user, call, names, outcome);
}
