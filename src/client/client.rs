//! The `Client` handle.

use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use kvorum_protocol::command::Call;
use kvorum_protocol::shards::{Map, ROOT};
use kvorum_protocol::{Change, LogIndex, MembersLine, NodeId, Read, Request};

use super::calls::{Calls, Deleted, Versioned, wrong_answer};
use super::cluster::Cluster;
use super::error::{Cause, Error, ErrorKind};
use super::failure::Failure;
use super::options::{CallOptions, Options};
use super::pipeline::{Pipeline, PipelineOptions};
use super::reply::Reply;
use super::route::{NODES_MAX, Router};
use super::value::Value;

/// After the first server has answered, the others get the timeout divided by this, within the
/// bounds below. A long timeout indicates slow servers.
const OTHERS_PART: u32 = 20;
const OTHERS_TIMEOUT_MIN: Duration = Duration::from_millis(250);
const OTHERS_TIMEOUT_MAX: Duration = Duration::from_secs(3);

/// A handle to a cluster. Clones share all state, and any number of threads may use one
/// concurrently.
#[derive(Clone, Debug)]
pub struct Client {
    pub(super) cluster: Arc<Cluster>,
}

impl Client {
    /// Connects to the cluster that these servers (`HOST:PORT`, or the path of a Unix domain
    /// socket) belong to. One live server is enough.
    ///
    /// # Errors
    /// [`Cause::NoServer`] if each server was tried once and failed; wrong usage as for
    /// [`new`](Client::new).
    pub fn connect<S: AsRef<str>>(
        servers: impl IntoIterator<Item = S>,
        options: Options,
    ) -> Result<Client, Error> {
        let (client, servers) = Client::prepare(servers, options)?;
        client.meet(&servers)?;
        Ok(client)
    }

    /// Like `connect`, but contacts no server before the first call.
    ///
    /// # Errors
    /// Wrong usage: no servers, more servers than a cluster can have, or unusable TLS files.
    pub fn new<S: AsRef<str>>(
        servers: impl IntoIterator<Item = S>,
        options: Options,
    ) -> Result<Client, Error> {
        Ok(Client::prepare(servers, options)?.0)
    }

    fn prepare<S: AsRef<str>>(
        servers: impl IntoIterator<Item = S>,
        options: Options,
    ) -> Result<(Client, Vec<String>), Error> {
        let servers: Vec<String> = servers.into_iter().map(|s| s.as_ref().to_owned()).collect();
        if servers.is_empty() || servers.len() > NODES_MAX / 2 {
            return Err(Error::wrong_usage(
                "the server list is empty or too long; pass one or a few servers of the cluster",
            ));
        }
        // A random seed, so that programs started together do not retry in lockstep.
        let seed = RandomState::new().build_hasher().finish();
        let router = Router::new(servers.iter().map(String::as_str), seed);
        let cluster = Arc::new(Cluster::new(router, options)?);
        Ok((Client { cluster }, servers))
    }

    /// Sets the session window to 1 for a sequential caller, so that the cluster caches only one
    /// reply. Must be called before the first write.
    #[doc(hidden)]
    pub fn one_at_a_time(self) -> Client {
        self.cluster.session.narrow(1);
        self
    }

    /// Selects the database of all calls, watches and locks. Must be called before the first of
    /// them. Pipelines, `get_many` and `set_many` support only database 0.
    #[doc(hidden)]
    pub fn in_database(self, database: u8) -> Client {
        self.cluster.database.store(database, Ordering::Relaxed);
        self
    }

    /// Asks the servers in turn for the members, until one answers.
    fn meet(&self, servers: &[String]) -> Result<(), Error> {
        let deadline = Instant::now() + self.calls().timeout();
        let count = u32::try_from(servers.len()).expect("no more than NODES_MAX");
        let mut last = None;
        for (at, server) in (0..).zip(servers) {
            // Leave a share of the time for the remaining servers.
            let now = Instant::now();
            let share = deadline.saturating_duration_since(now) / (count - at);
            match self.cluster.ask(server, &Request::Members, now + share) {
                Ok(Reply::Members(line)) => {
                    self.learn(server, &line);
                    return Ok(());
                }
                Ok(_) => last = Some(wrong_answer(ErrorKind::NotApplied).at(server)),
                // A permanent rejection is more informative than an unreachable server.
                Err(_) if last.as_ref().is_some_and(Error::is_lasting) => {}
                Err(error) => last = Some(error),
            }
        }
        Err(last.expect("the server list is not empty"))
    }

    fn learn(&self, server: &str, line: &str) {
        let Ok(line) = MembersLine::parse(line) else { return };
        self.cluster.with_router(|router| {
            if let Some(node) = router.find(server) {
                router.met(node, line.id);
            }
            router.learn_members(&line, Instant::now());
        });
    }

    /// Connects to all servers in parallel. After the first reply, waits briefly to check that the
    /// others belong to the same cluster. Used by the CLI, where a user may mix servers of two
    /// clusters.
    #[doc(hidden)]
    pub fn connect_to_all<S: AsRef<str>>(
        servers: impl IntoIterator<Item = S>,
        options: Options,
    ) -> Result<Client, Error> {
        let (client, servers) = Client::prepare(servers, options)?;
        let timeout = client.calls().timeout();
        let deadline = Instant::now() + timeout;
        let others_timeout = (timeout / OTHERS_PART).clamp(OTHERS_TIMEOUT_MIN, OTHERS_TIMEOUT_MAX);
        let (sender, results) = mpsc::channel();
        for server in servers {
            let (client, sender) = (client.clone(), sender.clone());
            thread::spawn(move || {
                let answer = client.cluster.ask(&server, &Request::Members, deadline);
                // The receiver is gone after the timeout.
                let _ = sender.send((server, answer));
            });
        }
        drop(sender);
        let (mut has_met, mut until) = (false, deadline);
        let mut last = Error::new(ErrorKind::NotApplied, Cause::NoServer(Failure::Silent));
        while let Ok((server, answer)) =
            results.recv_timeout(until.saturating_duration_since(Instant::now()))
        {
            match answer {
                Ok(Reply::Members(line)) => {
                    client.learn(&server, &line);
                    has_met = true;
                    until = until.min(Instant::now() + others_timeout);
                }
                Ok(_) => last = wrong_answer(ErrorKind::NotApplied).at(&server),
                Err(error) if error.is_of_another_cluster() => return Err(error),
                // A permanent rejection is more informative than an unreachable server.
                Err(_) if last.is_lasting() => {}
                Err(error) => last = error,
            }
        }
        if has_met { Ok(client) } else { Err(last) }
    }

    /// Returns a view of this client with per-call options.
    #[must_use]
    pub fn with(&self, options: CallOptions) -> Calls<'_> {
        Calls::new(&self.cluster, options)
    }

    /// Creates a pipeline, which keeps thousands of requests in flight from one thread, on its own
    /// connections. Unset options are inherited from the client.
    ///
    /// # Errors
    /// The options are invalid, or the event poller cannot be created.
    pub fn pipeline(&self, options: PipelineOptions) -> Result<Pipeline, Error> {
        Pipeline::of(&self.cluster, options)
    }

    pub(super) fn calls(&self) -> Calls<'_> {
        self.with(CallOptions::default())
    }

    /// [`Calls::get`] under the client's options.
    ///
    /// # Errors
    /// As there.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Versioned>, Error> {
        self.calls().get(key)
    }

    /// [`Calls::get_many`] under the client's options.
    ///
    /// # Errors
    /// As there.
    pub fn get_many<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Option<Versioned>>, Error> {
        self.calls().get_many(keys)
    }

    /// [`Calls::set`] under the client's options.
    ///
    /// # Errors
    /// As there.
    pub fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<LogIndex, Error> {
        self.calls().set(key, value)
    }

    /// [`Calls::set_many`] under the client's options.
    ///
    /// # Errors
    /// As there.
    pub fn set_many<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        pairs: &[(K, V)],
    ) -> Result<LogIndex, Error> {
        self.calls().set_many(pairs)
    }

    /// [`Calls::delete`] under the client's options.
    ///
    /// # Errors
    /// As there.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<Deleted, Error> {
        self.calls().delete(key)
    }

    /// [`Calls::delete_many`] under the client's options.
    ///
    /// # Errors
    /// As there.
    pub fn delete_many<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Deleted, Error> {
        self.calls().delete_many(keys)
    }

    /// Returns the STATUS line of one server, which need not belong to the cluster.
    ///
    /// # Errors
    /// The server did not answer in time.
    pub fn status(&self, server: &str) -> Result<String, Error> {
        let deadline = Instant::now() + self.calls().timeout();
        match self.cluster.ask_any_cluster(server, &Request::Status, deadline)? {
            Reply::Status(line) => Ok(line),
            _ => Err(wrong_answer(ErrorKind::NotApplied).at(server)),
        }
    }

    /// Runs `INFO` or `HOTKEYS`, with arguments, on one server, which need not belong to the
    /// cluster.
    ///
    /// # Errors
    /// The server did not answer in time, or rejected the command.
    pub fn ask_server<W: AsRef<[u8]>>(&self, server: &str, words: &[W]) -> Result<Value, Error> {
        let deadline = Instant::now() + self.calls().timeout();
        let mut call = Vec::new();
        Call::encode(0, words.iter().map(AsRef::as_ref), &mut call);
        let request = Request::Read(Read::Call(Call::written(&call)));
        let wrong = || wrong_answer(ErrorKind::NotApplied).at(server);
        match self.cluster.ask_any_cluster(server, &request, deadline)? {
            Reply::Value { value, .. } => Value::decode(&value).ok_or_else(wrong),
            _ => Err(wrong()),
        }
    }

    /// Returns the members, their addresses and the leader, according to the leader. If the leader
    /// is unreachable, another server answers, and may have missed the last change.
    ///
    /// # Errors
    /// No server answered in time.
    pub fn members(&self) -> Result<MembersLine, Error> {
        let line = read_members(self.calls().other(&Request::Members)?)?;
        let is_other = line.leader.is_some_and(|leader| leader != line.id);
        let leader = self.cluster.with_router(|router| {
            router.learn_members(&line, Instant::now());
            router.leader().filter(|_| is_other).map(|leader| router.address(leader).to_owned())
        });
        let deadline = Instant::now() + self.calls().timeout();
        let asked = leader.map(|leader| self.cluster.ask(&leader, &Request::Members, deadline));
        let leaders = asked.and_then(Result::ok).and_then(|reply| read_members(reply).ok());
        let line = leaders.filter(|theirs| theirs.index >= line.index).unwrap_or(line);
        self.cluster.with_router(|router| router.learn_members(&line, Instant::now()));
        Ok(line)
    }

    /// Returns the leader's client address according to one server, or `None` if that server has no
    /// leader.
    ///
    /// # Errors
    /// No server answered in time.
    pub fn leader(&self) -> Result<Option<String>, Error> {
        match self.calls().other(&Request::WhoIsLeader)? {
            Reply::Leader(leader) => {
                if let Some(address) = &leader {
                    self.cluster.with_router(|router| router.learn_leader(address));
                }
                Ok(leader)
            }
            _ => Err(wrong_answer(ErrorKind::NotApplied)),
        }
    }

    /// Changes the membership, waits for the commit and returns the index of the new member list.
    /// If `base` is given, the current list must have that [index](MembersLine::index).
    ///
    /// # Errors
    /// The leader rejected the change and nothing changed, or the outcome is unknown. In that case,
    /// check [`members`](Client::members).
    pub fn change_members(
        &self,
        change: &Change,
        base: Option<LogIndex>,
    ) -> Result<LogIndex, Error> {
        let words = change.to_string();
        match self.calls().other(&Request::ChangeMembers { change: &words, base })? {
            Reply::Written { version } => {
                self.cluster.with_router(Router::forget_members);
                Ok(version)
            }
            _ => Err(wrong_answer(ErrorKind::OutcomeUnknown)),
        }
    }

    /// Starts a leadership transfer to the given voter, or to the one with the most up-to-date log.
    /// Poll [`leader`](Client::leader) to see it complete.
    ///
    /// # Errors
    /// The leader rejected the request, or no leader answered in time. After a lost reply, the
    /// request is retried only if it names a target.
    pub fn transfer(&self, to: Option<NodeId>) -> Result<(), Error> {
        match self.calls().other(&Request::Transfer { to })? {
            Reply::Ok => Ok(()),
            _ => Err(wrong_answer(ErrorKind::NotApplied)),
        }
    }

    /// Fetches the groups and their slots, as the group of the client's servers has them. While
    /// that group is down, another one answers. Returns `None` if the cluster is not sharded.
    ///
    /// # Errors
    /// No group answered in time.
    pub fn shard_map(&self) -> Result<Option<Map>, Error> {
        let calls = self.calls();
        if self.cluster.store.get().is_some() {
            let routed = calls.routed(Instant::now())?;
            return routed.fetch_any_map().map(Some);
        }
        let map = match calls.direct().fetch_map() {
            Ok((_, map)) => map,
            // The cluster version has no sharding.
            Err(error) if is_unsupported(&error) && !self.cluster.home.is_sharded() => None,
            Err(error) => return Err(error),
        };
        if self.cluster.routes {
            calls.adopt(map.as_ref());
        }
        Ok(map)
    }

    /// Returns a client of one group, which does not route: a call may have keys of several slots,
    /// `list`, `scan` and watches cover only that group, and `MOVED` is an error. A cluster that is
    /// not sharded counts as group 1.
    ///
    /// # Errors
    /// The store has no such group, the map could not be fetched, or this is a client of one group.
    pub fn group(&self, number: u32) -> Result<Client, Error> {
        if !self.cluster.routes {
            return Err(Error::wrong_usage("a client of one group cannot reach other groups"));
        }
        let known = || self.cluster.store.get()?.view().groups.get(&number).cloned();
        if known().is_none() && self.shard_map()?.is_none() && number == ROOT {
            return Ok(self.pinned());
        }
        let message = || format!("the store has no group {number}; see `kvorum shard list`");
        Ok(Client { cluster: known().ok_or_else(|| Error::wrong_usage(&message()))? })
    }

    /// Like [`group`](Client::group), for the group of these servers. Contacts no server before the
    /// first call.
    ///
    /// # Errors
    /// As [`new`](Client::new).
    #[doc(hidden)]
    pub fn unrouted<S: AsRef<str>>(
        servers: impl IntoIterator<Item = S>,
        options: Options,
    ) -> Result<Client, Error> {
        Ok(Client::new(servers, options)?.pinned())
    }

    fn pinned(&self) -> Client {
        let seed = &self.cluster;
        Client { cluster: Arc::new(seed.pinned(0, seed.fork_router(), seed.home.aware())) }
    }
}
fn read_members(reply: Reply) -> Result<MembersLine, Error> {
    let wrong = || wrong_answer(ErrorKind::NotApplied);
    match reply {
        Reply::Members(line) => MembersLine::parse(&line).map_err(|_| wrong()),
        _ => Err(wrong()),
    }
}

fn is_unsupported(error: &Error) -> bool {
    matches!(error.cause(), Cause::CommandFailed | Cause::BadRequest)
}
