//! The cutover: stops the writers of a followed Redis, and opens kvorum for writes.
//!
//! At no time do both sides accept writes, wherever the process is killed:
//!
//! | killed after | Redis | kvorum | the next run |
//! |---|---|---|---|
//! | the comparison | accepts writes | read-only | starts again |
//! | the pause | accepts writes after [`PAUSE`] | read-only | starts again |
//! | the fence | refuses writes | read-only | completes the switch, or lifts the fence |
//! | the end of the import | refuses writes | accepts writes | has nothing to do |
//!
//! The pause holds the writes, so a switch that fails causes no error in an application. The
//! *fence* makes Redis refuse them when the pause ends: it would acknowledge writes that kvorum
//! never receives. Replicas are fenced too, because a failover may promote them.

pub(super) mod clients;
pub(super) mod replicas;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_client::Client;
use kvorum_protocol::shards::SLOTS;

use super::connection::{Connection, Info, SILENCE_MAX, Writes};
use super::follow::{ledger, only_owner};
use super::topology::{Nodes, Shard, Topology};
use super::verify::Verifier;
use super::{Endpoint, Error, Stop, Summary};
use crate::Notify;
use crate::groups::Groups;
use crate::target::in_slot;
pub use clients::drain;

/// The time after which Redis ends the pause by itself.
const PAUSE: Duration = Duration::from_secs(10);

/// The pause that takes the place of a fence.
const LONG_PAUSE: Duration = Duration::from_secs(24 * 60 * 60);

/// A Redis counts as paused if it holds a write for this long.
const PAUSED_MIN: Duration = Duration::from_secs(3);

/// Redis refuses writes while it has fewer replicas than this setting asks for.
const FENCE_SETTING: &str = "min-replicas-to-write";

/// The fence adds this to the setting, so that a later run can recognize and undo it.
const FENCE_REPLICAS: u64 = 1_000_000;

/// The name of the connections to Redis, by which two switches exclude each other.
const CLIENT_NAME: &str = "kvorum-switch";

/// How long the import may take to reach an offset of the source.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The writers are paused only once the import lags by less than this.
const LAG_MAX: Duration = Duration::from_millis(250);

/// How long the switch waits for such a lag, or for a source that cannot be paused to be quiet.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

/// A source is quiet after this long without a write.
const QUIET_MIN: Duration = Duration::from_secs(2);

/// The part of the pause that is spent on comparing keys.
const COMPARISON_MAX: Duration = Duration::from_millis(400);

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The result of a [`switch`].
#[derive(Clone, Copy, Debug)]
pub struct Switched {
    /// The comparison, which has found no difference.
    pub summary: Summary,
    /// The time in which neither side accepted writes.
    pub pause: Duration,
}

/// Compares both sides, stops the source's writers, waits until the running import has all their
/// writes, and ends it. `report` is that of [`verify`](super::verify). If it `saves_fence`, it
/// rewrites the configuration file of each fenced server.
///
/// # Errors
/// No import is in sync with the source, the data differs, a request failed, or `stop` was set. The
/// source then accepts writes as before, unless the error says otherwise.
pub fn switch(
    source: &Endpoint,
    client: &Client,
    saves_fence: bool,
    stop: &Stop,
    notify: Notify<'_>,
    report: &mut dyn FnMut(&Summary, Option<&str>),
) -> Result<Switched, Error> {
    let groups = Groups::of(client)?;
    let client = &only_owner(&groups)?;
    let Nodes { topology, connections } = Nodes::connect(source)?;
    let shards = topology.shards.iter().zip(connections);
    let primaries =
        shards.map(|(shard, connection)| Server::new(shard.clone(), connection, saves_fence));
    let primaries = primaries.collect::<Result<Vec<_>, _>>()?;
    let mut switch =
        Switch { source, client, stop, topology: &topology, primaries, replicas: Vec::new() };
    switch.primaries.iter_mut().try_for_each(Server::check_only_switch)?;
    if ledger::recorded(client)?.is_empty() {
        return Err(switch.repeat(notify));
    }
    let result = switch.run(&groups, notify, report);
    let is_followed = switch.primaries.iter().all(|primary| primary.is_followed);
    switch.replicas.iter_mut().for_each(|replica| replica.is_followed = is_followed);
    let mut failures = Vec::new();
    for server in switch.servers() {
        if result.is_ok() {
            // The pause also ends by itself.
            let _ = server.release();
            server.persist_fence(notify);
            clients::disconnect(&mut server.connection, notify);
        } else if !server.is_followed {
            // Its fence may be that of a switch to another cluster.
            let fenced = || format!("an earlier switch has fenced it; run {}", server.remedy());
            failures.extend(server.is_fenced.then(fenced));
        } else if let Err(error) = server.undo().or_else(|_| server.reconnect(source)?.undo()) {
            failures.push(format!("it may still refuse writes: {error}; run {}", server.remedy()));
        }
    }
    result.map_err(|error| {
        let state =
            if failures.is_empty() { "it is unchanged".into() } else { failures.join("; ") };
        Error::fatal(format!("did not switch: {error}; the applications stay on Redis: {state}"))
    })
}

/// Fails if a switch from this shard seems to be complete. kvorum may then have newer writes.
/// A pause counts only if the caller `switches`: users also pause a Redis to copy it.
pub(super) fn check_unswitched(
    source: &Endpoint,
    shard: &Shard,
    switches: bool,
) -> Result<(), Error> {
    let node = &mut source.connect(&shard.address, &Arc::default())?;
    let remedy = if let Some(value) = fenced_setting(node)? {
        format!("CONFIG SET {FENCE_SETTING} {value}")
    } else if switches && is_paused(node, shard)? {
        "CLIENT UNPAUSE".into()
    } else {
        return Ok(());
    };
    Err(Error::fatal(format!(
        "{shard} takes no writes, as after --switch, so kvorum may have newer data; if the switch \
         was to this cluster, it is complete; to import this Redis again, first run {remedy} there"
    )))
}

/// Returns whether `CLIENT PAUSE` holds the writes of a shard, which leaves the connection
/// unusable. It also holds `PFCOUNT`, which changes nothing.
pub(super) fn is_paused(node: &mut Connection, shard: &Shard) -> Result<bool, Error> {
    let slot = (0..SLOTS).find(|slot| shard.slots.contains(*slot));
    let name = || format!("kvorum-probe-{:016x}", rand::random::<u64>()).into_bytes();
    let Some(key) = slot.and_then(|slot| in_slot(name(), slot)) else { return Ok(false) };
    let start = Instant::now();
    node.set_silence_max(PAUSED_MIN);
    let reply = node.call(&[&b"PFCOUNT"[..], &key]);
    node.set_silence_max(SILENCE_MAX);
    reply
        .map(|_| false)
        .or_else(|error| (start.elapsed() >= PAUSED_MIN).then_some(true).ok_or(error))
}

/// Returns whether a shard is fenced or paused.
fn is_stopped(source: &Endpoint, shard: &Shard) -> Result<bool, Error> {
    let node = &mut source.connect(&shard.address, &Arc::default())?;
    node.try_call(&["CLIENT", "SETNAME", clients::PROBE_NAME])?;
    Ok(fenced_setting(node)?.is_some() || is_paused(node, shard)?)
}

/// Returns the original value of [`FENCE_SETTING`] if a switch has fenced a node, as far as the
/// user may find out.
pub(super) fn fenced_setting(node: &mut Connection) -> Result<Option<u64>, Error> {
    let Some(value @ FENCE_REPLICAS..) = node.setting(FENCE_SETTING)? else { return Ok(None) };
    Ok((node.setting("min-replicas-max-lag")? != Some(0)).then_some(value % FENCE_REPLICAS))
}

struct Switch<'a> {
    source: &'a Endpoint,
    /// The group that has the positions.
    client: &'a Client,
    stop: &'a Stop,
    topology: &'a Topology,
    primaries: Vec<Server>,
    replicas: Vec<Server>,
}

impl Switch<'_> {
    fn servers(&mut self) -> impl Iterator<Item = &mut Server> {
        self.primaries.iter_mut().chain(&mut self.replicas)
    }

    /// Disconnects the clients that have returned since an earlier switch, and returns the error
    /// for the missing import.
    fn repeat(&mut self, notify: Notify<'_>) -> Error {
        let is_switched = |it: &&Server| {
            it.is_fenced || it.holds_writes() && is_stopped(self.source, &it.shard) == Ok(true)
        };
        let Some(fenced) = self.primaries.iter().find(is_switched) else {
            return Error::fatal(
                "no import is following a Redis; if an earlier --switch has succeeded, nothing is \
                 left to do; otherwise add --follow, or start an import first",
            );
        };
        let (shard, mut remedies) = (fenced.shard.clone(), Vec::new());
        if let Err(error) = self.find_replicas() {
            notify(&error.to_string());
        }
        // A replica may have been disconnected during the switch.
        for replica in self.replicas.iter_mut().filter(|it| !it.is_fenced && it.is_fence_tight) {
            replica.fence().unwrap_or_else(|error| notify(&error.to_string()));
        }
        for server in self.servers().filter(|server| server.is_fenced || server.holds_writes()) {
            server.persist_fence(notify);
            clients::disconnect(&mut server.connection, notify);
            remedies.push(server.remedy());
        }
        Error::fatal(format!(
            "the import has ended, and since an earlier --switch, {shard} refuses writes and \
             kvorum accepts them; to use Redis again, run {}",
            remedies.join(" && ")
        ))
    }

    /// Connects to the replicas, and checks that no failover can remove the fence.
    fn find_replicas(&mut self) -> Result<(), Error> {
        let unfenced = |cause: Error| {
            Error::fatal(format!(
                "a replica cannot be fenced, and would accept writes after a failover: {cause}; \
                 make it accessible with the same user, or shut it down and, in a Redis Cluster, \
                 remove it with CLUSTER FORGET"
            ))
        };
        let known = Vec::from_iter(self.replicas.drain(..).map(|replica| replica.shard));
        for primary in self.primaries.iter_mut().filter(|primary| primary.stops_writes()) {
            primary.check_sentinel()?;
            for connection in replicas::connect(self.source, &mut primary.connection)? {
                let connection = connection.map_err(unfenced)?;
                let shard = Shard { address: connection.address.clone(), ..primary.shard.clone() };
                let replica = Server::new(shard, connection, primary.saves_fence)?;
                if !replica.stops_writes() {
                    return Err(unfenced(replica.connection.refusal("CONFIG", "grant +config")));
                }
                self.replicas.push(replica);
            }
        }
        let is_found =
            |shard: &&Shard| self.replicas.iter().any(|it| it.shard.address == shard.address);
        if let Some(lost) = known.iter().find(|shard| !is_found(shard)) {
            return Err(unfenced(Error::fatal(format!("{lost} has left its primary"))));
        }
        Ok(())
    }

    fn run(
        &mut self,
        groups: &Groups,
        notify: Notify<'_>,
        report: &mut dyn FnMut(&Summary, Option<&str>),
    ) -> Result<Switched, Error> {
        self.find_replicas()?;
        self.catch_up()?;
        let nodes = Nodes::of(self.topology.clone(), self.source)?;
        let mut verifier = Verifier::new(nodes, groups, self.stop, report)?;
        check(verifier.compare_all()?)?;
        // The comparison may have taken long.
        self.find_replicas()?;
        self.servers().for_each(|server| server.announce(notify));
        self.servers().try_for_each(|server| server.report_scripts(notify))?;
        let writes = self.wait_until_ready()?;

        let paused_at = Instant::now();
        self.primaries.iter_mut().try_for_each(|primary| primary.pause(PAUSE))?;
        self.catch_up()?;
        let summary = check(verifier.compare_unsettled(Instant::now() + COMPARISON_MAX)?)?;
        self.servers().try_for_each(Server::fence)?;
        for replica in &mut self.replicas {
            if replica.info("replication")?.is_primary() {
                return Err(Error::fatal(format!("a failover has promoted {}", replica.shard)));
            }
        }
        // The pause may have ended before the fence.
        self.catch_up()?;
        if self.unpaused_writes()? != writes {
            return Err(not_quiet());
        }
        for Server { shard, connection, .. } in &mut self.primaries {
            if self.topology.has_moved(&shard.slots, connection)? {
                return Err(Error::fatal(format!("slots are moving to or from {shard}")));
            }
        }
        let ended = ledger::end_for_switch(self.client).and_then(|ended| self.has_all(&ended));
        let pause = paused_at.elapsed();
        ledger::announce_switch(self.client, ended == Ok(true));
        let cause = match ended {
            Ok(true) => return Ok(Switched { summary, pause }),
            Ok(false) => "the import was interrupted".into(),
            Err(error) => error.to_string(),
        };
        Err(Error::fatal(format!(
            "{cause}; if the import has stopped, kvorum accepts writes but is outdated, so start \
             the import again with --replace"
        )))
    }

    /// Waits until the import has committed everything that the source has now.
    fn catch_up(&mut self) -> Result<(), Error> {
        let start = Instant::now();
        self.primaries.iter_mut().try_for_each(Server::measure)?;
        loop {
            let has_all = self.has_all(&ledger::recorded(self.client)?)?;
            self.wait(if has_all { Duration::ZERO } else { POLL_INTERVAL })?;
            if has_all {
                return Ok(());
            }
            if start.elapsed() >= CATCH_UP_TIMEOUT {
                return Err(Error::fatal(
                    "the import does not catch up; check that kvorum import --follow is running \
                     and in sync",
                ));
            }
        }
    }

    /// Returns whether these positions cover the measured offset of each primary.
    fn has_all(&mut self, recorded: &BTreeMap<String, String>) -> Result<bool, Error> {
        let mut has_all = true;
        for Server { shard, id, offset, is_followed, .. } in &mut self.primaries {
            let Some(committed) = ledger::offset_of(recorded, shard) else {
                // A long transaction also has no offset for a while.
                has_all = false;
                continue;
            };
            if committed.id != *id {
                return Err(Error::fatal(format!(
                    "the replication ID of {shard} is not that of the import; check --from, and \
                     that the import is in sync"
                )));
            }
            *is_followed = true;
            has_all &= committed.bytes >= *offset;
        }
        Ok(has_all)
    }

    /// Waits until the lag is short, and the primaries that cannot be paused are quiet. Returns
    /// their counts of writes.
    fn wait_until_ready(&mut self) -> Result<Vec<Writes>, Error> {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            let writes = self.unpaused_writes()?;
            self.wait(if writes.is_empty() { Duration::ZERO } else { QUIET_MIN })?;
            let start = Instant::now();
            self.catch_up()?;
            let error = match (start.elapsed() < LAG_MAX, self.unpaused_writes()? == writes) {
                (true, true) => return Ok(writes),
                (_, false) => not_quiet(),
                (false, _) => Error::fatal(format!(
                    "the import lags by more than {} ms; try again under less load",
                    LAG_MAX.as_millis()
                )),
            };
            if Instant::now() >= deadline {
                return Err(error);
            }
        }
    }

    fn unpaused_writes(&mut self) -> Result<Vec<Writes>, Error> {
        self.primaries.iter_mut().filter(|it| !it.can_pause).map(Server::writes).collect()
    }

    fn wait(&self, time: Duration) -> Result<(), Error> {
        if self.stop.wait(time) { Err(Error::fatal("stopped")) } else { Ok(()) }
    }
}

fn check(summary: Summary) -> Result<Summary, Error> {
    match summary.differences {
        0 => Ok(summary),
        _ => Err(Error::fatal(
            "the data differs; import again with --replace, or accept the differences: stop the \
             writers, and run kvorum import --finish",
        )),
    }
}

fn not_quiet() -> Error {
    Error::fatal(
        "the source has writers and refuses CLIENT PAUSE WRITE; stop them, or grant +client",
    )
}

/// A primary or a replica.
struct Server {
    /// Its shard, with its own address.
    shard: Shard,
    connection: Connection,
    /// Its replication id and offset at the last measurement.
    id: String,
    offset: u64,
    /// Whether the import's position has had that id. Only then does the switch change the server.
    is_followed: bool,
    can_pause: bool,
    /// The value of [`FENCE_SETTING`] without the fence; `None` if it cannot be used.
    setting: Option<u64>,
    /// Whether the setting stops all writes. Before Redis 7.0, scripts ignore it.
    is_fence_tight: bool,
    has_config_file: bool,
    /// Whether the user has allowed `CONFIG REWRITE`.
    saves_fence: bool,
    /// These are set before their requests, whose replies may be lost.
    is_paused: bool,
    is_fenced: bool,
}

impl Server {
    /// Finds out what the server permits, with commands that change nothing.
    fn new(shard: Shard, mut connection: Connection, saves_fence: bool) -> Result<Server, Error> {
        connection.set_silence_max(CATCH_UP_TIMEOUT);
        connection.try_call(&["CLIENT", "SETNAME", CLIENT_NAME])?;
        let can_pause = connection.try_call(&["CLIENT", "PAUSE", "0", "WRITE"])?.is_some();
        // A maximum lag of 0 disables the setting.
        let is_enabled = connection.setting("min-replicas-max-lag")?.is_some_and(|lag| lag > 0);
        let mut current = connection.setting(FENCE_SETTING)?.filter(|_| is_enabled);
        if let Some(value) = current {
            current = connection
                .try_call(&["CONFIG", "SET", FENCE_SETTING, &value.to_string()])?
                .and(current);
        }
        let version = connection.info_text("server", "redis_version")?.unwrap_or_default();
        let major = version.split('.').next().and_then(|major| major.parse::<u32>().ok());
        let config_file = connection.info_text("server", "config_file")?;
        Ok(Server {
            shard,
            connection,
            id: String::new(),
            offset: 0,
            is_followed: false,
            can_pause,
            setting: current.map(|value| value % FENCE_REPLICAS),
            is_fence_tight: current.is_some() && major >= Some(7),
            has_config_file: config_file.is_some_and(|path| !path.is_empty()),
            saves_fence,
            is_paused: false,
            is_fenced: current >= Some(FENCE_REPLICAS),
        })
    }

    fn check_only_switch(&mut self) -> Result<(), Error> {
        let clients = clients::list(&mut self.connection)?.unwrap_or_default();
        if clients.iter().filter(|client| client.field("name") == CLIENT_NAME).count() > 1 {
            return Err(Error::fatal(format!(
                "another --switch is connected to {}; wait for it, or if it is gone, CLIENT KILL \
                 the client named {CLIENT_NAME}",
                self.shard
            )));
        }
        Ok(())
    }

    /// Fails if the long pause would hold a Sentinel's `PUBLISH`, and so the `PING` after it.
    fn check_sentinel(&mut self) -> Result<(), Error> {
        if self.holds_writes() && clients::has_sentinel(&mut self.connection)? {
            return Err(Error::fatal(format!(
                "{} can only be paused, which makes Sentinel promote a replica; a fence needs \
                 Redis 7.0, +config and a min-replicas-max-lag above 0; provide these, or first \
                 run SENTINEL REMOVE on each Sentinel",
                self.shard
            )));
        }
        Ok(())
    }

    /// Warns about loaded scripts. Redis cannot list them, and since 7.0 does not replicate them.
    fn report_scripts(&mut self, notify: Notify<'_>) -> Result<(), Error> {
        if let Some(count @ 1..) = self.info("memory")?.number("number_of_cached_scripts") {
            notify(&format!(
                "{} has loaded scripts ({count}), which kvorum may lack; if an application does \
                 not handle NOSCRIPT after EVALSHA, restart it, or run SCRIPT LOAD on kvorum",
                self.shard
            ));
        }
        Ok(())
    }

    fn info(&mut self, section: &str) -> Result<Info, Error> {
        let refusal = || Error::fatal(format!("{} refused INFO; grant +info", self.shard));
        self.connection.info(section)?.ok_or_else(refusal)
    }

    fn measure(&mut self) -> Result<(), Error> {
        let info = self.info("replication")?;
        if !info.is_primary() {
            let shard = &self.shard;
            return Err(Error::fatal(format!("{shard} is a replica; name its primary in --from")));
        }
        let measured =
            info.text("master_replid").map(String::from).zip(info.number("master_repl_offset"));
        (self.id, self.offset) = measured.ok_or_else(|| self.connection.unexpected("INFO"))?;
        Ok(())
    }

    fn writes(&mut self) -> Result<Writes, Error> {
        self.connection.writes()?.ok_or_else(|| self.connection.unexpected("INFO"))
    }

    /// Logs what will happen to the server, before any step that a kill could leave behind.
    fn announce(&self, notify: Notify<'_>) {
        let (shard, remedy) = (&self.shard, self.remedy());
        if !self.can_pause {
            notify(&format!(
                "{shard} refuses CLIENT PAUSE WRITE, so its writers must have stopped"
            ));
        }
        notify(&match (self.holds_writes(), self.setting) {
            (true, _) => {
                format!("{shard} will hold writes for 24 hours; to undo this, run {remedy}")
            }
            (_, Some(_)) => format!("{shard} will refuse writes; to undo this, run {remedy}"),
            (_, None) => format!("{shard} will still accept writes, which kvorum does not receive"),
        });
    }

    fn stops_writes(&self) -> bool {
        self.can_pause || self.setting.is_some()
    }

    /// Returns whether the pause outlasts the switch.
    fn holds_writes(&self) -> bool {
        self.can_pause && !self.is_fence_tight
    }

    /// Returns the start of a shell command for this server.
    fn cli(&self) -> String {
        let (host, port) = self.shard.address.rsplit_once(':').unwrap_or_default();
        format!("redis-cli -h {} -p {port}", host.trim_matches(['[', ']']))
    }

    /// Returns the shell command that undoes the fence.
    fn remedy(&self) -> String {
        let cli = self.cli();
        let unfence = self.setting.map(|value| format!("{cli} CONFIG SET {FENCE_SETTING} {value}"));
        let is_persistent = self.setting.is_some() && self.has_config_file && self.saves_fence;
        let rewrite = is_persistent.then(|| format!("{cli} CONFIG REWRITE"));
        let unpause = self.holds_writes().then(|| format!("{cli} CLIENT UNPAUSE"));
        unfence.into_iter().chain(unpause).chain(rewrite).collect::<Vec<_>>().join(" && ")
    }

    fn pause(&mut self, time: Duration) -> Result<(), Error> {
        if self.can_pause {
            self.is_paused = true;
            self.connection.require(&[
                "CLIENT",
                "PAUSE",
                &time.as_millis().to_string(),
                "WRITE",
            ])?;
        }
        Ok(())
    }

    fn fence(&mut self) -> Result<(), Error> {
        if let Some(value) = self.setting {
            self.is_fenced = true;
            self.configure(value + FENCE_REPLICAS)?;
        }
        if self.holds_writes() { self.pause(LONG_PAUSE) } else { Ok(()) }
    }

    /// Writes the fence to the configuration file, or logs how to make it survive a restart.
    fn persist_fence(&mut self, notify: Notify<'_>) {
        let Some(value) = self.setting.filter(|_| self.is_fenced) else { return };
        let start = format!("start it only with --{FENCE_SETTING} {}", value + FENCE_REPLICAS);
        let remedy = if self.saves_fence {
            let Err(error) = self.connection.require(&["CONFIG", "REWRITE"]) else { return };
            format!("{error}; {start}")
        } else if self.has_config_file {
            let cli = self.cli();
            format!("{start}, or save all its settings and passwords with {cli} CONFIG REWRITE")
        } else {
            start
        };
        notify(&format!("a restart of {} would remove the fence; {remedy}", self.shard));
    }

    fn configure(&mut self, value: u64) -> Result<(), Error> {
        self.connection.require(&["CONFIG", "SET", FENCE_SETTING, &value.to_string()]).map(drop)
    }

    /// Lets the paused writes run into the fence.
    fn release(&mut self) -> Result<(), Error> {
        if self.holds_writes() {
            return Ok(());
        }
        self.unpause()?;
        // One more round trip lets Redis send their errors before the clients are disconnected.
        self.connection.call(&["PING"]).map(drop)
    }

    fn unpause(&mut self) -> Result<(), Error> {
        if self.is_paused {
            self.connection.require(&["CLIENT", "UNPAUSE"])?;
        }
        Ok(())
    }

    fn undo(&mut self) -> Result<(), Error> {
        if let Some(value) = self.setting.filter(|_| self.is_fenced) {
            self.configure(value)?;
        }
        // A run that was killed may have left the long pause.
        self.is_paused |= self.holds_writes();
        self.unpause()
    }

    fn reconnect(&mut self, source: &Endpoint) -> Result<&mut Self, Error> {
        self.connection = source.connect(&self.shard.address, &Arc::default())?;
        self.connection.set_silence_max(CATCH_UP_TIMEOUT);
        Ok(self)
    }
}
