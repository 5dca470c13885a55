//! kvorum: the cluster and its workloads.

use std::error::Error;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use crate::support::generators::{Data, Load, Sample, Target, kvorum_bench, measure, preload};
use crate::support::options::Common;
use crate::support::servers::{Server, free_addresses};
use crate::{Contender, NODES, until};

/// Nodes with data of their own, gone when it is dropped.
pub struct Cluster<'a> {
    options: &'a Common,
    /// What every node is told.
    flags: Vec<String>,
    addresses: Vec<SocketAddr>,
    /// `None` after a kill.
    nodes: Vec<Option<Server>>,
    data: TempDir,
}

impl<'a> Cluster<'a> {
    /// Starts so many voters, with further flags for each, and waits until one of them leads.
    pub fn start(
        size: usize,
        flags: &[&str],
        options: &'a Common,
    ) -> Result<Cluster<'a>, Box<dyn Error>> {
        let addresses = free_addresses(2 * size);
        let (addresses, peers) = addresses.split_at(size);
        let members = addresses.iter().zip(peers).enumerate();
        let members = members.map(|(at, (client, peer))| format!("{}={client}/{peer}", at + 1));
        let members = members.flat_map(|member| ["--member".to_owned(), member]);
        let mut cluster = Cluster {
            options,
            flags: members.chain(flags.iter().map(|&flag| flag.to_owned())).collect(),
            addresses: addresses.to_vec(),
            nodes: (0..size).map(|_| None).collect(),
            data: options.data_directory()?,
        };
        (0..size).try_for_each(|node| cluster.start_node(node))?;
        cluster.leader()?;
        Ok(cluster)
    }

    /// Starts a node, for the first time or again.
    pub fn start_node(&mut self, node: usize) -> Result<(), Box<dyn Error>> {
        let mut command = Command::new(&self.options.kvorum);
        let id = (node + 1).to_string();
        command.args(["serve", "--id", &id, "--listen", &self.addresses[node].to_string()]);
        command.args(&self.flags);
        let data = self.data.path().join(format!("node{id}"));
        self.nodes[node] = Some(Server::kvorum(command, &data)?);
        Ok(())
    }

    /// Kills a node as a crash does.
    pub fn kill(&mut self, node: usize) {
        self.nodes[node] = None;
    }

    /// Waits until all nodes agree on a leader that has applied what it has committed.
    pub fn leader(&self) -> Result<usize, Box<dyn Error>> {
        until("the nodes agree on a leader", || {
            let leader = self.agreed("leader=")?;
            let index = leader.checked_sub(1).filter(|index| *index < self.nodes.len())?;
            let answer = Text::connect(self.addresses[index]).ok()?.ask("GET nothing").ok()?;
            (answer == "NOT_FOUND").then_some(index)
        })
    }

    /// Waits until no node has anything left to catch up with, which would disturb the next run.
    pub fn await_followers(&self) -> Result<(), Box<dyn Error>> {
        until("all nodes have applied the same", || self.agreed("applied=").map(drop))
    }

    /// The number behind `name` in the STATUS of all nodes, if it is the same.
    fn agreed(&self, name: &str) -> Option<usize> {
        let numbers = self.addresses.iter().map(|&address| {
            let status = Text::connect(address).ok()?.ask("STATUS").ok()?;
            status.split(' ').find_map(|word| word.strip_prefix(name)?.parse().ok())
        });
        let numbers: Vec<usize> = numbers.collect::<Option<_>>()?;
        numbers.iter().all(|number| *number == numbers[0]).then_some(numbers[0])
    }

    /// Where the other nodes serve clients.
    pub fn others(&self, node: usize) -> impl Iterator<Item = SocketAddr> {
        let addresses = self.addresses.iter().enumerate();
        addresses.filter(move |(other, _)| *other != node).map(|(_, address)| *address)
    }

    /// For the generator: some of the nodes, and the CPU time of all.
    fn target(&self, servers: &[SocketAddr]) -> Target {
        Target {
            servers: servers.to_vec(),
            pids: self.nodes.iter().flatten().map(Server::pid).collect(),
            protocol: "binary",
            wait: None,
            data: Data::default(),
        }
    }

    /// The same with the leader alone.
    pub fn at_leader(&self) -> Result<Target, Box<dyn Error>> {
        Ok(self.target(&[self.addresses[self.leader()?]]))
    }

    /// Stores all keys.
    fn preload(&self) -> Result<(), Box<dyn Error>> {
        preload(&self.at_leader()?, self.options)
    }

    /// One run of a load.
    pub fn run(&self, load: Load, target: &Target) -> Result<Sample, Box<dyn Error>> {
        let program = Command::new(&self.options.kvorum);
        measure(kvorum_bench(program, load, target, self.options), target)
    }
}

/// Durable on a majority, linearizable: the defaults; all requests go to the leader.
pub struct AtLeader<'a> {
    cluster: Cluster<'a>,
    load: Load,
}

impl<'a> AtLeader<'a> {
    /// A fresh cluster that holds all keys.
    pub fn start(load: Load, options: &'a Common) -> Result<AtLeader<'a>, Box<dyn Error>> {
        let cluster = Cluster::start(NODES, &[], options)?;
        cluster.preload()?;
        Ok(AtLeader { cluster, load })
    }
}

impl Contender for AtLeader<'_> {
    fn name(&self) -> String {
        "kvorum".to_owned()
    }

    fn measure(&self) -> Result<Sample, Box<dyn Error>> {
        self.cluster.run(self.load, &self.cluster.at_leader()?)
    }
}

/// R = 1: every node answers by itself; connections are spread over all of them.
pub struct Spread<'a> {
    clusters: Vec<Cluster<'a>>,
    protocol: &'static str,
    load: Load,
}

impl<'a> Spread<'a> {
    /// So many fresh clusters, each of which holds all keys.
    pub fn start(
        count: usize,
        size: usize,
        protocol: &'static str,
        load: Load,
        options: &'a Common,
    ) -> Result<Spread<'a>, Box<dyn Error>> {
        let start = |_| Cluster::start(size, &["--read-quorum", "1"], options);
        let clusters = (0..count).map(start).collect::<Result<Vec<_>, _>>()?;
        clusters.iter().try_for_each(Cluster::preload)?;
        Ok(Spread { clusters, protocol, load })
    }
}

impl Contender for Spread<'_> {
    fn name(&self) -> String {
        match (self.clusters.len(), self.clusters[0].addresses.len()) {
            (count, 1) => format!("{count} alone, {}", self.protocol),
            (count, size) => format!("{} nodes", count * size),
        }
    }

    fn measure(&self) -> Result<Sample, Box<dyn Error>> {
        let mut targets = self.clusters.iter().map(|cluster| cluster.target(&cluster.addresses));
        let mut target = targets.next().expect("there is a cluster");
        target.protocol = self.protocol;
        for other in targets {
            target.servers.extend(other.servers);
            target.pids.extend(other.pids);
        }
        self.clusters[0].run(self.load, &target)
    }
}

/// A connection that speaks lines.
pub struct Text(BufReader<TcpStream>);

impl Text {
    /// Connects to a node.
    pub fn connect(address: SocketAddr) -> io::Result<Text> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(10)))?;
        Ok(Text(BufReader::new(stream)))
    }

    /// The line that answers this one.
    pub fn ask(&mut self, line: &str) -> io::Result<String> {
        self.0.get_mut().write_all(format!("{line}\n").as_bytes())?;
        let mut answer = String::new();
        self.0.read_line(&mut answer)?;
        answer.truncate(answer.trim_end().len());
        Ok(answer)
    }
}
