//! Large values at a rate that saturates the disk. Two controls alternate with the cluster: one
//! thread per node that only overwrites a file, and one [bare server](crate::support::bare) per
//! node.

use std::error::Error;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use kvorum::disk::AlignedBuffer;
use kvorum::storage::GROUP_BYTES_MAX;

use crate::NODES;
use crate::kvorum_cluster::Cluster;
use crate::support::bare::{Bare, Exchange, Writer, overwriting};
use crate::support::generators::{Data, Load, Sample, Target, kvorum_bench, measure};
use crate::support::options::{Common, Interrupt};
use crate::support::stats::{Ratio, median};
use kvorum_test_support::resources::resident_bytes_max;

const CONNECTIONS: u32 = 50;

/// A shorter run is mostly the time in which the first requests queue up.
const SECONDS_MIN: u32 = 5;

/// Measures all three in turns, and prints what came of it.
pub fn compare(
    value_bytes: u32,
    in_flight_bytes: u32,
    common: &Common,
    interrupt: &Interrupt,
) -> Result<(), Box<dyn Error>> {
    let (cluster, data) = (Cluster::start(NODES, &[], common)?, Data::of_size(value_bytes));
    let target = Target { data, ..cluster.at_leader()? };
    let bare = Bare::start(&Exchange::of_bench("set", data), false, NODES - 1, None, common)?;
    let bare_target = Target { data, ..bare.target.clone() };
    let load = Load::closed("set", CONNECTIONS, in_flight_bytes / value_bytes / CONNECTIONS);
    let load = Load { seconds: Some(common.seconds().max(SECONDS_MIN).into()), ..load };
    let directory = common.data_directory()?;
    let logs = (0..NODES).map(|node| overwriting(&directory.path().join(node.to_string())));
    let mut logs = logs.collect::<Result<Vec<_>, _>>()?;
    let (mut samples, mut bare_samples, mut disk_mb_s) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..common.runs() {
        interrupt.check()?;
        samples.push(cluster.run(load, &target)?);
        cluster.await_followers()?;
        let generator = kvorum_bench(Command::new(&common.kvorum), load, &bare_target, common);
        bare_samples.push(measure(generator, &bare_target)?);
        disk_mb_s.push(write_all(&mut logs, Duration::from_secs(common.seconds().into()))?);
    }
    let cores = thread::available_parallelism()?.get() as f64;
    for (name, samples) in [("kvorum", &samples), (bare.name, &bare_samples)] {
        let middle = |of: &dyn Fn(&Sample) -> f64| median(samples.iter().map(of));
        println!(
            "  {name}: {:.0} MB/s, p99 {:.2} s (goal: below 1); CPU of a request {:.0} us, and \
             {:.0} in the generator: {cores} cores allow {:.0} MB/s",
            middle(&|it| it.per_second * f64::from(value_bytes) / 1e6),
            middle(&|it| it.p99_us / 1e6),
            middle(&|it| it.server_us),
            middle(&|it| it.generator_us),
            middle(&|it| cores * f64::from(value_bytes) / (it.server_us + it.generator_us)),
        );
    }
    println!("  kvorum to bare: {}", Ratio::of(&samples, &bare_samples, |it| it.per_second));
    println!("  the disk alone: {:.0} MB/s for each node", median(disk_mb_s));
    let peaks_mb = target.pids.iter().map(|pid| resident_bytes_max(*pid) / 1_000_000);
    println!("  peaks of the nodes' memory: {:?} MB", peaks_mb.collect::<Vec<_>>());
    Ok(())
}

/// Writes to all logs at once for so long; answers the MB/s of each.
fn write_all(logs: &mut [Writer], length: Duration) -> std::io::Result<f64> {
    let write = |log: &mut Writer| {
        let mut blocks = AlignedBuffer::new();
        blocks.extend_from_slice(&vec![b'x'; GROUP_BYTES_MAX]);
        let (began, mut bytes) = (Instant::now(), 0);
        while began.elapsed() < length {
            blocks = log(blocks)?;
            bytes += blocks.len();
        }
        Ok(bytes as f64 / 1e6 / began.elapsed().as_secs_f64())
    };
    thread::scope(|scope| {
        let threads: Vec<_> = logs.iter_mut().map(|log| scope.spawn(move || write(log))).collect();
        let rates = threads.into_iter().map(|thread| thread.join().expect("it only writes"));
        rates.collect::<std::io::Result<Vec<_>>>().map(median)
    })
}
