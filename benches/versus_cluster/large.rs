//! Large values, of which far more are sent than the disk takes at once. Beside the cluster, as
//! many threads as it has nodes do nothing but overwrite a file each.

use std::error::Error;
use std::thread;
use std::time::{Duration, Instant};

use kvorum::disk::AlignedBuffer;
use kvorum::storage::GROUP_BYTES_MAX;

use crate::NODES;
use crate::kvorum_cluster::Cluster;
use crate::support::bare::{Writer, overwriting};
use crate::support::generators::{Data, Load, Target};
use crate::support::options::{Common, Interrupt};
use crate::support::stats::{Ratio, median};

const CONNECTIONS: u32 = 50;

/// Keys and values together, about.
const DATA_BYTES: u32 = 100_000_000;

/// A shorter run is mostly the time in which the first requests queue up.
const SECONDS_MIN: u32 = 5;

/// Measures both in turns, and prints what came of it.
pub fn compare(
    value_bytes: u32,
    in_flight_bytes: u32,
    common: &Common,
    interrupt: &Interrupt,
) -> Result<(), Box<dyn Error>> {
    let cluster = Cluster::start(NODES, &[], common)?;
    let data = Data { keys: DATA_BYTES / value_bytes, value_bytes };
    let target = Target { data, ..cluster.at_leader()? };
    let load = Load::closed("set", CONNECTIONS, in_flight_bytes / value_bytes / CONNECTIONS);
    let load = Load { seconds: Some(common.seconds().max(SECONDS_MIN).into()), ..load };
    let directory = common.data_directory()?;
    let logs = (0..NODES).map(|node| overwriting(&directory.path().join(node.to_string())));
    let mut logs = logs.collect::<Result<Vec<_>, _>>()?;
    let (mut samples, mut disk_mb_s) = (Vec::new(), Vec::new());
    for _ in 0..common.runs() {
        interrupt.check()?;
        samples.push(cluster.run(load, &target)?);
        disk_mb_s.push(write_all(&mut logs, Duration::from_secs(common.seconds().into()))?);
    }
    let mb_s: Vec<_> =
        samples.iter().map(|it| it.per_second * f64::from(value_bytes) / 1e6).collect();
    let ratio = Ratio::of(&mb_s, &disk_mb_s, |mb_s| *mb_s);
    let (mb_s, disk_mb_s) = (median(mb_s), median(disk_mb_s));
    println!("  {mb_s:.0} MB/s; the disk alone {disk_mb_s:.0} MB/s for each node: {ratio}");
    println!(
        "  p99 {:.2} s, goal below 1; the disk alone takes {:.2} s for all that is in flight",
        median(samples.iter().map(|it| it.p99_us / 1e6)),
        f64::from(in_flight_bytes) / 1e6 / disk_mb_s
    );
    let peaks_mb = target.pids.iter().map(|pid| peak_mb(*pid));
    println!(
        "  CPU of all nodes {:.0} us a request; peaks of their memory {:?} MB",
        median(samples.iter().map(|it| it.server_us)),
        peaks_mb.collect::<Result<Vec<_>, _>>()?
    );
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

/// The most memory that a process has had resident.
fn peak_mb(pid: u32) -> Result<u64, Box<dyn Error>> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).ok_or("no VmHWM")?;
    Ok(line.trim().trim_end_matches(" kB").parse::<u64>()? * 1024 / 1_000_000)
}
