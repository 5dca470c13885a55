//! Several `kvorum serve` processes that form a cluster on the loopback interface.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use kvorum_protocol::{Member, MemberList, Role};

use super::client::Text;
use super::ports::free_address;
use super::process::succeeds;
use super::relay::Relay;
use super::server::{Exit, Server, kvorum_at};
use super::until;

/// Voters first, then learners; their ids count from 1.
pub struct Cluster {
    nodes: Vec<Node>,
    voters: usize,
    /// The member list that every node is started with.
    members: Vec<String>,
    arguments: Vec<String>,
    directory: tempfile::TempDir,
}

/// The addresses and the launch settings of a node.
pub struct Place {
    /// The client address.
    pub client: String,
    /// The advertised peer address.
    pub peer: String,
    /// Flags for this node only.
    pub arguments: Vec<String>,
    /// A wrapper command that executes the node, or empty for none.
    pub under: Vec<String>,
}

impl Place {
    /// Chooses free loopback addresses.
    pub fn free() -> Place {
        let (client, peer) = (free_address(), free_address());
        Place { client, peer, arguments: Vec::new(), under: Vec::new() }
    }
}

struct Node {
    place: Place,
    data: PathBuf,
    server: Option<Server>,
    /// The flags that replace the member list, if any.
    member_flags: Option<Vec<String>>,
}

impl Cluster {
    /// Starts the voters, and waits for a leader.
    pub fn start(voters: usize) -> Cluster {
        Cluster::start_with(voters, 0, &[])
    }

    /// Like [`Cluster::start`], with learners and with further flags for every node.
    pub fn start_with(voters: usize, learners: usize, arguments: &[&str]) -> Cluster {
        let mut cluster = Cluster::prepare(voters, learners, arguments);
        (1..=voters + learners).for_each(|id| cluster.start_node(id));
        cluster.leader();
        cluster
    }

    /// Configures the nodes, but starts none.
    pub fn prepare(voters: usize, learners: usize, arguments: &[&str]) -> Cluster {
        let places = (0..voters + learners).map(|_| Place::free()).collect();
        Cluster::prepare_at(places, voters, arguments)
    }

    /// Like [`Cluster::prepare`], at the given addresses, with the voters first.
    pub fn prepare_at(places: Vec<Place>, voters: usize, arguments: &[&str]) -> Cluster {
        let directory = tempfile::tempdir().expect("a temporary directory can be made");
        let mut members = Vec::new();
        let mut nodes = Vec::new();
        for (id, place) in (1..).zip(places) {
            let flag = if id <= voters { "--member" } else { "--learner" };
            members.extend([flag.to_owned(), format!("{id}={}/{}", place.client, place.peer)]);
            let data = directory.path().join(format!("node{id}"));
            nodes.push(Node { place, data, server: None, member_flags: None });
        }
        Cluster {
            nodes,
            voters,
            members,
            arguments: arguments.iter().map(|&argument| argument.to_owned()).collect(),
            directory,
        }
    }

    /// Configures a node that will join the running ones, but does not start it.
    pub fn add_node(&mut self) -> usize {
        let id = self.nodes.len() + 1;
        let servers: Vec<&str> = self.running().map(|id| self.address(id)).collect();
        let member_flags = Some(vec!["--join".to_owned(), servers.join(",")]);
        let data = self.directory.path().join(format!("node{id}"));
        self.nodes.push(Node { place: Place::free(), data, server: None, member_flags });
        id
    }

    /// Puts a relay in front of each node's peer port, before the first start.
    pub fn relay_peers(&mut self) -> Vec<Relay> {
        let relays = self.nodes.iter_mut().map(|Node { place, .. }| {
            let listen = free_address();
            place.arguments.push(format!("--peer-listen={listen}"));
            Relay::start(&place.peer, listen)
        });
        relays.collect()
    }

    /// Omits the membership flags from a node's later starts.
    pub fn omit_member_flags(&mut self, id: usize) {
        self.nodes[id - 1].member_flags = Some(Vec::new());
    }

    /// Starts a node, for the first time or again.
    pub fn start_node(&mut self, id: usize) {
        self.start_node_with(id, &[]);
    }

    /// Restores the data of a cluster of one node with `program`, and starts the node.
    #[track_caller]
    pub fn restore(&mut self, mut program: Command, source: &Path, flags: &[&str]) {
        let member = format!("--member=1={}/{}", self.address(1), self.peer_address(1));
        program.arg("restore").arg(source).args(flags).args([&member, "--data"]);
        succeeds(program.arg(self.data(1)));
        self.start_node(1);
    }

    /// Starts a node with further flags.
    pub fn start_node_with(&mut self, id: usize, more: &[&str]) {
        let started = self.try_start(id, more);
        started.unwrap_or_else(|exit| panic!("node {id} did not start: {exit:?}"));
    }

    /// Starts a node with the binary of another release, which may fail.
    pub fn try_start_release(&mut self, id: usize, binary: &Path) -> Result<(), Exit> {
        self.try_start_release_with(id, binary, &[])
    }

    /// Starts a node with the binary of another release and further flags, which may fail.
    pub fn try_start_release_with(
        &mut self,
        id: usize,
        binary: &Path,
        more: &[&str],
    ) -> Result<(), Exit> {
        let arguments = self.arguments_of(id);
        let arguments: Vec<&str> =
            arguments.iter().map(String::as_str).chain(more.iter().copied()).collect();
        let server = Server::try_start_by(kvorum_at(binary), &self.data(id), &arguments)?;
        self.nodes[id - 1].server = Some(server);
        Ok(())
    }

    /// Starts a node, which may fail.
    pub fn try_start_node(&mut self, id: usize) -> Result<(), Exit> {
        self.try_start(id, &[])
    }

    /// Starts a node with further flags, which may fail.
    pub fn try_start_node_with(&mut self, id: usize, more: &[&str]) -> Result<(), Exit> {
        self.try_start(id, more)
    }

    fn try_start(&mut self, id: usize, more: &[&str]) -> Result<(), Exit> {
        let arguments = self.arguments_of(id);
        let arguments: Vec<&str> =
            arguments.iter().map(String::as_str).chain(more.iter().copied()).collect();
        let Node { place, data, member_flags, .. } = &self.nodes[id - 1];
        let server = match member_flags.is_some() {
            true => Server::try_start_without_listen(data, &arguments)?,
            false => Server::try_start_under(&place.under, data, &arguments)?,
        };
        self.nodes[id - 1].server = Some(server);
        Ok(())
    }

    /// Returns the arguments for a stopped node's next start.
    fn arguments_of(&self, id: usize) -> Vec<String> {
        assert!(self.nodes[id - 1].server.is_none(), "node {id} runs");
        let Node { place, member_flags, .. } = &self.nodes[id - 1];
        let mut own = vec!["--id".to_owned(), id.to_string()];
        if member_flags.is_none() {
            own.extend(["--listen".to_owned(), place.client.clone()]);
        }
        let member_flags = member_flags.as_ref().unwrap_or(&self.members);
        own.extend(member_flags.iter().chain(&self.arguments).chain(&place.arguments).cloned());
        own
    }

    /// Starts an [added](Cluster::add_node) node, and kills it once a condition holds, even if it
    /// is not ready yet.
    pub fn start_node_and_kill(&mut self, id: usize, is_time: impl FnMut() -> bool) {
        let arguments = self.arguments_of(id);
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let exit = Server::start_without_listen_and_kill(&self.data(id), &arguments, is_time);
        assert!(exit.signal.is_some(), "it has ended by itself: {exit:?}");
    }

    /// Sets a node's data directory before its first start.
    pub fn keep_data_in(&mut self, id: usize, data: PathBuf) {
        self.nodes[id - 1].data = data;
    }

    /// The data directory of a node.
    pub fn data(&self, id: usize) -> PathBuf {
        self.nodes[id - 1].data.clone()
    }

    /// Returns a running node.
    pub fn node(&self, id: usize) -> &Server {
        self.nodes[id - 1].server.as_ref().unwrap_or_else(|| panic!("node {id} does not run"))
    }

    fn node_mut(&mut self, id: usize) -> &mut Server {
        self.nodes[id - 1].server.as_mut().unwrap_or_else(|| panic!("node {id} does not run"))
    }

    /// Opens a text protocol connection to a node.
    pub fn text(&self, id: usize) -> Text {
        self.node(id).text()
    }

    /// Returns a node's client address, even if it is stopped.
    pub fn address(&self, id: usize) -> &str {
        &self.nodes[id - 1].place.client
    }

    /// Returns a node's peer address, even if it is stopped.
    pub fn peer_address(&self, id: usize) -> &str {
        &self.nodes[id - 1].place.peer
    }

    /// Returns the member list that every node is started with.
    pub fn member_list(&self) -> MemberList {
        let parse = |pair: &[String]| {
            let role = if pair[0] == "--member" { Role::Voter } else { Role::Learner };
            Member::parse(&pair[1], role).expect("a member")
        };
        MemberList::new(self.members.chunks(2).map(parse).collect()).expect("a list of members")
    }

    /// Starts a node that must fail, and waits for its exit.
    pub fn start_and_fail(&mut self, id: usize) -> Exit {
        match self.try_start(id, &[]) {
            Err(exit) => exit,
            Ok(()) => {
                let exit = self.node_mut(id).wait();
                self.nodes[id - 1].server = None;
                exit
            }
        }
    }

    /// The addresses of all nodes, as `--servers` takes them.
    pub fn servers(&self) -> String {
        let addresses: Vec<&str> =
            self.nodes.iter().map(|node| node.place.client.as_str()).collect();
        addresses.join(",")
    }

    /// Returns the running voters and learners.
    pub fn running(&self) -> impl Iterator<Item = usize> {
        (1..=self.nodes.len()).filter(|id| self.nodes[id - 1].server.is_some())
    }

    /// Waits until the nodes that run agree on one of them as the leader, and it can serve.
    pub fn leader(&self) -> usize {
        self.leader_of(&self.running().collect::<Vec<_>>())
    }

    /// Like [`Cluster::leader`], among the given nodes.
    pub fn leader_of(&self, ids: &[usize]) -> usize {
        until("the nodes agree on a leader", || {
            let mut named = ids.iter().map(|&id| self.node(id).status("leader"));
            let first = named.next().expect("a node");
            let leader = first.parse::<usize>().ok().filter(|leader| ids.contains(leader))?;
            named.all(|name| name == first).then_some(())?;
            let reply = self.text(leader).ask("GET nothing");
            // In a sharded store, another group may own that key.
            let is_foreign = reply.contains(" MOVED ") || reply.contains(" CLUSTERDOWN ");
            let is_served = reply == "NOT_FOUND" || is_foreign;
            (is_served && self.node(leader).status("role") == "leader").then_some(leader)
        })
    }

    /// Returns the running voters other than the leader.
    pub fn followers(&self) -> Vec<usize> {
        let leader = self.leader();
        self.running().filter(|&id| id != leader && id <= self.voters).collect()
    }

    /// Waits until these nodes have applied all that the leader has committed now.
    pub fn wait_until_applied(&self, ids: &[usize]) {
        let committed = self.node(self.leader()).status_number("commit");
        for &id in ids {
            self.node(id).wait_for_status("applied", |applied| applied >= committed);
        }
    }

    /// Sends SIGKILL to a node, and waits for its exit.
    pub fn kill(&mut self, id: usize) {
        self.node_mut(id).kill();
        self.nodes[id - 1].server = None;
    }

    /// Waits for a line in a node's log.
    pub fn wait_for_log(&mut self, id: usize, text: &str) {
        self.node_mut(id).wait_for_log(text);
    }

    /// Waits until a node exits by itself.
    pub fn wait_for_end(&mut self, id: usize) -> Exit {
        let exit = self.node_mut(id).wait();
        self.nodes[id - 1].server = None;
        exit
    }

    /// Waits until a node has restarted itself.
    pub fn wait_for_restart(&mut self, id: usize) {
        self.node_mut(id).next_line().expect("the node becomes ready again");
    }

    /// Sends SIGTERM to a node, and waits for its exit.
    pub fn terminate(&mut self, id: usize) -> Exit {
        let exit = self.node_mut(id).terminate();
        self.nodes[id - 1].server = None;
        exit
    }

    /// Suspends a node until [`resume`](Cluster::resume).
    pub fn pause(&self, id: usize) {
        self.node(id).pause();
    }

    pub fn resume(&self, id: usize) {
        self.node(id).resume();
    }
}

/// Prints the logs of the nodes if the test has failed.
impl Drop for Cluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let mut text = String::new();
        for (at, node) in self.nodes.iter_mut().enumerate() {
            let Some(server) = &mut node.server else { continue };
            let log = server.kill().stderr;
            let _ = writeln!(text, "-- node {} ({}) --\n{log}", at + 1, node.place.client);
        }
        eprintln!("{text}");
    }
}
