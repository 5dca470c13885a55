//! Requests to the groups of a store.

use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::{Duration, Instant};

use kvorum_client::{self as client, Cause, Client, Options, Value};
use kvorum_core::shards::{ExtraStep, REBUILT, StatusExtension, is_joining, without_code};
use kvorum_placement::{Placement, Replication};
use kvorum_protocol::detail::Detail;
use kvorum_protocol::shards::{Envelope, Group, Map, Message, ROOT, SlotUsage, Status, Step};

use crate::polling::{ask_all, pause};
use crate::replies::{
    NOTHING_APPLIED, describe_error, is_refusal, is_transient, member_versions, pairs,
};
use crate::text::printable;
use crate::{Error, Seeds};

/// A host that accepts no connection in this time counts as down.
const CONNECT_MAX: Duration = Duration::from_secs(1);

/// A connection to one group, or to a cluster that may become one.
pub struct Remote {
    /// A client that does not route by slot.
    pub client: Client,
    /// Names the group in errors.
    name: String,
    options: Options,
}

/// The whole reply to `SHARD STATUS`.
pub struct Report {
    /// The group, its map and its moves.
    pub status: Status,
    /// The member's position, and the state of repairs and secrets.
    pub extension: StatusExtension,
    /// The progress of the group's members.
    pub replication: Replication,
}

/// A store, as its root reports it.
pub struct Store {
    /// The connection to the root.
    pub root: Remote,
    /// The report of the root's leader, without its map.
    pub status: Status,
    /// The root's map.
    pub map: Map,
}

/// Returns the client addresses of a group's members.
pub fn addresses(group: &Group) -> Vec<String> {
    group.members.iter().map(|member| member.client.clone()).collect()
}

/// Requests the report of one server, which may belong to any cluster.
pub fn status_of(client: &Client, server: &str) -> Result<Status, client::Error> {
    decode(&client.ask_server(server, &["SHARD", "STATUS"])?)
}

/// Requests the reason why one server serves no slot, if there is one.
pub fn suspension_of(client: &Client, server: &str) -> Option<String> {
    let reply = client.ask_server(server, &["SHARD", "STATUS"]).ok()?;
    Some(printable(without_code(&decode::<StatusExtension>(&reply).ok()?.suspension?)))
}

/// Whether an address accepts connections, as that of a frozen or starting node does.
pub fn is_listening(address: &str) -> bool {
    let mut sockets = address.to_socket_addrs().into_iter().flatten();
    sockets.any(|socket| TcpStream::connect_timeout(&socket, CONNECT_MAX).is_ok())
}

/// Returns the placement and the number of a server's group, if machines choose its members.
/// Returns `None` if no member of the root confirms that at the first attempt.
pub fn placement_of(client: &Client, server: &str) -> Option<(Placement, u32)> {
    let Status { group, map, .. } = status_of(client, server).ok()?;
    let root = map.as_ref().filter(|map| map.own != ROOT).and_then(|map| map.group(ROOT));
    // The map of a group without a leader is stale, so the root's leader in it may be dead.
    let leader = root.and_then(Group::leader).map_or(server, |it| &it.client).to_owned();
    let mut members = [leader].into_iter().chain(root.into_iter().flat_map(addresses));
    let ask =
        |member: String| decode(&client.ask_server(&member, &["SHARD", "PLACEMENT"]).ok()?).ok();
    let placement = members.find_map(ask).filter(|it: &Placement| it.policy.is_some())?;
    let number = placement.groups.iter().find(|it| it.cluster == Some(group.cluster))?.number;
    Some((placement, number))
}

/// Decodes the message in the reply to a `SHARD` command.
pub fn decode<M: Message + Default>(reply: &Value) -> Result<M, client::Error> {
    let message = match reply {
        Value::Error(message) => return Err(client::Error::failed(message)),
        reply => reply.as_bytes().and_then(|bytes| M::decode(bytes).ok()),
    };
    message.ok_or_else(|| client::Error::failed("ERR the reply is malformed"))
}

impl Remote {
    /// Creates a connection to the cluster of these servers, without contacting them.
    pub fn new(options: Options, servers: &[String], name: String) -> Result<Remote, Error> {
        let client = Client::unrouted(servers, options.clone())?.one_at_a_time();
        Ok(Remote { client, name, options })
    }

    /// Connects to the group of the seeds.
    pub fn of_seeds(seeds: &Seeds) -> Result<Remote, Error> {
        let servers = seeds.of_one_group()?;
        Remote::new(seeds.options.clone(), &servers, servers.join(","))
    }

    /// Creates a connection with the same options to a group of a map, without contacting it.
    pub fn connect_to(&self, map: &Map, number: u32) -> Result<Remote, Error> {
        let servers = map.group(number).map(addresses).unwrap_or_default();
        if servers.is_empty() {
            return Err(Error::Refused(format!(
                "group {number} has no address since the store was restored; run `kvorum shard \
                 add` for each restored group, with the restored root in --servers"
            )));
        }
        Remote::new(self.options.clone(), &servers, format!("group {number}"))
    }

    /// Like `connect_to`, but also checks the group's identity, and returns its leader's report.
    pub fn query(&self, map: &Map, group: u32) -> Result<(Remote, Status), Error> {
        let remote = self.connect_to(map, group)?;
        let status = remote.current_status()?;
        remote.check_identity(&status, map.store, group)?;
        Ok((remote, status))
    }

    /// Returns the deadline for an operation that starts now.
    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.options.timeout
    }

    /// Returns the name of the group in errors.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the leader's report, which reflects every step acknowledged so far.
    pub fn report(&self) -> Result<Report, Error> {
        self.try_report().map_err(|error| self.error(error))
    }

    /// Like `report`, without the extension.
    pub fn status(&self) -> Result<Status, Error> {
        self.report().map(|report| report.status)
    }

    /// Fails if the group serves no slot, because its rebuild was interrupted.
    pub fn check_not_rebuilding(&self) -> Result<(), Error> {
        match self.report()?.extension.suspension.as_deref() {
            Some(REBUILT) => {
                Err(Error::Failed(format!("{}: {}", self.name, without_code(REBUILT))))
            }
            _ => Ok(()),
        }
    }

    /// Like `status`, but fails if the store has gone on without the group's data.
    fn current_status(&self) -> Result<Status, Error> {
        let report = self.report()?;
        self.check_current(&report).map(|()| report.status)
    }

    /// Fails if the store has gone on without the group's data.
    pub fn check_current(&self, report: &Report) -> Result<(), Error> {
        let cause = report.extension.suspension.as_deref().filter(|cause| !is_joining(cause));
        cause.map_or(Ok(()), |cause| {
            let cause = printable(without_code(cause));
            Err(Error::Failed(format!("{}: {cause}", self.name)))
        })
    }

    /// Like `report`, with the client's error.
    pub fn try_report(&self) -> Result<Report, client::Error> {
        self.retry(|| {
            // The read waits until a new leader has applied all committed entries.
            self.client.command(&["SHARD", "MAP"])?;
            let no_leader = || client::Error::failed("TRYAGAIN there is no leader");
            self.report_of(&self.client.leader()?.ok_or_else(no_leader)?)
        })
    }

    /// Returns the report of one member.
    pub fn report_of(&self, server: &str) -> Result<Report, client::Error> {
        let reply = self.client.ask_server(server, &["SHARD", "STATUS"])?;
        Ok(Report {
            status: decode(&reply)?,
            extension: decode(&reply)?,
            replication: decode(&reply)?,
        })
    }

    /// Fails if the addresses of a group now lead to another cluster.
    pub fn check_identity(&self, status: &Status, store: u64, number: u32) -> Result<(), Error> {
        if status.map.as_ref().is_some_and(|map| (map.store, map.own) == (store, number)) {
            return Ok(());
        }
        Err(Error::Failed(format!(
            "{}: another cluster responds at its addresses; check the --data of its members, or \
             see `kvorum shard abandon --help` if it is lost",
            self.name
        )))
    }

    /// Returns the highest cluster version that all members of a leader's group accept. The group
    /// runs it by the time of a move.
    pub(crate) fn accepted_version(&self, leader: &str) -> Result<u16, Error> {
        let line = self.retry(|| self.client.status(leader))?;
        let field = |name| pairs(&line).into_iter().find_map(|it| (it.0 == name).then_some(it.1));
        let members = member_versions(field("member_versions").unwrap_or_default());
        let in_effect = field("cluster_version").and_then(|version| version.parse().ok());
        Ok(members.map(|it| it.1).min().max(in_effect).unwrap_or_default())
    }

    /// Returns the root's encoded placement, and its contents unless it has none. A restored root
    /// has another `cluster` id, and so ignores the placement in its backup.
    pub fn placement(&self, cluster: u64) -> Result<(Vec<u8>, Option<Placement>), Error> {
        let reply = self.command(&[b"SHARD", b"PLACEMENT"])?;
        let placement = decode(&reply).ok().filter(Placement::is_valid);
        let encoded = reply.as_bytes().unwrap_or_default().to_vec();
        if placement.is_none() && !encoded.is_empty() {
            return Err(Error::Failed(
                "the placement is invalid for this release; upgrade kvorum".into(),
            ));
        }
        Ok((encoded, placement.filter(|it| it.root().cluster == Some(cluster))))
    }

    pub(super) fn usage(&self) -> Result<SlotUsage, Error> {
        let usage = self.retry(|| decode(&self.client.command(&["SHARD", "USAGE"])?));
        usage.map_err(|error| self.error(error))
    }

    /// Commits a step, and returns its reply.
    pub fn step(&self, store: u64, to: u32, step: Step) -> Result<Value, Error> {
        self.send(&Envelope::new(store, to, step), &[])
    }

    /// Like `step`, for any envelope. Only a piece has `items`.
    pub fn send(&self, envelope: &Envelope, items: &[u8]) -> Result<Value, Error> {
        let encoded = envelope.encode_to_vec();
        match envelope.step {
            Some(Step::Piece(_)) => self.command(&[b"SHARD", b"PIECE", &encoded, items]),
            _ => self.command(&[b"SHARD", b"STEP", &encoded]),
        }
    }

    /// Commits an [`ExtraStep`] above `index`, at a store's group.
    pub fn extra_step(
        &self,
        (store, to): (u64, u32),
        index: u64,
        step: ExtraStep,
    ) -> Result<Value, Error> {
        let envelope = step.encode_in(&Envelope { store, to, index, ..Envelope::default() });
        self.command(&[b"SHARD", b"STEP", &envelope])
    }

    /// Replaces the group's function libraries with those of another.
    pub fn copy_libraries_from(&self, donor: &Remote) -> Result<(), Error> {
        let dump = donor.command(&[b"FUNCTION", b"DUMP"])?;
        let dump = dump.as_bytes().unwrap_or_default();
        self.command(&[b"FUNCTION", b"RESTORE", dump, b"FLUSH"]).map(drop)
    }

    /// Deletes the function libraries that a store's group has deleted.
    pub fn delete_libraries_of(&self, donor: &Remote, group: (u64, u32)) -> Result<(), Error> {
        let names = donor.extra_step(group, 0, ExtraStep::GetDeletedLibraries(()))?;
        let names = names.as_bytes().unwrap_or_default().split(|byte| *byte == b'\n');
        for name in names.filter(|name| !name.is_empty()) {
            self.try_command(&[b"FUNCTION", b"DELETE", name], Detail::UnknownLibrary)?;
        }
        Ok(())
    }

    pub(crate) fn command(&self, words: &[&[u8]]) -> Result<Value, Error> {
        self.retry(|| self.client.command(words)).map_err(|error| self.error(error))
    }

    /// Like `command`, but returns `None` for the `expected` error.
    fn try_command(&self, words: &[&[u8]], expected: Detail) -> Result<Option<Value>, Error> {
        match self.retry(|| self.client.command(words)) {
            Err(error) if error.detail() == Some(expected) => Ok(None),
            reply => reply.map(Some).map_err(|error| self.error(error)),
        }
    }

    /// Repeats a request that had no effect and may succeed later, until the timeout.
    pub fn retry<T>(
        &self,
        request: impl Fn() -> Result<T, client::Error>,
    ) -> Result<T, client::Error> {
        let deadline = self.deadline();
        loop {
            match request() {
                Err(error) if is_transient(&error) && Instant::now() < deadline => pause(),
                result => return result,
            }
        }
    }

    /// Converts the error of a request into one that names the group.
    pub fn error(&self, error: client::Error) -> Error {
        let name = &self.name;
        let advice = match error.cause() {
            Cause::NoLeader => {
                "; start the missing voters, or if their data is lost for good, run `kvorum shard \
                 rebuild`"
            }
            _ => "",
        };
        let cause = describe_error(&error);
        // The request may be a read, or follow steps of the same command that were applied.
        let cause = cause.trim_end_matches(NOTHING_APPLIED);
        let message = format!("{name}: {}{advice}", cause.trim_start_matches(&format!("{name}: ")));
        if is_refusal(&error) { Error::Refused(message) } else { Error::Failed(message) }
    }
}

/// Connects to the root, or to the cluster of the seeds if it is not sharded.
pub fn root(seeds: &Seeds) -> Result<(Remote, Status), Error> {
    let seed = Remote::of_seeds(seeds)?;
    let report = seed.report()?;
    let Some(map) = report.status.map.as_ref().filter(|map| map.own != ROOT) else {
        return seed.check_current(&report).map(|()| (seed, report.status));
    };
    seed.query(map, ROOT)
}

impl Store {
    /// Connects to the root of the store that the seeds belong to.
    pub fn open(seeds: &Seeds) -> Result<Store, Error> {
        let (root, mut status) = root(seeds)?;
        let map = status.map.take().ok_or_else(|| {
            let message = "the cluster is not sharded; add a group with `kvorum shard add` first";
            Error::Refused(message.to_owned())
        })?;
        Ok(Store { root, status, map })
    }

    /// Reads the root's report again.
    pub fn refresh(&mut self) -> Result<(), Error> {
        let mut status = self.root.status()?;
        self.root.check_identity(&status, self.map.store, ROOT)?;
        self.map = status.map.take().expect("the identity is in the map");
        self.status = status;
        Ok(())
    }

    /// Commits a step at the root, and returns its reply.
    pub fn step(&self, step: Step) -> Result<Value, Error> {
        self.root.step(self.map.store, ROOT, step)
    }

    /// Returns the report of a group's leader, and the connection to the group.
    pub fn query(&self, group: u32) -> Result<(Remote, Status), Error> {
        self.root.query(&self.map, group)
    }

    /// Commits an [`ExtraStep`] at the root, above `index`, and returns its reply.
    pub fn extra_step(&self, index: u64, step: ExtraStep) -> Result<Value, Error> {
        self.root.extra_step((self.map.store, ROOT), index, step)
    }

    /// Whether a group has a leader that responds. If no member listens, this does not wait.
    pub fn responds(&self, number: u32) -> bool {
        let members = self.map.group(number).map(addresses).unwrap_or_default();
        let replies = ask_all(members, |address| self.root.report_of(address).is_ok());
        replies.iter().any(|(_, has_replied)| *has_replied) && self.query(number).is_ok()
    }

    /// Fails unless the store has a group with this number.
    pub fn check_group(&self, number: u32) -> Result<(), Error> {
        self.map.group(number).map(drop).ok_or_else(|| {
            Error::Refused(format!("the store has no group {number}; see `kvorum shard list`"))
        })
    }
}
