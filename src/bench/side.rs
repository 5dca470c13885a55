//! One side of a benchmark: its connected servers and its workload, reused across runs.

use std::io::{self, Write as _};
use std::time::Duration;

use super::commands::KeyName;
use super::engine::{self, Engine, Measurement, Plan, Progress};
use super::error::WINDOW_BYTES_MAX;
use super::groups::Router;
use super::keys::{KeyChooser, KeyFormat};
use super::pacer::Amount;
use super::report::progress_line;
use super::requests::{RequestOptions, Requests};
use super::servers::{self, Connected};
use super::workload::{Kind, Mix, Workload};
use super::{Args, BenchError, CommandTemplate, Distribution, cpu};
use crate::keys::{YCSB_EXPONENT, Zipf};

/// The minimum pipeline depth for preloading.
const PRELOAD_PIPELINE: u32 = 64;

/// The default timeline interval for `--svg`.
const PICTURE_INTERVAL_MS: u32 = 100;

/// Servers that are connected.
#[derive(Debug)]
pub(crate) struct Side<'a> {
    args: &'a Args,
    engine: Engine,
    mix: Mix,
    keys: KeyChooser,
    commands: usize,
}

impl<'a> Side<'a> {
    /// Connects.
    pub(crate) fn open(
        args: &'a Args,
        commands: &[CommandTemplate],
    ) -> Result<Side<'a>, BenchError> {
        // Any server may run the commands, so they count as reads when the servers are chosen.
        let mix = if commands.is_empty() { mix(args)? } else { Mix::only(Kind::Get) };
        let too_short =
            BenchError::KeyBytes { key_bytes: args.key_bytes, key_space: args.key_space };
        let keys = KeyFormat::new(args.key_bytes.into(), args.key_space).ok_or(too_short)?;
        let sizes = args.value_bytes.clone();
        let options =
            RequestOptions { read_quorum: args.read_quorum, ttl: args.ttl, is_queue: args.queue };
        let chooser = match args.distribution {
            Distribution::Uniform => KeyChooser::Uniform(args.key_space),
            Distribution::Zipf => KeyChooser::Zipf(Zipf::new(args.key_space, YCSB_EXPONENT)),
        };
        let mut requests = Requests::new(args.protocol, keys.clone(), sizes, options)
            .with_commands(commands, chooser.clone(), args.seed);
        let window_bytes = requests.bytes_max() * args.pipeline as usize;
        if window_bytes > WINDOW_BYTES_MAX {
            return Err(BenchError::Window { bytes: window_bytes });
        }
        let mut routed = commands.to_vec();
        let name = KeyName::bind(&mut routed, &keys);
        let Connected { servers, connections, cluster, router } =
            servers::connect(args, mix, |map| Router::new(map, name, args.key_space))?;
        if router.is_some() {
            requests = requests.with_commands(&routed, chooser.clone(), args.seed);
        }
        let server_pids = if args.server_pid.is_empty() {
            servers.iter().filter_map(|&server| cpu::find_listener(server)).collect()
        } else {
            args.server_pid.clone()
        };
        let engine = Engine::new(connections, requests, server_pids, cluster, router)?;
        Ok(Side { args, engine, mix, keys: chooser, commands: commands.len() })
    }

    /// Measures the request sequence for `seed`. `name` labels the progress output.
    pub(crate) fn measure(&mut self, name: &str, seed: u64) -> Result<Measurement, BenchError> {
        let args = self.args;
        let plan = Plan {
            pipeline: args.pipeline,
            refill: args.refill,
            per_second: args.rate,
            spin: args.spin,
            warmup: args.warmup_seconds,
            amount: match args.requests {
                Some(requests) => Amount::Requests(requests),
                None => Amount::Time(engine::nanoseconds(args.seconds)),
            },
            check: args.check,
            wait: args.wait,
            timeline: timeline_interval(args),
            commands: self.commands,
        };
        let mut workload = Workload::new(self.mix, self.keys.clone(), seed);
        self.engine.run(args.protocol, &mut workload, &plan, &mut |progress| {
            print_progress(args, name, progress);
        })
    }

    /// Stores a value under every key, in order, if that is asked for.
    pub(crate) fn preload(&mut self) -> Result<(), BenchError> {
        let args = self.args;
        if !args.preload {
            return Ok(());
        }
        if self.commands > 0 && self.engine.router.is_some() {
            // The keys of the commands may belong to other groups.
            return Side::open(args, &[])?.preload();
        }
        let affordable = WINDOW_BYTES_MAX / self.engine.request_bytes_max();
        let deepest = u32::try_from(affordable).unwrap_or(u32::MAX).max(args.pipeline);
        let plan = Plan {
            pipeline: args.pipeline.max(PRELOAD_PIPELINE).min(deepest),
            refill: false,
            per_second: None,
            spin: false,
            warmup: Duration::ZERO,
            amount: Amount::Requests(args.key_space.into()),
            check: false,
            wait: args.wait,
            timeline: None,
            commands: 0,
        };
        let keys = KeyChooser::Sequential { next: 0 };
        let mut workload = Workload::new(Mix::only(Kind::Set), keys, args.seed);
        let filled = self.engine.run(args.protocol, &mut workload, &plan, &mut |progress| {
            print_progress(args, "preload", progress);
        })?;
        match filled.recorder.first_error() {
            None => Ok(()),
            Some(first) => Err(BenchError::Preload {
                errors: filled.recorder.kind(Kind::Set).errors,
                first: first.to_owned(),
            }),
        }
    }
}

/// The length of an interval, if a timeline is asked for.
fn timeline_interval(args: &Args) -> Option<Duration> {
    let for_picture = args.svg.as_ref().map(|_| PICTURE_INTERVAL_MS);
    args.timeline.or(for_picture).map(|ms| Duration::from_millis(ms.into()))
}

fn print_progress(args: &Args, name: &str, progress: &Progress<'_>) {
    if !args.quiet {
        _ = writeln!(io::stderr(), "{}", progress_line(name, progress));
    }
}

fn mix(args: &Args) -> Result<Mix, BenchError> {
    let mix = match (args.get, args.set, args.delete) {
        (None, None, None) => Mix { get: 90, set: 10, delete: 0 },
        (get, set, delete) => {
            Mix { get: get.unwrap_or(0), set: set.unwrap_or(0), delete: delete.unwrap_or(0) }
        }
    };
    if mix.is_empty() { Err(BenchError::EmptyMix) } else { Ok(mix) }
}
