//! Expiry of a million keys within one second: `cargo bench --bench endings`.
//!
//! One node with `--fsync always` holds another million keys without a TTL. 50 connections write
//! those at full speed, while GETs arrive at a fixed rate. The GETs are measured for one second
//! without expiry and for the second with it. `-- --quick` gives a short run.

#[path = "support/mod.rs"]
mod support;

use std::error::Error;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, ExitCode, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use clap::Parser;

use support::options::{Common, Interrupt};
use support::servers::{Process, Server, number, report};
use support::stats::median;

/// The number of keys that expire.
const ENDING: usize = 1_000_000;

/// All their deadlines are within so much.
const SPREAD: Duration = Duration::from_secs(1);

/// From the first of them being stored to the first deadline: for storing them, and for the second
/// in which no key expires.
const LEAD: Duration = Duration::from_secs(9);

/// How long a generator runs before it measures, and about how long it takes to start.
const WARMUP: Duration = Duration::from_millis(300);
const STARTUP: Duration = Duration::from_millis(20);

/// The longest turn that the goal allows.
const TURN_MAX_S: f64 = 0.001;

/// Measures reads while keys expire.
#[derive(Debug, Parser)]
struct Arguments {
    #[command(flatten)]
    common: Common,
}

/// One second of GETs.
#[derive(Clone, Copy, Debug)]
struct Second {
    /// Latencies in microseconds: p50, p99, p99.9 and the longest.
    latencies_us: [f64; 4],
    /// How many keys have ended.
    ended: f64,
    /// Turns of the server's loop.
    turns: f64,
    /// Those that took longer than the goal.
    long_turns: f64,
    /// No turn took longer: the end of a bucket of the metrics.
    turn_max_s: f64,
    /// How often a thread beside the server, which only sleeps, was late by more than the goal.
    stalls: u32,
}

fn main() -> ExitCode {
    let Arguments { common } = Arguments::parse();
    common.run("endings", |interrupt| compare(&common, interrupt))
}

fn compare(common: &Common, interrupt: &Interrupt) -> Result<(), Box<dyn Error>> {
    let directory = common.data_directory()?;
    let http: SocketAddr = kvorum_test_support::ports::free_address().parse()?;
    let mut command = Command::new(&common.kvorum);
    command.args(["serve", "--listen", "127.0.0.1:0", "--http-listen", &http.to_string()]);
    let server = Server::kvorum(command, &directory.path().join("data"))?;
    server.preload()?;
    println!(
        "{:<8}{:>9}{:>9}{:>9}{:>9}{:>12}{:>9}{:>12}{:>14}{:>16}",
        "GET, us",
        "p50",
        "p99",
        "p99.9",
        "longest",
        "keys ended",
        "turns",
        "over 1 ms",
        "none over ms",
        "machine stalls"
    );
    let mut seconds = Vec::new();
    for _ in 0..common.runs() {
        interrupt.check()?;
        let pair = measure(&server, http)?;
        print_second("before", &pair[0]);
        print_second("while", &pair[1]);
        seconds.push(pair);
    }
    let middle = |of: fn(&[Second; 2]) -> f64| median(seconds.iter().map(of));
    println!(
        "medians: p99.9 {:.0} us before and {:.0} us while keys expire, {:.2} times as much",
        middle(|pair| pair[0].latencies_us[2]),
        middle(|pair| pair[1].latencies_us[2]),
        middle(|pair| pair[1].latencies_us[2] / pair[0].latencies_us[2])
    );
    Ok(())
}

fn print_second(name: &str, second: &Second) {
    let [p50, p99, p999, longest] = second.latencies_us;
    let Second { turns, long_turns, turn_max_s, .. } = second;
    print!("{name:<8}{p50:>9.0}{p99:>9.0}{p999:>9.0}{longest:>9.0}{:>12}", second.ended);
    println!("{turns:>9}{long_turns:>12}{:>14}{:>16}", turn_max_s * 1e3, second.stalls);
}

/// Measures a second before the keys expire, and the second in which they do.
fn measure(server: &Server, http: SocketAddr) -> Result<[Second; 2], Box<dyn Error>> {
    let first = SystemTime::now() + LEAD;
    store(server.address(), first)?;
    let mut writers = bench(server);
    writers.args(["--set", "1", "--seconds", "60"]).stdout(Stdio::null());
    let writers = Process::spawn(&mut writers)?;
    let before = gets(server, http)?;
    let left = (first - WARMUP - STARTUP).duration_since(SystemTime::now());
    sleep(left.map_err(|_| "this machine is too slow: keys end before the measurement")?);
    let during = gets(server, http)?;
    drop(writers);
    // The next run begins when all are gone.
    while Counters::read(http)?.ended % ENDING as f64 > 0.0 {
        sleep(Duration::from_millis(10));
    }
    Ok([before, during])
}

/// Stores the keys that expire, the first of them at `first`.
fn store(address: SocketAddr, first: SystemTime) -> Result<(), Box<dyn Error>> {
    const WINDOW: usize = 10_000;
    const OK: &[u8] = b"+OK\r\n";
    let first_ms = first.duration_since(UNIX_EPOCH)?.as_millis();
    let mut stream = TcpStream::connect(address)?;
    let value = "x".repeat(100);
    let mut replies = vec![0; OK.len() * WINDOW];
    for window in 0..ENDING / WINDOW {
        let mut commands = Vec::new();
        for n in window * WINDOW..(window + 1) * WINDOW {
            // Adjacent keys expire at different times.
            let deadline = first_ms + n as u128 % SPREAD.as_millis();
            write!(
                commands,
                "*5\r\n$3\r\nSET\r\n$16\r\nend:{n:012}\r\n$100\r\n{value}\r\n\
                 $4\r\nPXAT\r\n$13\r\n{deadline}\r\n"
            )?;
        }
        stream.write_all(&commands)?;
        stream.read_exact(&mut replies)?;
        if let Some(other) = replies.chunks(OK.len()).find(|reply| *reply != OK) {
            return Err(format!("SET was answered: {}", other.escape_ascii()).into());
        }
    }
    Ok(())
}

/// Returns `kvorum bench` without a workload.
fn bench(server: &Server) -> Command {
    server.bench(&format!("--warmup-seconds={}", WARMUP.as_secs_f64()))
}

/// GETs for a second.
fn gets(server: &Server, http: SocketAddr) -> Result<Second, Box<dyn Error>> {
    let before = Counters::read(http)?;
    let mut command = bench(server);
    command.args(["--get", "1", "--rate", "5000", "--connections", "10", "--pipeline", "8"]);
    command.args(["--seconds", &SPREAD.as_secs().to_string()]);
    let stalls = std::thread::spawn(|| count_stalls(WARMUP + SPREAD));
    let report = report(command)?;
    let after = Counters::read(http)?;
    let latency = |name| number(&report, &format!("/operations/get/latency_us/{name}"));
    let turns = after.turns.iter().zip(&before.turns);
    let turns: Vec<(f64, f64)> = turns.map(|((end, now), (_, then))| (*end, now - then)).collect();
    let all = turns.last().ok_or("the metrics have no turns")?.1;
    let within = |end: f64| turns.iter().find(|turn| turn.0 >= end).map_or(all, |turn| turn.1);
    Ok(Second {
        latencies_us: [latency("p50")?, latency("p99")?, latency("p99.9")?, latency("max")?],
        ended: after.ended - before.ended,
        turns: all,
        stalls: stalls.join().expect("it only sleeps"),
        long_turns: all - within(TURN_MAX_S),
        turn_max_s: turns.iter().find(|turn| turn.1 == all).map_or(f64::INFINITY, |turn| turn.0),
    })
}

/// How often the machine keeps a thread from running for longer than a turn may take.
fn count_stalls(length: Duration) -> u32 {
    let (begun, nap) = (Instant::now(), Duration::from_secs_f64(TURN_MAX_S));
    let mut stalls = 0;
    while begun.elapsed() < length {
        let before = Instant::now();
        sleep(nap);
        stalls += u32::from(before.elapsed() > 2 * nap);
    }
    stalls
}

/// The server's counters.
struct Counters {
    /// Keys whose time was over.
    ended: f64,
    /// The cumulative histogram of the turns: bounds in seconds, and counts.
    turns: Vec<(f64, f64)>,
}

impl Counters {
    fn read(http: SocketAddr) -> Result<Counters, Box<dyn Error>> {
        let mut stream = TcpStream::connect(http)?;
        write!(stream, "GET /metrics HTTP/1.1\r\nHost: {http}\r\nConnection: close\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        let lines = |prefix| answer.lines().filter_map(move |line| line.strip_prefix(prefix));
        let ended = lines("kvorum_expired_keys_total ").next();
        let mut turns = Vec::new();
        for line in lines("kvorum_turn_duration_seconds_bucket{le=\"") {
            let (end, count) = line.split_once("\"} ").ok_or("a bucket has an end and a count")?;
            turns.push((end.parse()?, count.parse()?));
        }
        Ok(Counters { ended: ended.ok_or("the metrics do not count ended keys")?.parse()?, turns })
    }
}
