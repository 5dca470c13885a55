//! Performance by value size, compared with Redis: `cargo bench --bench sizes`.
//!
//! The [bare servers](support::bare) are the baseline. For GETs, server and generator are pinned to
//! separate cores, as in `versus_redis`; durable writes are not pinned. `-- --quick` gives a short
//! run.

#[path = "support/mod.rs"]
mod support;

use std::error::Error;
use std::process::ExitCode;

use clap::Parser;

use support::bare::{Bare, Exchange};
use support::generators::{Data, Load, Sample, Target, kvorum_bench, measure, preload};
use support::options::{Common, Interrupt};
use support::process::{cores, on_core};
use support::servers::Server;
use support::stats::{Ratio, median};

const SIZES: [u32; 5] = [100, 1_000, 10_000, 100_000, 1_000_000];

/// Measures values of each size.
#[derive(Debug, Parser)]
struct Arguments {
    #[command(flatten)]
    common: Common,
}

fn main() -> ExitCode {
    let Arguments { common } = Arguments::parse();
    common.run("sizes", |interrupt| compare(&common, interrupt))
}

fn compare(common: &Common, interrupt: &Interrupt) -> Result<(), Box<dyn Error>> {
    println!("50 connections, no pipeline; ratios are to Redis, with the middle half of them");
    println!("{:<20}{:>12}{:>22}{:>12}{:>22}", "", "requests/s", "ratio", "CPU, us", "ratio");
    for kind in ["get", "set"] {
        for value_bytes in SIZES {
            let sides = measure_size(kind, value_bytes, common, interrupt)?;
            println!("{kind} of {value_bytes}");
            for Side { name, samples, .. } in &sides {
                let middle = |of: fn(&Sample) -> f64| median(samples.iter().map(of));
                let to_redis = |of: fn(&Sample) -> f64| Ratio::of(samples, &sides[1].samples, of);
                println!(
                    "  {name:<18}{:>12.0}{:>22}{:>12.1}{:>22}",
                    middle(|it| it.per_second),
                    to_redis(|it| it.per_second),
                    middle(|it| it.server_us),
                    to_redis(|it| it.server_us)
                );
            }
        }
    }
    Ok(())
}

/// A server, and its runs.
struct Side {
    name: &'static str,
    target: Target,
    samples: Vec<Sample>,
}

/// kvorum, Redis and the bare servers, which take turns.
fn measure_size(
    kind: &'static str,
    value_bytes: u32,
    common: &Common,
    interrupt: &Interrupt,
) -> Result<Vec<Side>, Box<dyn Error>> {
    let reads = kind == "get";
    let [server_core, generator_core] = cores(reads)?;
    let directory = common.data_directory()?;
    let mut kvorum = on_core(&common.kvorum, server_core);
    kvorum.args(["serve", "--listen", "127.0.0.1:0"]);
    let mut redis = on_core(&common.redis_server, server_core);
    if !reads {
        redis.args(["--appendonly", "yes", "--appendfsync", "always"]);
    }
    let redis_data = directory.path().join("redis");
    std::fs::create_dir(&redis_data)?;
    let servers = [
        Server::kvorum(kvorum, &directory.path().join("kvorum"))?,
        Server::redis(redis, &redis_data)?,
    ];
    let data = Data::of_size(value_bytes);
    let side = |name, target| Side { name, target: Target { data, ..target }, samples: Vec::new() };
    let [kvorum, redis] = servers.each_ref().map(|it| Target::one(it.address(), it.pid(), "resp"));
    let mut sides = vec![side("kvorum", kvorum), side("Redis", redis)];
    sides.iter().try_for_each(|side| preload(&side.target, common))?;
    let bare = Bare::start_each(&Exchange::of_bench(kind, data), 0, server_core, common)?;
    sides.extend(bare.iter().map(|it| side(it.name, it.target.clone())));
    for _ in 0..common.runs() {
        for Side { target, samples, .. } in &mut sides {
            interrupt.check()?;
            let program = on_core(&common.kvorum, generator_core);
            let command = kvorum_bench(program, Load::closed(kind, 50, 1), target, common);
            samples.push(measure(command, target)?);
        }
    }
    Ok(sides)
}
