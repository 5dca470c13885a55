//! The command line of `kvorum bench`.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::ArgPredicate;
use kvorum_client::Options;
use kvorum_protocol::Quorum;

use super::sizes::ValueSizes;

/// Measure a server: closed loop, or open loop at a fixed rate.
///
/// One thread drives all connections. Closed loop (the default): each connection sends a window of
/// --pipeline requests, waits for all its replies, and sends the next, as redis-benchmark does.
/// Open loop (--rate): requests are due at fixed times, and latency counts from then, however late
/// the server lets them be sent.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Where to connect; connections are spread over the servers. In the binary protocol a mix with
    /// writes goes to the leader, wherever in the cluster of these servers that is
    #[arg(long, env = "KVORUM_SERVERS", hide_env_values = true)]
    #[arg(value_name = "HOST:PORT", value_delimiter = ',', default_value = "127.0.0.1:6379")]
    pub servers: Vec<String>,

    /// The servers are one cluster: connect to its leader, go where leadership goes, and count what
    /// is lost on the way instead of ending. Binary protocol only. Always so for a mix with writes,
    /// unless the only server that is named leads
    #[arg(long)]
    pub follow: bool,

    /// With --follow: reads go to all servers alike, writes to the leader. Each connection then
    /// either reads or writes, as many of each as the mix says
    #[arg(long, requires = "follow")]
    pub spread_reads: bool,

    /// R of the reads, in the binary protocol: 1 is answered from local state [default: the
    /// servers']
    #[arg(long, value_name = "majority|N", value_parser = read_quorum)]
    pub read_quorum: Option<Quorum>,

    /// What to speak; resp also measures Redis and its relatives
    #[arg(long, value_enum, default_value_t = Protocol::Binary)]
    pub protocol: Protocol,

    /// Measure these servers too, in turns with --servers: A B B A and so on, where --servers are A
    /// and these are B. Both get the same work, over the same TLS and login. Tells the ratios A / B
    /// of the rates and of the server CPU in each round; a request that fails ends the run
    #[arg(
        long, value_name = "HOST:PORT", value_delimiter = ',',
        conflicts_with_all = ["follow", "timeline", "svg"]
    )]
    pub beside: Vec<String>,

    /// What to speak with --beside, resp for a Redis [default: that of --protocol]
    #[arg(long, value_enum, value_name = "PROTOCOL", requires = "beside")]
    pub beside_protocol: Option<Protocol>,

    /// With --beside: how often each side has its turn
    #[arg(
        long, value_name = "N", default_value_t = 7, requires = "beside",
        value_parser = clap::value_parser!(u16).range(1..)
    )]
    pub rounds: u16,

    /// How many connections to open
    #[arg(short, long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..))]
    pub connections: u16,

    /// The most requests in flight on a connection
    #[arg(
        short, long, default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=65_536)
    )]
    pub pipeline: u32,

    /// Send a request for every reply at once, instead of a window when the whole last one is
    /// answered
    #[arg(long)]
    pub refill: bool,

    /// RESP: end every window that writes with a WAIT for so many replicas; its writes are done
    /// when that is answered, and have failed when it counts fewer
    #[arg(
        long, value_name = "REPLICAS", conflicts_with_all = ["refill", "rate"],
        value_parser = clap::value_parser!(u8).range(1..)
    )]
    pub wait: Option<u8>,

    /// How many keys there are
    #[arg(
        long, value_name = "KEYS", default_value_t = 1_000_000,
        value_parser = clap::value_parser!(u32).range(1..)
    )]
    pub key_space: u32,

    /// How keys are drawn; zipf has the exponent 0.99 of YCSB, its popular keys scattered
    #[arg(long, value_enum, default_value_t = Distribution::Uniform)]
    pub distribution: Distribution,

    /// Length of each key
    #[arg(
        long, value_name = "BYTES", default_value_t = 16,
        value_parser = clap::value_parser!(u16).range(1..)
    )]
    pub key_bytes: u16,

    /// Length of each value; of several lengths with weights, as in 100:90,10000:9,1000000:1, each
    /// key keeps one
    #[arg(long, value_name = "BYTES[:WEIGHT],...", default_value = "100")]
    pub value_bytes: ValueSizes,

    /// Weight of GET in the mix [default without any weight: --get 90 --set 10]
    #[arg(long, value_name = "WEIGHT")]
    pub get: Option<u16>,

    /// Weight of SET in the mix
    #[arg(long, value_name = "WEIGHT")]
    pub set: Option<u16>,

    /// Weight of DELETE in the mix
    #[arg(long, value_name = "WEIGHT")]
    pub delete: Option<u16>,

    /// Store a value under every key first
    #[arg(long)]
    pub preload: bool,

    /// Open loop: so many requests a second over all connections
    #[arg(long, value_name = "PER_SECOND", value_parser = clap::value_parser!(u32).range(1..))]
    pub rate: Option<u32>,

    /// Open loop: spin instead of sleeping between requests, for exact send times without the delay
    /// of being woken; always so above 20000 a second
    #[arg(long, requires = "rate")]
    pub spin: bool,

    /// How long to measure, after the warm-up; with --beside: each time, and 2 is the default
    #[arg(
        long, value_name = "S", default_value = "10", value_parser = seconds,
        default_value_if("beside", ArgPredicate::IsPresent, "2")
    )]
    pub seconds: Duration,

    /// How long to run before the measurement begins
    #[arg(long, value_name = "S", default_value = "1", value_parser = seconds)]
    pub warmup_seconds: Duration,

    /// Measure so many requests instead of a time
    #[arg(long, value_name = "COUNT", conflicts_with = "seconds")]
    pub requests: Option<u64>,

    /// Names the sequence of operations and keys
    #[arg(long, default_value_t = 1)]
    pub seed: u64,

    /// Count a GET as failed when its value is not the one that this program stores under the key
    #[arg(long)]
    pub check: bool,

    /// Process whose CPU time to measure [default: whoever listens at a loopback address]
    #[arg(long, value_name = "PID")]
    pub server_pid: Vec<u32>,

    /// The same for the servers of --beside
    #[arg(long, value_name = "PID", requires = "beside")]
    pub beside_pid: Vec<u32>,

    /// Tell what was done in each interval of this length, and who led
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u32).range(1..=3_600_000))]
    pub timeline: Option<u32>,

    /// Draw the timeline; intervals of 100 ms unless --timeline says otherwise
    #[arg(long, value_name = "FILE")]
    pub svg: Option<PathBuf>,

    /// Print one JSON object on standard output instead of a table
    #[arg(long)]
    pub json: bool,

    /// No progress on standard error
    #[arg(short, long)]
    pub quiet: bool,

    /// How the servers are reached: what counts is TLS and the login.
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

/// A protocol to speak.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Protocol {
    /// Checksummed frames (`protocol/SPEC.md`); the checksum of every reply is verified.
    Binary,
    /// Lines, as for netcat.
    Text,
    /// RESP2.
    Resp,
}

impl Protocol {
    /// As on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Protocol::Binary => "binary",
            Protocol::Text => "text",
            Protocol::Resp => "resp",
        }
    }
}

/// How often each key is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Distribution {
    /// All alike.
    Uniform,
    /// A few keys most of the time.
    Zipf,
}

impl Distribution {
    /// As on the command line.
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
        Quorum::All => Err("is not 'majority' or a number of voters"),
        quorum => Ok(quorum),
    }
}

/// A time of up to a day, in seconds, with a fraction if need be.
fn seconds(word: &str) -> Result<Duration, &'static str> {
    let number: f64 = word.parse().map_err(|_| "is not a number of seconds")?;
    if !(0.0..=86_400.0).contains(&number) {
        return Err("is not between 0 and 86400 seconds");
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
    fn the_sides_of_a_comparison_are_asked_what_their_protocols_have() {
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
    fn times_may_have_a_fraction_and_must_make_sense() {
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
