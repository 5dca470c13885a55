//! What values of each size take, beside Redis: `cargo bench --bench sizes`.
//!
//! The third side is the [bare server](support::bare). GETs are pinned apart, as in `versus_redis`;
//! durable work is not. `-- --quick` for a first look.

#[path = "support/mod.rs"]
mod support;

use std::error::Error;
use std::process::ExitCode;

use clap::Parser;

use support::bare::{Bare, Exchange};
use support::generators::{Data, KEY_SPACE, Load, Sample, Target, kvorum_bench, measure, preload};
use support::options::{Common, Interrupt};
use support::process::{cores, on_core};
use support::servers::Server;
use support::stats::median;

const SIZES: [u32; 5] = [100, 1_000, 10_000, 100_000, 1_000_000];

/// Keys and values together, about.
const DATA_BYTES: u32 = 100_000_000;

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
    println!("50 connections, no pipeline; in brackets the server's CPU for a request, in us");
    println!("{:<24}{:>20}{:>20}{:>20}", "requests per second", "kvorum", "Redis", "bare");
    for kind in ["get", "set"] {
        for value_bytes in SIZES {
            let sides = measure_size(kind, value_bytes, common, interrupt)?;
            print!("{kind} of {value_bytes:<16}");
            for samples in sides {
                let middle = |of: fn(&Sample) -> f64| median(samples.iter().map(of));
                print!("{:>11.0} ({:>6.1})", middle(|it| it.per_second), middle(|it| it.server_us));
            }
            println!();
        }
    }
    Ok(())
}

/// The runs of each side, which take turns.
fn measure_size(
    kind: &'static str,
    value_bytes: u32,
    common: &Common,
    interrupt: &Interrupt,
) -> Result<Vec<Vec<Sample>>, Box<dyn Error>> {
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
    let keys = (DATA_BYTES / value_bytes).min(KEY_SPACE);
    let data = Data { keys, value_bytes };
    let target = |address, pid| Target { data, ..Target::one(address, pid, "resp") };
    let mut targets = servers.each_ref().map(|it| target(it.address(), it.pid())).to_vec();
    for target in &targets {
        preload(target, common)?;
    }
    let bare = Bare::start(&Exchange::of_bench(kind, data), 0, server_core, common)?;
    targets.push(Target { data, ..bare.target.clone() });
    let mut sides = vec![Vec::new(); targets.len()];
    for _ in 0..common.runs() {
        for (target, samples) in targets.iter().zip(&mut sides) {
            interrupt.check()?;
            let program = on_core(&common.kvorum, generator_core);
            let command = kvorum_bench(program, Load::closed(kind, 50, 1), target, common);
            samples.push(measure(command, target)?);
        }
    }
    Ok(sides)
}
