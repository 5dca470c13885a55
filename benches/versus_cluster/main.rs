//! Compares three kvorum nodes, three etcd nodes and a Redis with two replicas:
//! `cargo bench --bench versus_cluster`.
//!
//! All nodes and the generator share the cores, without pinning. Each row starts and fills fresh
//! clusters, then alternates between them (A B A B ...), so that drift in machine speed affects all
//! equally. The table shows medians of the results and of the ratios of adjacent runs. `-- --quick`
//! gives a short run, `-- --only set-50x16` selects rows, and `-- --help` lists the other options.
//! Nothing is asserted: each row ends with `pass` or `short`.

mod etcd;
mod failover;
mod kvorum_cluster;
mod large;
mod redis;
mod rows;
#[path = "../support/mod.rs"]
mod support;
mod table;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use clap::Parser;
use clap::builder::PossibleValuesParser;

use rows::{Peer, ROWS, Row, Work};
use support::bare::{Bare, Exchange};
use support::generators::{Data, Load, Sample, kvorum_bench, measure};
use support::options::{Common, Interrupt};
use table::Results;

/// Nodes of every cluster.
const NODES: usize = 3;

/// How long a cluster may take to agree on a leader. Far above what any of them takes.
const PATIENCE: Duration = Duration::from_secs(60);

/// Compares clusters.
#[derive(Debug, clap::Parser)]
struct Options {
    /// Rows to measure [default: all]
    #[arg(
        long, value_name = "ROW", value_delimiter = ',',
        value_parser = PossibleValuesParser::new(ROWS.map(|row| row.name))
    )]
    only: Vec<String>,

    /// How often each leader is killed
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..))]
    kills: u32,

    /// etcd
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,

    #[command(flatten)]
    common: Common,
}

impl Options {
    fn kills(&self) -> u32 {
        if self.common.quick { 1 } else { self.kills }
    }
}

fn main() -> ExitCode {
    let options = Options::parse();
    options.common.run("versus_cluster", |interrupt| {
        table::print_header(&options);
        // Before anything runs beside it.
        let generator = etcd::build_generator()?;
        let stand = Stand { options: &options, interrupt, generator: &generator };
        for row in &ROWS {
            if options.only.is_empty() || options.only.iter().any(|name| name == row.name) {
                match stand.measure(row) {
                    Ok(()) => {}
                    // Such as a leader that lost its office in the middle of a run.
                    Err(error) => println!("{}: not measured: {error}", row.name),
                }
                interrupt.check()?;
            }
        }
        Ok(())
    })
}

/// One of the clusters that a row compares, under its load.
trait Contender {
    /// For the table.
    fn name(&self) -> String;

    /// One run.
    fn measure(&self) -> Result<Sample, Box<dyn Error>>;
}

/// Bare servers: what the machine allows.
struct BareCluster<'a> {
    leader: Bare,
    load: Load,
    common: &'a Common,
}

impl Contender for BareCluster<'_> {
    fn name(&self) -> String {
        self.leader.name.to_owned()
    }

    fn measure(&self) -> Result<Sample, Box<dyn Error>> {
        let target = &self.leader.target;
        let program = Command::new(&self.common.kvorum);
        measure(kvorum_bench(program, self.load, target, self.common), target)
    }
}

/// What all rows need.
struct Stand<'a> {
    options: &'a Options,
    interrupt: &'a Interrupt,
    /// The load generator for etcd.
    generator: &'a Path,
}

impl Stand<'_> {
    fn measure(&self, row: &Row) -> Result<(), Box<dyn Error>> {
        let common = &self.options.common;
        match row.work {
            Work::Throughput { load, against, .. } => {
                let mut contenders: Vec<Box<dyn Contender + '_>> =
                    vec![Box::new(kvorum_cluster::AtLeader::start(load, common)?)];
                for (peer, _) in against {
                    contenders.push(match peer {
                        Peer::Redis => Box::new(redis::AtPrimary::start(load, common)?),
                        Peer::Etcd(work) => {
                            Box::new(etcd::AtLeader::start(*work, self.generator, self.options)?)
                        }
                    });
                }
                if load.pipeline == 1 {
                    let exchange = Exchange::of_bench(load.kind, Data::default());
                    for leader in Bare::start_each(&exchange, NODES - 1, None, common)? {
                        contenders.push(Box::new(BareCluster { leader, load, common }));
                    }
                }
                table::print_throughput(row, &self.in_turns(&contenders)?);
            }
            Work::Large { value_bytes, in_flight_bytes } => {
                println!("{}", row.title);
                large::compare(value_bytes, in_flight_bytes, common, self.interrupt)?;
            }
            Work::Spread { load, .. } => {
                // Lone nodes share the cores and caches as a cluster does, and replicate nothing.
                // Only over RESP does the generator take servers of several clusters.
                let sides =
                    [(1, NODES, "binary"), (1, 1, "binary"), (NODES, 1, "resp"), (1, 1, "resp")];
                let mut contenders: Vec<Box<dyn Contender + '_>> = Vec::new();
                for (count, size, protocol) in sides {
                    let side = kvorum_cluster::Spread::start(count, size, protocol, load, common)?;
                    contenders.push(Box::new(side));
                }
                table::print_spread(row, &self.in_turns(&contenders)?);
            }
            Work::Failover { .. } => {
                let mut kvorum = kvorum_cluster::Cluster::start(NODES, &[], common)?;
                let mut etcd = etcd::Cluster::start(self.options)?;
                let mut gaps = [Vec::new(), Vec::new()];
                for _ in 0..self.options.kills() {
                    gaps[0].push(failover::of_kvorum(&mut kvorum)?);
                    gaps[1].push(failover::of_etcd(&mut etcd, self.generator)?);
                    self.interrupt.check()?;
                }
                table::print_failover(row, &gaps);
            }
        }
        Ok(())
    }

    /// Runs the contenders one after the other, again and again.
    fn in_turns(
        &self,
        contenders: &[Box<dyn Contender + '_>],
    ) -> Result<Vec<Results>, Box<dyn Error>> {
        let names = contenders.iter().map(|contender| contender.name());
        let mut results: Vec<_> = names.map(|name| Results { name, samples: Vec::new() }).collect();
        for _ in 0..self.options.common.runs() {
            for (contender, Results { name, samples }) in contenders.iter().zip(&mut results) {
                self.interrupt.check()?;
                let sample = contender.measure().map_err(|error| format!("{name}: {error}"))?;
                samples.push(sample);
            }
        }
        Ok(results)
    }
}

/// Looks again and again until there is something to see: what the nodes of a cluster do among
/// themselves they announce to nobody.
fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> Result<T, Box<dyn Error>> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(found) = look() {
            return Ok(found);
        }
        if Instant::now() > deadline {
            return Err(format!("in vain: {what}").into());
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}
