//! Runs one scenario: a cluster, continuous client traffic, faults and the final checks.
//!
//! Scenarios run one at a time, so that they do not compete for the machine. `KVORUM_CHAOS_SECONDS`
//! repeats each with a new cluster for that long.

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::network::{CLIENT_PORT, Network, PEER_PORT, node_host, proxy_host};
use super::proxy::Proxies;
use super::traffic::Traffic;
use super::verdict;
use crate::support::cluster::{Cluster, Place};
use crate::support::disk::SmallDisk;

/// The number of replies required before the faults, and again after them.
const ANSWERS: usize = 300;

/// The kind of network between the nodes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Wires {
    /// The loopback interface, which cannot be partitioned.
    Loopback,
    /// A namespace for each node.
    Network,
    /// A namespace for each node, and a proxy for each link.
    Proxies,
}

/// The configuration of a scenario.
pub struct Plan {
    pub name: &'static str,
    pub voters: usize,
    pub learners: usize,
    pub wires: Wires,
    /// Flags for every node.
    pub arguments: &'static [&'static str],
    /// The size of each node's private disk, or `None` for a shared disk.
    pub disk_mebibytes: Option<u64>,
}

/// Long timeouts, so that CPU starvation causes no election.
pub const PATIENT: &[&str] = &["--election-timeout-ms", "600", "--heartbeat-ms", "60"];

impl Plan {
    /// Three voters on the loopback interface.
    pub fn new(name: &'static str) -> Plan {
        Plan {
            name,
            voters: 3,
            learners: 0,
            wires: Wires::Loopback,
            arguments: PATIENT,
            disk_mebibytes: None,
        }
    }

    /// Runs `play` under client traffic. It must leave all nodes running and connected. Returns
    /// whether this machine supports the scenario.
    pub fn run(&self, play: impl Fn(&mut Trial) + Sync) -> bool {
        static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
        let _turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
        let end = Instant::now() + Duration::from_secs(long_form_seconds());
        loop {
            if let Err(reason) = self.run_once(&play) {
                self.skip(&reason);
                return false;
            }
            if Instant::now() >= end {
                return true;
            }
        }
    }

    fn run_once(&self, play: &(impl Fn(&mut Trial) + Sync)) -> Result<(), String> {
        let network = match self.wires {
            Wires::Loopback => None,
            Wires::Network | Wires::Proxies => Some(Network::new(self.voters + self.learners)?),
        };
        let disks = (0..self.voters + self.learners)
            .filter_map(|_| self.disk_mebibytes)
            .map(SmallDisk::try_new)
            .collect::<Result<Vec<_>, _>>()?;
        match &network {
            None => self.act(None, disks, play),
            Some(network) => network.hub().inside(|| self.act(Some(network), disks, play)),
        }
        Ok(())
    }

    fn act(&self, network: Option<&Network>, disks: Vec<SmallDisk>, play: &impl Fn(&mut Trial)) {
        let began = Instant::now();
        let proxies =
            (self.wires == Wires::Proxies).then(|| Proxies::start(self.voters + self.learners));
        let secret = tempfile::NamedTempFile::new().expect("a file can be made");
        writeln!(secret.as_file(), "a secret of the nodes under test").expect("it can be written");
        let places = 1..=self.voters + self.learners;
        let places = places.map(|id| self.place(id, network, secret.path())).collect();
        let mut cluster = Cluster::prepare_at(places, self.voters, self.arguments);
        for (id, disk) in (1..).zip(&disks) {
            cluster.keep_data_in(id, disk.path().join("data"));
        }
        let nodes = 1..=self.voters + self.learners;
        nodes.clone().for_each(|id| cluster.start_node(id));
        let leader = cluster.leader();
        let term = cluster.node(leader).status_number("term");
        let traffic = Traffic::start(nodes.map(|id| cluster.address(id).to_owned()).collect());
        let mut trial = Trial { traffic, cluster, proxies, network, disks, notes: String::new() };
        trial.traffic.answers(ANSWERS);
        play(&mut trial);
        trial.traffic.answers(ANSWERS);
        let figures = trial.traffic.stop();
        let leader = trial.cluster.leader();
        let elections = trial.cluster.node(leader).status_number("term") - term;
        verdict::judge(&mut trial);
        report(&format!(
            "{}: {} answers, {} refusals, {} open, {elections} elections, longest outage {} ms, \
             {:.1} s{}",
            self.name,
            figures.answered,
            figures.refused,
            figures.open,
            figures.longest_outage.as_millis(),
            began.elapsed().as_secs_f64(),
            trial.notes
        ));
    }

    fn place(&self, id: usize, network: Option<&Network>, secret: &Path) -> Place {
        // The nodes die with this process.
        let mut under = ["setpriv", "--pdeathsig", "KILL"].map(str::to_owned).to_vec();
        let Some(network) = network else { return Place { under, ..Place::free() } };
        under.extend(["nsenter".to_owned(), format!("--net={}", network.node(id).path())]);
        let own = format!("{}:{PEER_PORT}", node_host(id));
        let peer = match self.wires {
            Wires::Proxies => format!("{}:{PEER_PORT}", proxy_host(id)),
            _ => own.clone(),
        };
        let secret = secret.to_str().expect("UTF-8");
        let arguments =
            ["--cluster-secret-file", secret, "--peer-listen", &own, "--protected-mode=false"];
        Place {
            client: format!("{}:{CLIENT_PORT}", node_host(id)),
            peer,
            arguments: arguments.map(str::to_owned).to_vec(),
            under,
        }
    }

    /// Reports the scenario as skipped.
    fn skip(&self, reason: &str) {
        SKIPPED.fetch_add(1, Relaxed);
        report(&format!("SKIPPED {}: this machine does not allow it: {reason}", self.name));
    }
}

/// Scenarios that were not tested.
static SKIPPED: AtomicUsize = AtomicUsize::new(0);

/// Prints a line that the test harness does not swallow.
fn report(line: &str) {
    static REPORTED: AtomicUsize = AtomicUsize::new(0);
    let (reported, skipped) = (REPORTED.fetch_add(1, Relaxed) + 1, SKIPPED.load(Relaxed));
    let _ = writeln!(std::io::stderr(), "chaos {reported} ({skipped} skipped): {line}");
}

fn long_form_seconds() -> u64 {
    let seconds = std::env::var("KVORUM_CHAOS_SECONDS").ok();
    seconds.map_or(0, |seconds| seconds.parse().expect("KVORUM_CHAOS_SECONDS is a number"))
}

/// A running scenario.
pub struct Trial<'a> {
    // Dropped in this order.
    pub traffic: Traffic,
    pub cluster: Cluster,
    proxies: Option<Proxies>,
    network: Option<&'a Network>,
    disks: Vec<SmallDisk>,
    notes: String,
}

impl Trial<'_> {
    pub fn network(&self) -> &Network {
        self.network.expect("the plan asks for one")
    }

    pub fn proxies(&self) -> &Proxies {
        self.proxies.as_ref().expect("the plan asks for them")
    }

    /// The disk of a node.
    pub fn disk(&self, id: usize) -> &SmallDisk {
        &self.disks[id - 1]
    }

    /// Adds something to the line that is printed at the end.
    pub fn note(&mut self, words: &str) {
        write!(self.notes, "; {words}").expect("a String takes everything");
    }
}
