//! Non-blocking output to standard error.
//!
//! If the reader of standard error hangs, as a container runtime or a terminal may, every thread
//! that logs would block. So lines go through a queue, and only a dedicated thread waits for the
//! reader.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd as _;
use std::sync::OnceLock;
use std::time::Duration;

use jiff::Timestamp;
use kvorum_storage::{OnDemand, ThreadOptions};
use rustix::event::{PollFd, PollFlags, poll};

use super::events::{Tone, line_of, style};
use super::lines::LineQueue;

/// Lines that may wait for the reader: enough for seconds of `--trace-peers`.
const WAITING_BYTES_MAX: usize = 1 << 20;

/// The time limit for flushing at exit.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(250);

static QUEUE: LineQueue = LineQueue::new(WAITING_BYTES_MAX, |lost| {
    let notice = format!("{lost} lines lost: standard error was full");
    line_of(style(), Tone::Error, Timestamp::now(), &notice)
});

static WRITER: OnceLock<OnDemand<()>> = OnceLock::new();

/// Sets up the writer thread. Until then [`say`] writes directly.
///
/// # Errors
/// A system call fails.
pub fn start() -> io::Result<()> {
    // Use a duplicate descriptor: the standard library's lock would be held while a write blocks.
    let mut output = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    // Write line by line: other processes may share the pipe, and only short writes are atomic.
    let mut write_all = move |lines: &[u8]| {
        lines.split_inclusive(|byte| *byte == b'\n').for_each(|line| write(&mut output, line));
    };
    let options = ThreadOptions::named("kvorum-stderr");
    WRITER.get_or_init(|| OnDemand::new(options, move |()| QUEUE.drain(&mut write_all)));
    Ok(())
}

/// Queues a complete line, including its newline, without blocking.
pub fn say(line: &[u8]) {
    if let Some(writer) = WRITER.get() {
        QUEUE.push(line);
        writer.submit(());
    } else {
        // A failed write to standard error cannot be reported.
        let _ = io::stderr().write_all(line);
    }
}

/// Waits briefly for the queued lines to be written before the process exits.
pub fn finish() {
    QUEUE.finish(FLUSH_TIMEOUT);
}

/// Writes a line, however long that takes. The line is lost if the terminal or the pipe has been
/// closed.
fn write(output: &mut File, mut line: &[u8]) {
    while !line.is_empty() {
        match output.write(line) {
            Ok(0) => return,
            Ok(count) => line = &line[count..],
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            // Another process that shares the descriptor has made it non-blocking.
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                let _ = poll(&mut [PollFd::new(&*output, PollFlags::OUT)], None);
            }
            Err(_) => return,
        }
    }
}
