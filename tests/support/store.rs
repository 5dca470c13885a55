//! A sharded store: several groups of `kvorum serve` processes on the loopback interface.

use std::ops::{Deref, DerefMut};
use std::process::{Command, Output};

use kvorum_client::{Client, Options};
use kvorum_protocol::shards::{
    Envelope, Message as _, Move, Plan, ROOT, SlotSet, Status, Step, hash_slot,
};

use super::cluster::{Cluster, Place};
use super::ports::free_address;
use super::process::Run as _;
use super::resp::{Resp, encode_text};
use super::server::kvorum;
use super::until;

/// A [`Cluster`] whose nodes have cluster ports. Its methods kill and restart the nodes.
pub struct Group {
    cluster: Cluster,
    cluster_ports: Vec<String>,
}

impl Group {
    /// Prepares a group of voters, and starts none of them.
    pub fn prepare(nodes: usize, flags: &[&str]) -> Group {
        let cluster_ports: Vec<String> = (0..nodes).map(|_| free_address()).collect();
        let places = cluster_ports.iter().map(|port| Place {
            arguments: vec!["--cluster-listen".to_owned(), port.clone()],
            ..Place::free()
        });
        Group { cluster: Cluster::prepare_at(places.collect(), nodes, flags), cluster_ports }
    }

    /// Starts a group of voters, and does not wait for its election.
    pub fn launch(nodes: usize, flags: &[&str]) -> Group {
        let mut group = Group::prepare(nodes, flags);
        (1..=nodes).for_each(|id| group.start_node(id));
        group
    }

    /// Returns the address of a node's cluster port, whether or not the node runs.
    pub fn cluster_port(&self, id: usize) -> &str {
        &self.cluster_ports[id - 1]
    }

    /// Connects to the cluster port of the leader.
    pub fn cluster_client(&self) -> Resp {
        Resp::connect(self.cluster_port(self.leader()))
    }

    /// Returns a node's reply to `SHARD STATUS`.
    pub fn shard_status(&self, id: usize) -> Status {
        let mut client = self.node(id).raw();
        client.send(encode_text(&["SHARD", "STATUS"]).as_bytes());
        let reply = client.resp_reply().expect("the node replies");
        let status = reply.bulk.unwrap_or_else(|| panic!("SHARD STATUS: {}", reply.header));
        Status::decode(&status[..]).expect("the reply is a status")
    }
}

impl Deref for Group {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Group {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

/// Groups, numbered from 1. The store assigns the same numbers if they join in this order.
pub struct Store {
    groups: Vec<Group>,
    /// Flags for every [command](Store::command), such as `--password-file`.
    pub client_flags: Vec<String>,
}

impl Store {
    /// Starts groups with these numbers of nodes, and joins them. The root owns all slots.
    pub fn start(sizes: &[usize]) -> Store {
        Store::start_with(sizes, &[])
    }

    /// Like [`start`](Store::start), with further flags for every node.
    pub fn start_with(sizes: &[usize], flags: &[&str]) -> Store {
        let store = Store::launch(sizes, flags);
        store.groups.iter().for_each(|group| _ = group.leader());
        (ROOT + 1..).take(sizes.len() - 1).for_each(|number| store.join(number));
        store
    }

    /// Starts separate clusters, and sends them no request.
    pub fn launch(sizes: &[usize], flags: &[&str]) -> Store {
        let groups = sizes.iter().map(|&nodes| Group::launch(nodes, flags)).collect();
        Store { groups, client_flags: Vec::new() }
    }

    /// Appends a group without joining it, and returns its number.
    pub fn push(&mut self, group: Group) -> u32 {
        self.groups.push(group);
        u32::try_from(self.groups.len()).expect("there are few groups")
    }

    /// Runs `kvorum shard add` for a group.
    pub fn join(&self, number: u32) {
        let group = self.group(number);
        let id = group.running().next().expect("a node of the group runs");
        self.shard(&["add", group.address(id)]);
    }

    pub fn root(&self) -> &Group {
        self.group(ROOT)
    }

    pub fn group(&self, number: u32) -> &Group {
        &self.groups[number as usize - 1]
    }

    pub fn group_mut(&mut self, number: u32) -> &mut Group {
        &mut self.groups[number as usize - 1]
    }

    pub fn groups(&self) -> &[Group] {
        &self.groups
    }

    /// Returns the cluster ports of all nodes, separated by commas.
    pub fn cluster_ports(&self) -> String {
        let ports = self.groups.iter().flat_map(|group| group.cluster_ports.clone());
        ports.collect::<Vec<_>>().join(",")
    }

    /// Returns the command `kvorum --servers ROOT ARGUMENTS`.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = kvorum();
        command.args(["--servers", &self.root().servers()]).args(&self.client_flags);
        command.args(arguments);
        command
    }

    /// Runs `kvorum shard ARGUMENTS`, which may fail.
    pub fn try_shard(&self, arguments: &[&str]) -> Output {
        self.command(&["shard"]).args(arguments).run()
    }

    /// Runs `kvorum shard ARGUMENTS`, which must succeed, and returns its standard output.
    #[track_caller]
    pub fn shard(&self, arguments: &[&str]) -> String {
        let Output { status, stdout, stderr } = self.try_shard(arguments);
        let [stdout, stderr] = [stdout, stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
        assert!(status.success(), "kvorum shard {arguments:?} ({status}):\n{stdout}{stderr}");
        stdout
    }

    /// Runs `kvorum shard balance --yes --force`.
    #[track_caller]
    pub fn balance(&self) {
        self.shard(&["balance", "--yes", "--force"]);
    }

    /// Moves slots, such as `0-99,512`, with `--yes --force`. A third group may learn of it later.
    #[track_caller]
    pub fn move_slots(&self, slots: &str, to: u32) {
        self.shard(&["move", slots, "--to", &to.to_string(), "--yes", "--force"]);
    }

    /// Submits moves of `slots`, as pairs of source and target, without contacting those groups.
    pub fn plan(&self, slots: &str, moves: &[[u32; 2]]) {
        let slots: SlotSet = slots.parse().unwrap();
        let order = |&[source, target]: &[u32; 2]| Move {
            source,
            target,
            slots: slots.clone(),
            ..Move::default()
        };
        let status = self.root().shard_status(self.root().leader());
        let plan =
            Plan { base: status.schedule.last_move, moves: moves.iter().map(order).collect() };
        let envelope = Envelope::new(status.map.unwrap().store, ROOT, Step::Plan(plan));
        let root = Client::unrouted(self.root().servers().split(','), Options::default()).unwrap();
        root.command(&[&b"SHARD"[..], b"STEP", &envelope.encode_to_vec()]).unwrap();
    }

    /// Moves the slot of a key.
    #[track_caller]
    pub fn move_key(&self, key: &str, to: u32) {
        self.move_slots(&hash_slot(key.as_bytes()).to_string(), to);
    }

    /// Drains and removes a group with `--yes --force`. Its nodes keep running.
    #[track_caller]
    pub fn remove(&self, number: u32) {
        self.shard(&["remove", &number.to_string(), "--yes", "--force"]);
    }

    /// Waits until all running nodes report the same master for each slot.
    pub fn await_agreement(&self) {
        let ports = self.groups.iter().flat_map(|it| it.running().map(|id| it.cluster_port(id)));
        let mut clients: Vec<Resp> = ports.map(Resp::connect).collect();
        until("all nodes report the same masters", || {
            let mut views = clients.iter_mut().map(masters);
            let first = views.next()?;
            views.all(|view| view == first).then_some(())
        });
    }
}

/// Returns the sorted lines `ADDRESS SLOTS` of the masters in a node's `CLUSTER NODES`.
fn masters(client: &mut Resp) -> Vec<String> {
    client.send(&["CLUSTER", "NODES"]);
    let reply = client.next();
    let lines = reply.split_once(' ').map_or("", |(_length, lines)| lines).lines();
    let nodes = lines.map(|line| line.split_whitespace().collect::<Vec<_>>());
    let masters = nodes.filter(|fields| fields.len() > 8 && fields[2].contains("master"));
    let mut masters: Vec<_> =
        masters.map(|it| format!("{} {}", it[1], it[8..].join(" "))).collect();
    masters.sort();
    masters
}

/// Returns an endless series of keys `PREFIX<number>` whose slots are among `slots`.
pub fn keys_in(slots: &str, prefix: &str) -> impl Iterator<Item = String> {
    let slots: SlotSet = slots.parse().expect("a list of slots");
    let keys = (0_u64..).map(move |number| format!("{prefix}{number}"));
    keys.filter(move |key| slots.contains(hash_slot(key.as_bytes())))
}
