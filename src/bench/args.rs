//! The command line of `kvorum bench`.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::ArgPredicate;
use kvorum_client::Options;
use kvorum_protocol::Quorum;

use super::sizes::ValueSizes;

/// Measure the throughput and latency of a server
///
/// One thread drives all connections. In a closed loop (the default), each connection sends a batch
/// of --pipeline requests and waits for all replies before the next batch, as redis-benchmark does.
/// In an open loop (--rate), requests are scheduled at fixed times, and latency is measured from
/// the scheduled time, even if the server delays sending.
///
/// The benchmark overwrites the keys that it uses, and leaves them on the server. It connects only
/// over TCP. In a sharded store, the connections are spread over the leaders, at least one for each
/// group, and each sends only the keys of its group. A MOVED stops the run.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Comma-separated addresses or redis:// URLs; connections are spread over them. A workload
    /// that writes, preloads or has --command goes to the leader of their cluster
    #[arg(long, env = "KVORUM_SERVERS", hide_env_values = true)]
    #[arg(value_name = "HOST:PORT", value_delimiter = ',', default_value = "127.0.0.1:6379")]
    pub servers: Vec<String>,

    /// Treat the servers as one cluster: follow the leader, and count failed requests instead of
    /// stopping. Binary protocol only; implied by a workload with writes, unless the only given
    /// server is the leader
    #[arg(long)]
    pub follow: bool,

    /// With --follow: spread reads over all servers, and send writes to the leader. Each connection
    /// then only reads or only writes, in the proportion of the workload
    #[arg(long, requires = "follow")]
    pub spread_reads: bool,

    /// Read quorum R, for the binary protocol; 1 reads local state [default: the server's]
    #[arg(long, value_name = "majority|N", value_parser = read_quorum)]
    pub read_quorum: Option<Quorum>,

    /// The protocol; resp also works with Redis and compatible servers
    #[arg(long, value_enum, default_value_t = Protocol::Binary)]
    pub protocol: Protocol,

    /// Compare --servers (A) with these servers (B), in the order A B B A and so on. Both get the
    /// same workload, TLS settings and credentials. Reports the ratios A / B of throughput and
    /// server CPU time; a failed request stops the run
    ///
    /// The report has the median, minimum and maximum of each ratio; --json includes every round.
    /// If a side is a cluster, list all its nodes, so that the CPU time of each is counted.
    #[arg(
        long, value_name = "HOST:PORT", value_delimiter = ',',
        conflicts_with_all = ["follow", "timeline", "svg"]
    )]
    pub beside: Vec<String>,

    /// The protocol for --beside; use resp for Redis [default: the same as --protocol]
    #[arg(long, value_enum, value_name = "PROTOCOL", requires = "beside")]
    pub beside_protocol: Option<Protocol>,

    /// With --beside: the number of rounds per side
    #[arg(
        long, value_name = "N", default_value_t = 7, requires = "beside",
        value_parser = clap::value_parser!(u16).range(1..)
    )]
    pub rounds: u16,

    /// Number of connections
    #[arg(short, long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..))]
    pub connections: u16,

    /// Maximum number of requests in flight per connection
    #[arg(
        short = 'P', long, default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=65_536)
    )]
    pub pipeline: u32,

    /// Send a new request after each reply, instead of waiting for the whole batch
    #[arg(long)]
    pub refill: bool,

    /// RESP only: end each batch that has writes with a WAIT for this many replicas. Its writes
    /// complete when WAIT returns, and fail if it reports fewer replicas
    #[arg(
        long, value_name = "REPLICAS", conflicts_with_all = ["refill", "rate"],
        value_parser = clap::value_parser!(u8).range(1..)
    )]
    pub wait: Option<u8>,

    /// Number of distinct keys
    #[arg(
        long, value_name = "KEYS", default_value_t = 1_000_000,
        value_parser = clap::value_parser!(u32).range(1..)
    )]
    pub key_space: u32,

    /// Key distribution; zipf uses YCSB's exponent of 0.99, with the popular keys scattered
    #[arg(long, value_enum, default_value_t = Distribution::Uniform)]
    pub distribution: Distribution,

    /// Key size
    #[arg(
        long, value_name = "BYTES", default_value_t = 16,
        value_parser = clap::value_parser!(u16).range(1..)
    )]
    pub key_bytes: u16,

    /// Value size, or weighted sizes such as 100:90,10000:9,1000000:1; each key always gets the
    /// same size
    #[arg(long, value_name = "BYTES[:WEIGHT],...", default_value = "100")]
    pub value_bytes: ValueSizes,

    /// Weight of GET in the workload [default without any weight: --get 90 --set 10]
    #[arg(long, value_name = "WEIGHT")]
    pub get: Option<u16>,

    /// Weight of SET in the workload
    #[arg(long, value_name = "WEIGHT")]
    pub set: Option<u16>,

    /// Weight of DELETE in the workload
    #[arg(long, value_name = "WEIGHT")]
    pub delete: Option<u16>,

    /// RESP only: give each key that is set this TTL
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..))]
    pub ttl: Option<u32>,

    /// RESP only: use the keys as queues, with LPUSH in place of SET and RPOP in place of GET
    #[arg(long, conflicts_with_all = ["ttl", "follow"])]
    pub queue: bool,

    /// Set every key before the measurement
    #[arg(long)]
    pub preload: bool,

    /// Use an open loop with this many requests per second, over all connections
    #[arg(long, value_name = "PER_SECOND", value_parser = clap::value_parser!(u32).range(1..))]
    pub rate: Option<u32>,

    /// Open loop: busy-wait between requests instead of sleeping, for exact send times; implied
    /// above 20000 requests per second
    #[arg(long, requires = "rate")]
    pub spin: bool,

    /// Duration of the measurement, after the warm-up; with --beside, of each round (default 2)
    #[arg(
        long, value_name = "S", default_value = "10", value_parser = seconds,
        default_value_if("beside", ArgPredicate::IsPresent, "2")
    )]
    pub seconds: Duration,

    /// Duration of the warm-up
    #[arg(long, value_name = "S", default_value = "1", value_parser = seconds)]
    pub warmup_seconds: Duration,

    /// Measure this many requests instead of a fixed duration
    #[arg(long, value_name = "COUNT", conflicts_with = "seconds")]
    pub requests: Option<u64>,

    /// Random seed for the sequence of operations and keys
    #[arg(long, default_value_t = 1)]
    pub seed: u64,

    /// Count a GET as failed if its value is not the one that this program stores for the key
    #[arg(long)]
    pub check: bool,

    /// Server process whose CPU time is measured [default: the process that listens on the address,
    /// if that is on loopback]
    #[arg(long, value_name = "PID")]
    pub server_pid: Vec<u32>,

    /// Like --server-pid, for the servers of --beside
    #[arg(long, value_name = "PID", requires = "beside")]
    pub beside_pid: Vec<u32>,

    /// Report the results and the leader for each interval of this length
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u32).range(1..=3_600_000))]
    pub timeline: Option<u32>,

    /// Write the timeline as an SVG chart; intervals are 100 ms unless --timeline is given
    #[arg(long, value_name = "FILE")]
    pub svg: Option<PathBuf>,

    /// Print one JSON object on standard output instead of a table
    #[arg(long)]
    pub json: bool,

    /// Do not print progress on standard error
    #[arg(short, long)]
    pub quiet: bool,

    /// The TLS settings and credentials. The other options are ignored.
    #[arg(skip)]
    pub access: Options,
}

impl Args {
    /// Returns the arguments for each side of a comparison. A protocol-specific option applies only
    /// to a side that uses that protocol.
    pub(crate) fn sides(&self) -> [Args; 2] {
        let side = |servers: &[String], server_pid: &[u32], protocol| Args {
            servers: servers.to_vec(),
            server_pid: server_pid.to_vec(),
            protocol,
            wait: self.wait.filter(|_| protocol == Protocol::Resp),
            read_quorum: self.read_quorum.filter(|_| protocol == Protocol::Binary),
            ..self.clone()
        };
        let [a, b] = self.protocols();
        [side(&self.servers, &self.server_pid, a), side(&self.beside, &self.beside_pid, b)]
    }

    /// Returns the protocol of each side. Both are equal unless `--beside-protocol` is set.
    pub(crate) fn protocols(&self) -> [Protocol; 2] {
        [self.protocol, self.beside_protocol.unwrap_or(self.protocol)]
    }
}

/// A client protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Protocol {
    /// Checksummed frames (`protocol/SPEC.md`); the checksum of every reply is verified.
    Binary,
    /// The line-based text protocol.
    Text,
    /// RESP2.
    Resp,
}

impl Protocol {
    /// Returns the name used on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Protocol::Binary => "binary",
            Protocol::Text => "text",
            Protocol::Resp => "resp",
        }
    }
}

/// The distribution of requests over the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Distribution {
    /// Every key is equally likely.
    Uniform,
    /// A few keys get most requests.
    Zipf,
}

impl Distribution {
    /// Returns the name used on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Distribution::Uniform => "uniform",
            Distribution::Zipf => "zipf",
        }
    }
}

/// Parses a read quorum, for which `all` is not allowed.
fn read_quorum(word: &str) -> Result<Quorum, &'static str> {
    match word.parse()? {
        Quorum::All => Err("expected 'majority' or a number of voters"),
        quorum => Ok(quorum),
    }
}

/// Parses a duration of up to a day, in seconds with an optional fraction.
fn seconds(word: &str) -> Result<Duration, &'static str> {
    let number: f64 = word.parse().map_err(|_| "expected a number of seconds")?;
    if !(0.0..=86_400.0).contains(&number) {
        return Err("expected 0 to 86400 seconds");
    }
    Ok(Duration::from_secs_f64(number))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(clap::Parser)]
    struct Command {
        #[command(flatten)]
        args: Args,
    }

    #[test]
    fn the_defaults_are_those_of_the_help_text() {
        let args = Command::parse_from(["bench"]).args;
        assert_eq!(args.servers, ["127.0.0.1:6379"]);
        assert_eq!((args.connections, args.pipeline), (50, 1));
        assert_eq!(args.seconds, Duration::from_secs(10));
        assert_eq!((args.get, args.set, args.delete), (None, None, None));
    }

    #[test]
    fn each_side_gets_only_the_options_of_its_protocol() {
        let flags = "bench --servers a:1 --beside b:1,c:1 --beside-protocol resp --beside-pid 7 \
                     --wait 1 --read-quorum 1 --pipeline 5";
        let args = Command::parse_from(flags.split_ascii_whitespace()).args;
        assert_eq!((args.seconds, args.rounds), (Duration::from_secs(2), 7));
        let [a, b] = args.sides();
        assert_eq!(
            (a.servers, a.protocol, a.server_pid),
            (vec!["a:1".into()], Protocol::Binary, vec![])
        );
        assert_eq!((a.wait, a.read_quorum, a.pipeline), (None, Some(Quorum::Count(1)), 5));
        assert_eq!(
            (b.servers, b.protocol, b.server_pid),
            (vec!["b:1".into(), "c:1".into()], Protocol::Resp, vec![7])
        );
        assert_eq!((b.wait, b.read_quorum, b.pipeline), (Some(1), None, 5));
    }

    #[test]
    fn durations_may_be_fractional_and_are_validated() {
        assert_eq!(seconds("0.5"), Ok(Duration::from_millis(500)));
        assert_eq!(seconds("0"), Ok(Duration::ZERO));
        for word in ["-1", "nan", "inf", "1e9", "x", ""] {
            assert!(seconds(word).is_err(), "{word}");
        }
    }

    #[test]
    fn contradictions_are_refused() {
        for words in [
            &["bench", "--requests", "5", "--seconds", "5"][..],
            &["bench", "--connections", "0"],
            &["bench", "--pipeline", "0"],
            &["bench", "--rate", "0"],
            &["bench", "--key-space", "0"],
            &["bench", "--wait", "0"],
            &["bench", "--wait", "1", "--refill"],
            &["bench", "--wait", "1", "--rate", "5"],
            &["bench", "--spread-reads"],
            &["bench", "--read-quorum", "all"],
            &["bench", "--timeline", "0"],
            &["bench", "--rounds", "3"],
            &["bench", "--beside-protocol", "resp"],
            &["bench", "--beside-pid", "1"],
            &["bench", "--beside", "a:1", "--rounds", "0"],
            &["bench", "--beside", "a:1", "--follow"],
            &["bench", "--beside", "a:1", "--timeline", "100"],
            &["bench", "--beside", "a:1", "--svg", "a.svg"],
        ] {
            assert!(Command::try_parse_from(words).is_err(), "{words:?}");
        }
        let servers = Command::parse_from(["bench", "--servers", "a:1,b:2"]).args.servers;
        assert_eq!(servers, ["a:1", "b:2"]);
    }
}
