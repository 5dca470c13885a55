//! Compares kvorum with Redis on this machine: `cargo bench --bench versus_redis`.
//!
//! Each row starts both servers fresh, stores a million keys in each, then alternates between them
//! (A B A B ...), so that drift in machine speed affects both equally. The table shows medians of
//! the results and of the ratios of adjacent runs. `-- --quick` gives a short run,
//! `-- get-p1 set-p1` selects rows, and `-- --help` lists the other options.

mod commands;
mod generators;
mod rows;
mod servers;
#[path = "../support/mod.rs"]
mod support;
mod table;

use std::error::Error;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};

use clap::Parser;

use generators::{measure_redis_benchmark, redis_benchmark};
use rows::{BACKGROUND, FOREGROUND, ROWS, Row, Work};
use servers::{Server, Side};
use support::bare::{Bare, Exchange};
use support::generators::{Data, Load, Sample, Target, kvorum_bench, measure, preload};
use support::options::{Common, Interrupt};
use support::process::{Process, command_line, cores, on_core};

/// Compares kvorum with Redis.
#[derive(Debug, clap::Parser)]
struct Options {
    /// Rows to measure [default: all]
    #[arg(value_parser = row)]
    rows: Vec<&'static Row>,

    /// The load generator of Redis
    #[arg(long, default_value = "redis-benchmark")]
    redis_benchmark: PathBuf,

    /// Let it send the rows of single commands, too
    #[arg(long)]
    by_redis_benchmark: bool,
    /// Be the generator of the first row, for the server at this port
    #[arg(long, hide = true)]
    commands_to: Option<u16>,

    #[command(flatten)]
    common: Common,
}

fn row(name: &str) -> Result<&'static Row, String> {
    ROWS.iter().find(|row| row.name == name).ok_or_else(|| {
        let names: Vec<_> = ROWS.iter().map(|row| row.name).collect();
        format!("is none of {}", names.join(", "))
    })
}

fn main() -> ExitCode {
    let mut options = Options::parse();
    if options.rows.is_empty() {
        options.rows = ROWS.iter().collect();
    }
    options.common.run("versus_redis", |interrupt| {
        match (options.commands_to, options.rows[0].work) {
            (Some(port), Work::Commands(sent)) => {
                commands::generate(sent, port, options.common.seconds())
            }
            _ => compare(&options, interrupt),
        }
    })
}

/// Measures all rows.
fn compare(options: &Options, interrupt: &Interrupt) -> Result<(), Box<dyn Error>> {
    table::print_header(options);
    let mut commands = Vec::new();
    for row in &options.rows {
        let comparison = measure_row(row, options, interrupt)?;
        table::print_row(row, &comparison);
        commands.push((row.name, comparison.commands));
    }
    table::print_commands(&commands);
    Ok(())
}

/// The runs of one row, and the commands that made them.
struct Comparison {
    kvorum: Vec<Sample>,
    redis: Vec<Sample>,
    /// Those of the bare servers by their names, in rows without a pipeline.
    bare: Vec<(&'static str, Vec<Sample>)>,
    /// [`Work::GetBesideSet`]: the same without the writes.
    kvorum_alone: Vec<Sample>,
    redis_alone: Vec<Sample>,
    commands: Vec<String>,
}

fn measure_row(
    row: &Row,
    options: &Options,
    interrupt: &Interrupt,
) -> Result<Comparison, Box<dyn Error>> {
    let [server_core, generator_core] = cores(row.is_pinned)?;
    let start = |side| {
        let server = Server::start(side, row.redis, server_core, &options.common)?;
        preload(&server.target(), &options.common)?;
        Ok::<_, Box<dyn Error>>(server)
    };
    let servers = [start(Side::Kvorum)?, start(Side::Redis)?];
    let exchange = match row.work {
        Work::Throughput(load) if load.pipeline == 1 => {
            Some(Exchange::of_bench(load.kind, Data::default()))
        }
        Work::Commands(sent) if sent.pipeline == 1 => Some(commands::exchange(sent)),
        Work::GetBesideSet => Some(Exchange::of_bench("get", Data::default())),
        _ => None,
    };
    let bare = exchange.map(|it| Bare::start_each(&it, 0, server_core, &options.common));
    let bare = bare.transpose()?.unwrap_or_default();
    let mut comparison = Comparison {
        kvorum: Vec::new(),
        redis: Vec::new(),
        bare: bare.iter().map(|it| (it.name, Vec::new())).collect(),
        kvorum_alone: Vec::new(),
        redis_alone: Vec::new(),
        commands: Vec::new(),
    };
    for run in 0..options.common.runs() {
        for server in &servers {
            interrupt.check()?;
            let work = Run { server, core: generator_core, options };
            let commands = (run == 0).then_some(&mut comparison.commands);
            let (alone, sample) = work.measure(row, commands)?;
            let (samples, alone_samples) = match server.side() {
                Side::Kvorum => (&mut comparison.kvorum, &mut comparison.kvorum_alone),
                Side::Redis => (&mut comparison.redis, &mut comparison.redis_alone),
            };
            samples.push(sample);
            alone_samples.extend(alone);
        }
        for (bare, (_, samples)) in bare.iter().zip(&mut comparison.bare) {
            let work = Run { server: &servers[0], core: generator_core, options };
            samples.push(work.measure_bare(row, bare)?);
        }
    }
    Ok(comparison)
}

/// One run on one server.
struct Run<'a> {
    server: &'a Server,
    core: Option<usize>,
    options: &'a Options,
}

impl Run<'_> {
    /// The same work for the bare server. Writes beside it go to the server of this run: what they
    /// do to a process that has no part in them is the machine's doing.
    fn measure_bare(
        &self,
        row: &Row,
        Bare { target, .. }: &Bare,
    ) -> Result<Sample, Box<dyn Error>> {
        match row.work {
            Work::Throughput(load) => measure(self.bench(load, target), target),
            Work::Commands(_) | Work::RedisBenchmark(_) => {
                commands::measure(commands::command(row, target, self.core, self.options)?, target)
            }
            Work::GetBesideSet => {
                let mut background = self.bench(BACKGROUND, &self.server.target());
                let _background = Process::spawn(background.stdout(Stdio::null()))?;
                measure(self.bench(FOREGROUND, target), target)
            }
        }
    }

    fn bench(&self, load: Load, target: &Target) -> Command {
        let common = &self.options.common;
        kvorum_bench(on_core(&common.kvorum, self.core), load, target, common)
    }

    /// Measures, and notes the commands. The first sample is the one without the other work, if
    /// there is any.
    fn measure(
        &self,
        row: &Row,
        mut commands: Option<&mut Vec<String>>,
    ) -> Result<(Option<Sample>, Sample), Box<dyn Error>> {
        let Run { server, core, options } = *self;
        let mut note = |command: &str| {
            if let Some(commands) = &mut commands {
                commands.push(command.to_owned());
            }
        };
        let target = server.target();
        let bench = |load| self.bench(load, &target);
        note(server.command());
        let work = match row.work {
            Work::Commands(sent) if options.by_redis_benchmark && sent.request.len() == 1 => {
                Work::RedisBenchmark(sent)
            }
            work => work,
        };
        match work {
            Work::Throughput(load) => {
                let command = bench(load);
                note(&command_line(&command));
                Ok((None, measure(command, &target)?))
            }
            Work::RedisBenchmark(sent) => {
                let command = redis_benchmark(sent, server, core, options);
                note(&command_line(&command));
                Ok((None, measure_redis_benchmark(command, server)?))
            }
            Work::Commands(_) => {
                let command = commands::command(row, &target, core, options)?;
                note(&command_line(&command));
                Ok((None, commands::measure(command, &target)?))
            }
            Work::GetBesideSet => {
                let mut background = bench(BACKGROUND);
                note(&command_line(&bench(FOREGROUND)));
                note(&command_line(&background));
                let alone = measure(bench(FOREGROUND), &target)?;
                // It works until it is dropped.
                let _background = Process::spawn(background.stdout(Stdio::null()))?;
                Ok((Some(alone), measure(bench(FOREGROUND), &target)?))
            }
        }
    }
}
