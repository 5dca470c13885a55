//! Derives the addresses and the flags of a machine's members, and checks them before the start.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use kvorum_client::Options;
use kvorum_config::{LISTEN_DEFAULT, MachineSettings, TlsMode, is_wildcard};
use kvorum_placement::{Group, Machine, Placement, address_in_range, overlap};
use kvorum_protocol::shards::ROOT;
use kvorum_protocol::{Member, NodeId, Quorum, Role};
use kvorum_server::{MachineMonitor, check_port};

use crate::Error;
use crate::directory::{self, State};
use crate::polling::pause;
use crate::text::size;

/// The settings whose address is the start of a range with one port for each group.
const RANGES: [&str; 6] =
    ["listen", "peer_listen", "cluster_listen", "advertise", "peer_advertise", "cluster_advertise"];

/// The ports of which a machine has one. The root's member serves all but the HTTP port.
const SINGLE_PORTS: [&str; 8] = [
    "resp_listen",
    "sentinel_listen",
    "etcd_listen",
    "memcached_listen",
    "consul_listen",
    "dns_listen",
    "console_listen",
    "http_listen",
];

/// The further settings that only the root's member gets.
const ROOT_ONLY: [&str; 6] = [
    "unix_socket",
    "unix_socket_mode",
    "sentinel_advertise",
    "sentinel_anonymous",
    "dns_anonymous",
    "etcd_advertise",
];

/// The defaults of members that share the cores and the disk with others.
const SHARED_DEFAULTS: [(&str, &str); 2] =
    [("busy_poll_us", "0"), ("snapshot_log_bytes_min", "128mb")];

/// Heartbeats are nearly all the work of an idle machine, so their default interval grows with the
/// groups. It stays below the default election timeout of a machine with fewer groups.
const HEARTBEAT_MS_PER_GROUP: u64 = 12;
const HEARTBEAT_MS_MAX: u64 = 200;
const HEARTBEATS_PER_TIMEOUT: u64 = 4;

/// The time that the members of a killed machine get to release their ports.
const RELEASE_MAX: Duration = Duration::from_secs(1);

/// A memory limit below this fraction of all earlier ones is taken for a mistake in the unit.
const MEMORY_STEP_MAX: u64 = 8;

/// In a store that has had no memory limit, a limit below this is taken for a mistake in the unit.
const FIRST_MEMORY_MAX_MIN: u64 = 16 << 20;

/// How a member finds its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// It has data.
    Data,
    /// It starts the group.
    Founder,
    /// It joins the group.
    Join,
}

/// A machine's settings, and its knowledge of the store.
pub(super) struct Layout {
    pub settings: MachineSettings,
    pub state: State,
}

impl Layout {
    pub fn placement(&self) -> Option<&Placement> {
        self.state.placement.as_ref()
    }

    pub fn publish(&self, monitor: &MachineMonitor) {
        monitor.set_state(self.state.id, self.state.began_sharded, self.placement().cloned());
    }

    pub fn group(&self, number: u32) -> Option<&Group> {
        self.placement()?.group(number)
    }

    /// Returns the client addresses of a group.
    pub fn servers(&self, number: u32) -> Vec<String> {
        let placed = self.placement().zip(self.group(number));
        placed.map(|(placement, group)| placement.addresses(group)).unwrap_or_default()
    }

    /// Returns the machine's client options, with the present contents of its secret file.
    pub fn access(&self) -> Result<Options, Error> {
        super::access(&self.settings.base, &self.secret_file())
    }

    pub fn record(&self) -> Option<&Machine> {
        self.placement()?.machine(self.state.id)
    }

    /// Returns this machine's entry in `--member` or `--learner`.
    pub fn entry(&self) -> Option<&Member> {
        self.settings.listed.iter().find(|member| member.id == self.settings.base.id)
    }

    /// Whether the settings make this one of the first machines.
    pub fn is_founder(&self) -> bool {
        let MachineSettings { base, listed, .. } = &self.settings;
        base.join.is_empty() && (listed.is_empty() || self.entry().is_some())
    }

    /// Whether the settings name no other machine.
    pub fn is_alone(&self) -> bool {
        self.is_founder() && self.settings.listed.len() <= 1
    }

    fn secret_file(&self) -> PathBuf {
        let MachineSettings { secret_file, base, .. } = &self.settings;
        secret_file.clone().unwrap_or_else(|| directory::generated_secret(&base.data))
    }

    /// Returns the start of one of the [`RANGES`], if the machine has it and knows it.
    pub fn first(&self, key: &str) -> Option<&str> {
        let given = |key: &str| self.settings.values.get(key)?.first().map(String::as_str);
        let listed = self.entry().map(|it| (it.client.as_str(), it.peer.as_str()));
        let recorded = self.record().map(|it| (it.client.as_str(), it.peer.as_str()));
        let known = listed.or(recorded.filter(|(_, peer)| !peer.is_empty()));
        let (client, peer) =
            (known.map(|it| it.0), known.map(|it| it.1).filter(|it| !it.is_empty()));
        let reachable = |key| self.first(key).filter(|it| self.is_alone() && !is_wildcard(it));
        given(key).or_else(|| match key {
            "listen" => client.or(self.is_alone().then_some(LISTEN_DEFAULT)),
            "peer_listen" => peer,
            "advertise" => client.or_else(|| reachable("listen")),
            "peer_advertise" => peer,
            "cluster_listen" if self.state.began_sharded && self.settings.policy.groups > 1 => {
                self.first("listen")
            }
            _ => None,
        })
    }

    /// Returns the addresses at which the root may respond, this machine's first.
    pub fn seeds(&self) -> Vec<String> {
        let MachineSettings { base, listed, .. } = &self.settings;
        let own = self.first("advertise").or(self.first("listen").filter(|_| self.is_alone()));
        let mut seeds = Vec::from_iter(own.map(str::to_owned));
        let recorded = self.placement().iter().flat_map(|it| &it.machines).collect::<Vec<_>>();
        let recorded = recorded.iter().filter(|it| it.id != self.state.id).map(|it| &it.client);
        // The address of a removed machine may have passed to a stranger.
        let removed = self.placement().map_or(&[][..], |placement| &placement.removed);
        let listed = listed.iter().filter(|it| !removed.contains(&it.id.0.into()));
        for seed in listed.map(|it| &it.client).chain(&base.join).chain(recorded) {
            seeds.extend((!seeds.contains(seed)).then(|| seed.clone()));
        }
        seeds
    }

    /// Returns the flags of `kvorum serve` for a member.
    pub fn flags(&self, group: u32, node: NodeId, origin: Origin) -> Vec<String> {
        let MachineSettings { base, policy, .. } = &self.settings;
        let mut values = self.settings.values.clone();
        let mut set = |key, value: String| values.insert(key, vec![value]);
        set("machine_group", group.to_string());
        set("machine_members", base.processes.to_string());
        set("machine_adopted", self.state.is_adopted.to_string());
        set("machine_secret_file", self.secret_file().display().to_string());
        if let Some(peers) = self.adopted_peers(group).filter(|_| origin == Origin::Data) {
            set("machine_peers", peers);
        }
        set("id", node.to_string());
        set("data", directory::of_group(&base.data, group).display().to_string());
        if base.audit_log_file.as_ref().is_some_and(|path| path.as_os_str() == "/dev/stdout") {
            // A member's own standard output leads to the machine.
            set("audit_log_file", format!("/proc/{}/fd/1", std::process::id()));
        }
        let (heartbeat_ms, election_timeout_ms) = self.timers_ms();
        set("heartbeat_ms", heartbeat_ms.to_string());
        set("election_timeout_ms", election_timeout_ms.to_string());
        // The controller spreads the leaders, with regard to zones and drained machines.
        set("spread_leaders", false.to_string());
        // The root's member takes its addresses from its log, and the machine registers those.
        let is_cluster_mode = self.first("cluster_listen") == self.first("listen");
        // A root without peers would register its IP address, while the others advertise the name.
        let is_named = policy.groups > 1
            && self.first("peer_listen").is_none()
            && self.first("listen").is_some_and(|it| it.parse::<SocketAddr>().is_err());
        let is_derived = |key: &&str| {
            group != ROOT
                || is_cluster_mode && ["listen", "cluster_listen"].contains(key)
                || is_named && *key == "advertise"
        };
        for key in RANGES.into_iter().filter(is_derived) {
            self.first(key).map(|first| set(key, address_in_range(first, group)));
        }
        if group != ROOT {
            let is_shared = |key| !SINGLE_PORTS.contains(&key) && !ROOT_ONLY.contains(&key);
            values.retain(|key, _| is_shared(*key) || *key == "http_listen");
        }
        for (key, value) in SHARED_DEFAULTS.into_iter().filter(|_| policy.groups > 1) {
            values.entry(key).or_insert_with(|| vec![value.to_owned()]);
        }
        let (members, join) = match origin {
            Origin::Join => (Vec::new(), self.servers(group)),
            Origin::Founder if group != ROOT => Default::default(),
            Origin::Founder | Origin::Data => (self.members(group, node), Vec::new()),
        };
        let [voters, learners] = [Role::Voter, Role::Learner].map(|role| {
            members.iter().filter(|it| it.role == role).map(Member::to_string).collect()
        });
        values.extend([("member", voters), ("learner", learners), ("join", join)]);
        let flags = values.iter().flat_map(|(key, values)| {
            values.iter().map(move |value| format!("--{}={value}", key.replace('_', "-")))
        });
        flags.collect()
    }

    /// Returns the heartbeat interval and the election timeout of the members.
    fn timers_ms(&self) -> (u64, u64) {
        let MachineSettings { base, policy, values, .. } = &self.settings;
        let (heartbeat, timeout) = (base.heartbeat_ms, base.election_timeout_ms);
        let scaled = HEARTBEAT_MS_MAX.min(u64::from(policy.groups) * HEARTBEAT_MS_PER_GROUP);
        match ["heartbeat_ms", "election_timeout_ms"].map(|key| values.contains_key(key)) {
            [true, _] => (heartbeat, timeout),
            [false, true] => (scaled.min(timeout / HEARTBEATS_PER_TIMEOUT).max(heartbeat), timeout),
            [false, false] => (scaled.max(heartbeat), timeout.max(HEARTBEATS_PER_TIMEOUT * scaled)),
        }
    }

    /// Returns a group's peer addresses on the other machines, if this machine's member is not yet
    /// in the placement. The members may all have changed their ports, and only a group with a
    /// leader can report which of them runs where.
    fn adopted_peers(&self, group: u32) -> Option<String> {
        let is_placed = self.group(group).is_some_and(|it| it.on(self.state.id).is_some());
        let others = self.settings.listed.iter().filter(|it| it.id != self.settings.base.id);
        let peers = Vec::from_iter(others.map(|it| address_in_range(&it.peer, group)));
        (group != ROOT && !is_placed && !peers.is_empty()).then(|| peers.join(","))
    }

    /// Translates `--member` for a group, so that its members find each other at changed addresses.
    fn members(&self, group: u32, own: NodeId) -> Vec<Member> {
        let placed = self.group(group);
        let members = self.settings.listed.iter().filter_map(|machine| {
            let node = placed.and_then(|it| it.on(machine.id.0.into())).map(|it| it.id());
            let id = node.or((group == ROOT).then_some(machine.id))?;
            let [client, peer] =
                [&machine.client, &machine.peer].map(|it| address_in_range(it, group));
            Some(Member { id, client, peer, role: machine.role })
        });
        let members: Vec<Member> = members.collect();
        let has_own = members.iter().any(|member| member.id == own);
        let has_voter = members.iter().any(|member| member.role == Role::Voter);
        if has_own && has_voter { members } else { Vec::new() }
    }

    /// Returns the reason why the machine must not start with its settings.
    pub fn refusal(&self, is_blank: bool) -> Option<String> {
        let MachineSettings { base, policy, listed, secret_file, .. } = &self.settings;
        let machines = listed.iter().filter(|it| it.role == Role::Voter).count().max(1);
        let groups = policy.groups;
        let is_fixed = |quorum: &Quorum| matches!(quorum, Quorum::Count(2..));
        let cause = if let Some(needed) = self.groups_needed().filter(|needed| groups < *needed) {
            lowered(groups, needed)
        } else if let Some(cause) = self.placement().and_then(|it| self.memory_refusal(it)) {
            cause
        } else if let Some(voters) = policy.voters.filter(|voters| *voters as usize > machines)
            && is_blank
            && self.is_founder()
        {
            format!(
                "--voters {voters} needs as many machines; list them with --member, or lower it"
            )
        } else if self.settings.values.get("bootstrap_majority").is_some_and(|it| it == &["true"]) {
            "--bootstrap-majority does not apply to machines; list only those that run in \
             --member, and add the others with `kvorum machine add`"
                .into()
        } else if secret_file.is_none() && (!self.is_alone() || self.first("peer_listen").is_some())
        {
            "machines with a peer address need a shared secret; give them the same \
             --cluster-secret-file or --machine-secret-file, such as from `head -c 32 \
             /dev/urandom | base64`"
                .into()
        } else if base.peer_tls == TlsMode::Required && base.client_tls == TlsMode::Off {
            "machines send their password and moved keys to the client ports, which --peer-tls \
             does not encrypt; set --tls to optional, which still accepts plaintext clients"
                .into()
        } else if RANGES.iter().filter_map(|key| self.first(key)).any(|it| it.ends_with(":0")) {
            "a machine needs fixed client, peer and cluster ports; replace port 0".into()
        } else if [base.write_quorum, base.read_quorum].iter().any(is_fixed) {
            "machines change the number of voters, so a quorum cannot be a number above 1; set \
             --write-quorum and --read-quorum to majority"
                .into()
        } else if groups > 1 && self.is_alone() && self.first("advertise").is_none() {
            "clients are redirected between the groups, which a wildcard --listen does not allow; \
             set --advertise to the address at which they reach this machine"
                .into()
        } else if groups > 1 && !self.state.began_sharded && base.cluster_port.is_none() {
            "several groups need Redis Cluster clients, and this data has had other clients; set \
             --cluster-listen to a free port range, and switch the applications to it"
                .into()
        } else {
            format!("with --groups {groups}, {}", self.overlap()?)
        };
        Some(cause)
    }

    /// Refuses a memory limit far below those of the store. The lowest limit applies to all
    /// machines, which would evict most keys or refuse all writes.
    pub fn memory_refusal(&self, placement: &Placement) -> Option<String> {
        let own = self.settings.base.memory_bytes_max.filter(|_| placement.machines.len() > 1)?;
        let lowest = placement.machines.iter().filter_map(|it| it.memory_max).min();
        let min = lowest.map_or(FIRST_MEMORY_MAX_MIN, |lowest| lowest / MEMORY_STEP_MAX);
        (own < min).then(|| {
            format!(
                "--memory-max is {}, and would also limit the other machines; correct it, or \
                 lower it in steps, starting with at least {}",
                size(own),
                size(min)
            )
        })
    }

    /// Returns the lowest `--groups` that is no step back. A machine that has missed a raise may
    /// start with its former value.
    fn groups_needed(&self) -> Option<u32> {
        match (self.placement().and_then(|it| it.policy.as_ref()), self.record()) {
            (Some(policy), Some(own)) => Some(policy.groups.min(own.policy.groups)),
            _ => directory::groups(&self.settings.base.data).into_iter().max(),
        }
    }

    /// Returns the flag and the start of each range on which the members listen.
    fn ranges(&self) -> Vec<(&'static str, &str)> {
        let cluster = self.first("cluster_listen").filter(|it| Some(*it) != self.first("listen"));
        let ranges = [
            ("--listen", self.first("listen")),
            ("--peer-listen", self.first("peer_listen")),
            ("--cluster-listen", cluster),
        ];
        ranges.into_iter().filter_map(|(flag, first)| Some((flag, first?))).collect()
    }

    fn overlap(&self) -> Option<String> {
        let groups = self.settings.policy.groups;
        let own = self.ranges().into_iter().map(|(_, first)| (first, groups));
        let single = SINGLE_PORTS.iter().filter_map(|key| Some((self.first(key)?, 1)));
        let listed = self.settings.listed.iter().flat_map(|it| [&it.client, &it.peer]);
        let listed = Vec::from_iter(listed.map(|first| (first.as_str(), groups)));
        overlap(&Vec::from_iter(own.chain(single))).or_else(|| overlap(&listed))
    }

    /// Checks that all ports of the ranges are free, since the machine may get any group.
    pub fn check_ports(&self) -> Result<(), Error> {
        let (groups, deadline) = (self.settings.policy.groups, Instant::now() + RELEASE_MAX);
        for (flag, first) in self.ranges() {
            for group in ROOT..=groups {
                while let Err(error) = check_port(flag, &address_in_range(first, group)) {
                    if Instant::now() >= deadline {
                        let range =
                            format!("--groups {groups} needs as many ports from {first} on");
                        return Err(Error::Failed(format!("{range}: {error}")));
                    }
                    pause();
                }
            }
        }
        Ok(())
    }
}

pub(super) fn lowered(groups: u32, needed: u32) -> String {
    format!(
        "--groups is {groups}, but the store has {needed}, and the number cannot be lowered; set \
         --groups {needed}"
    )
}
