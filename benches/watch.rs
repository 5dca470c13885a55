//! The cost of watches: `cargo bench --bench watch`.
//!
//! One node, its clients and the generator share the cores. `-- --quick` gives a short run.

#[path = "support/mod.rs"]
mod support;

use std::error::Error;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, ExitCode};
use std::time::Instant;

use clap::Parser;

use support::options::{Common, Interrupt};
use support::servers::{Server, number, report};
use support::stats::median;

/// The number of watches of other keys.
const OTHERS: usize = 10_000;

/// The number of watches of one key.
const CROWD: usize = 1000;

const REPLAYED: usize = 1_000_000;

/// Measures watches.
#[derive(Debug, clap::Parser)]
struct Arguments {
    #[command(flatten)]
    common: Common,
}

fn main() -> ExitCode {
    let Arguments { common } = Arguments::parse();
    common.run("watch", |interrupt| {
        let directory = common.data_directory()?;
        let start = |name: &str, flags: &[&str]| {
            let mut command = Command::new(&common.kvorum);
            command
                .args(["serve", "--listen", "127.0.0.1:0", "--connections-max", "11000"])
                .args(flags);
            Server::kvorum(command, &directory.path().join(name))
        };
        let server = start("replaying", &["--history-bytes", "1gb"])?;
        // This runs first, because the other workloads leave the disk busy.
        fan_out(&server)?;
        replay(&server)?;
        drop(server);
        beside_others(&common, interrupt, &[start("one", &[])?, start("other", &[])?])
    })
}

/// Starts a watch, and reads only its confirmation.
fn watch(server: &Server, words: &str) -> Result<TcpStream, Box<dyn Error>> {
    let mut stream = TcpStream::connect(server.address())?;
    stream.write_all(format!("WATCH {words}\n").as_bytes())?;
    let mut byte = [0];
    while byte != *b"\n" {
        stream.read_exact(&mut byte)?;
    }
    Ok(stream)
}

/// Reads until `count` lines with this word have arrived. None is longer than the buffer.
fn read_lines(stream: &mut TcpStream, count: usize, word: &[u8]) -> Result<(), Box<dyn Error>> {
    let (mut buffer, mut kept, mut seen) = (vec![0; 1 << 20], 0, 0);
    while seen < count {
        let read = stream.read(&mut buffer[kept..])?;
        if read == 0 {
            return Err("the server has closed a connection".into());
        }
        let end = kept + read;
        let whole = buffer[..end].iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let lines = buffer[..whole].split(|byte| *byte == b'\n');
        seen += lines.filter(|line| line.starts_with(word)).count();
        buffer.copy_within(whole..end, 0);
        kept = end - whole;
    }
    Ok(())
}

/// Measures SETs with and without watches of other keys. The difference is smaller than the
/// drift of a machine from second to second: so two servers take many short turns, and swap their
/// roles.
fn beside_others(
    common: &Common,
    interrupt: &Interrupt,
    servers: &[Server; 2],
) -> Result<(), Box<dyn Error>> {
    servers.iter().try_for_each(Server::preload)?;
    for pipeline in [1, 16, 64] {
        let load = format!("--set=1 --connections=50 --pipeline={pipeline} --seconds=0.1");
        let cpu_us = |server: &Server| -> Result<f64, Box<dyn Error>> {
            let report = report(server.bench(&format!("{load} --warmup-seconds=0.02")))?;
            Ok(number(&report, "/server_cpu/us_per_request")?)
        };
        let mut ratios = Vec::new();
        for (watched, alone) in [(0, 1), (1, 0)] {
            let watchers = (0..OTHERS).map(|n| watch(&servers[watched], &format!("watched:{n}:")));
            let _watchers = watchers.collect::<Result<Vec<_>, _>>()?;
            for _ in 0..10 * common.runs() * common.seconds() {
                ratios.push(cpu_us(&servers[watched])? / cpu_us(&servers[alone])?);
                interrupt.check()?;
            }
        }
        ratios.sort_by(f64::total_cmp);
        // The ranks between which the true median lies, 19 times in 20.
        let (middle, doubt) = (ratios.len() / 2, ratios.len().isqrt() + 1);
        let [least, ratio, most] = [middle - doubt, middle, middle + doubt].map(|at| ratios[at]);
        println!(
            "SET, pipeline {pipeline}: {ratio:.3} times the server's CPU beside {OTHERS} watches \
             ({least:.3} to {most:.3})"
        );
    }
    Ok(())
}

/// Measures the time from a SET until its last watcher receives it.
fn fan_out(server: &Server) -> Result<(), Box<dyn Error>> {
    let crowd = (0..CROWD).map(|_| watch(server, "crowded"));
    let mut crowd = crowd.collect::<Result<Vec<_>, _>>()?;
    let mut writer = TcpStream::connect(server.address())?;
    let mut times_ms = Vec::new();
    for n in 0..100 {
        let began = Instant::now();
        writer.write_all(format!("SET crowded {n}\n").as_bytes())?;
        let mut line = [0; 256];
        for watcher in &mut crowd {
            loop {
                let read = watcher.read(&mut line)?;
                if line[..read].windows(4).any(|word| word == b"SET ") {
                    break;
                }
            }
        }
        times_ms.push(began.elapsed().as_secs_f64() * 1e3);
        writer.read_exact(&mut [0; 3])?;
    }
    println!("{CROWD} watches of one key have heard a SET after {:.2} ms", median(times_ms));
    Ok(())
}

/// Changes that somebody has missed.
fn replay(server: &Server) -> Result<(), Box<dyn Error>> {
    let mut writer = TcpStream::connect(server.address())?;
    let from = applied(&mut writer)?;
    for first in (0..REPLAYED).step_by(1000) {
        let sets = (first..first + 1000).map(|n| format!("SET replayed:{n} {n:0100}\n"));
        writer.write_all(sets.collect::<String>().as_bytes())?;
        writer.read_exact(&mut [0; 3000])?;
    }
    let began = Instant::now();
    read_lines(&mut watch(server, &format!("replayed: from={from}"))?, REPLAYED, b"SET ")?;
    let seconds = began.elapsed().as_secs_f64();
    println!("{REPLAYED} changes were told again in {seconds:.2} s");
    Ok(())
}

/// The last entry that is applied.
fn applied(writer: &mut TcpStream) -> Result<u64, Box<dyn Error>> {
    writer.write_all(b"STATUS\n")?;
    let mut line = vec![0; 4096];
    let read = writer.read(&mut line)?;
    let line = str::from_utf8(&line[..read])?;
    let applied = line.split(' ').find_map(|pair| pair.strip_prefix("applied="));
    Ok(applied.ok_or("STATUS has no applied")?.parse()?)
}
