//! Runs `redis-benchmark`, for rows that should use the standard tool.

use std::error::Error;
use std::process::Command;

use crate::Options;
use crate::rows;
use crate::servers::Server;
use crate::support::generators::{Sample, run};
use crate::support::process::on_core;

/// The command line of `redis-benchmark`, the same for both servers but for the port.
pub fn redis_benchmark(
    sent: rows::Commands,
    server: &Server,
    core: Option<usize>,
    options: &Options,
) -> Command {
    // It counts requests, and not time.
    let requests = options.common.seconds() * if sent.pipeline > 1 { 500_000 } else { 50_000 };
    let mut command = on_core(&options.redis_benchmark, core);
    command.args(["-h", "127.0.0.1", "-p", &server.port().to_string()]);
    command.args(["-c", "50", "-P", &sent.pipeline.to_string()]);
    command.args(["-r", &sent.key_space.to_string(), "-n", &requests.to_string(), "--csv"]);
    command.args(sent.request[0]);
    command
}

/// Runs `redis-benchmark` to its end.
pub fn measure_redis_benchmark(
    command: Command,
    server: &Server,
) -> Result<Sample, Box<dyn Error>> {
    let requests = requests_of(&command).ok_or("-n is missing")?;
    let finished = run(command, &[server.pid()])?;
    // "test","rps","avg_latency_ms","min_latency_ms","p50_latency_ms","p95_...","p99_...","max_..."
    let line = finished.output.lines().rfind(|line| line.starts_with('"'));
    let line = line.ok_or_else(|| format!("no result of redis-benchmark: {}", finished.output))?;
    // From its end: the first field holds the command, with whatever stands in it.
    let fields: Vec<&str> = line.rsplit(',').map(|field| field.trim_matches('"')).collect();
    let number = |from_end: usize| {
        let field = fields.get(from_end).and_then(|field| field.parse::<f64>().ok());
        field.ok_or("fields are missing")
    };
    Ok(finished.sample(number(6)?, number(3)? * 1e3, number(1)? * 1e3, requests))
}

fn requests_of(command: &Command) -> Option<f64> {
    let mut words = command.get_args().skip_while(|word| *word != "-n");
    words.nth(1)?.to_str()?.parse().ok()
}
