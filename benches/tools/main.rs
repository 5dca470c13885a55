//! The programs of `benches/compare` that need the speed of Rust.

mod bare;
mod commands;

use std::error::Error;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser as _;
use kvorum_bench::median;
use kvorum_storage::GROUP_BYTES_MAX;
use kvorum_storage::disk::AlignedBuffer;

use bare::{Writer, overwriting};

#[derive(clap::Parser)]
enum Tool {
    /// Run the baseline server
    Bare(bare::Flags),
    /// Repeat Redis commands, and print a report
    Commands(commands::Flags),
    /// Overwrite a file in each directory, and print the rate
    Disk { seconds: f64, directories: Vec<PathBuf> },
}

fn main() -> Result<(), Box<dyn Error>> {
    if std::env::args().len() == 1 || std::env::args().any(|word| word == "--bench") {
        println!("benches/compare runs these tools");
        return Ok(());
    }
    match Tool::parse() {
        Tool::Bare(flags) => bare::serve(&flags)?,
        Tool::Commands(flags) => commands::generate(&flags)?,
        Tool::Disk { seconds, directories } => {
            let logs: Result<Vec<_>, _> = directories.iter().map(|it| overwriting(it)).collect();
            println!("{}", write_all(&mut logs?, Duration::from_secs_f64(seconds))?);
        }
    }
    Ok(())
}

/// Writes to all logs at once, and returns the median of their MB/s.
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
