//! Standard error, for threads that must not wait for whoever reads it.
//!
//! A log that nobody reads any more, of a container or a terminal that hangs, would stop every
//! thread that has something to say. So the lines go through a queue, and a thread that does
//! nothing else waits for the reader.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use jiff::Timestamp;
use rustix::event::{PollFd, PollFlags, poll};

use super::events::{Tone, line_of, style};
use super::lines::LineQueue;

/// Lines that may wait for the reader: enough for seconds of `--trace-peers`.
const WAITING_BYTES_MAX: usize = 1 << 20;

/// How long the last words of a process may take.
const LAST_WORDS_MAX: Duration = Duration::from_millis(250);

static QUEUE: LineQueue = LineQueue::new(WAITING_BYTES_MAX, |lost| {
    let told = format!("{lost} lines lost: standard error was full");
    line_of(style(), Tone::Error, Timestamp::now(), &told)
});

/// Whether there is a thread that writes.
static IS_SERVED: AtomicBool = AtomicBool::new(false);

/// Starts the thread that writes. Before that, and in a program that never does it, [`say`] writes
/// by itself.
///
/// # Errors
/// What the operating system refuses.
pub fn start() -> io::Result<()> {
    // Not by the handle of the standard library: its lock would be held while the reader sleeps.
    let output = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    if !IS_SERVED.load(Ordering::Acquire) {
        thread::Builder::new().name("kvorum-stderr".into()).spawn(move || serve(output))?;
        IS_SERVED.store(true, Ordering::Release);
    }
    Ok(())
}

/// Says a whole line, with its end, and does not wait for who reads it.
pub fn say(line: &[u8]) {
    if IS_SERVED.load(Ordering::Acquire) {
        QUEUE.push(line);
    } else {
        // With standard error gone there is nobody left to tell.
        let _ = io::stderr().write_all(line);
    }
}

/// Gives what was said a little time to be written: the process is about to end.
pub fn finish() {
    QUEUE.finish(LAST_WORDS_MAX);
}

fn serve(mut output: File) {
    loop {
        let (lines, _) = QUEUE.take();
        // One by one: others may write to the same pipe, which keeps only short writes together.
        lines.split_inclusive(|byte| *byte == b'\n').for_each(|line| write(&mut output, line));
    }
}

/// Writes a line, however long that takes. One that cannot be written is lost: the terminal is
/// gone, or the reader of a pipe.
fn write(output: &mut File, mut line: &[u8]) {
    while !line.is_empty() {
        match output.write(line) {
            Ok(0) => return,
            Ok(count) => line = &line[count..],
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            // Another process that shares it has made it so.
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                let _ = poll(&mut [PollFd::new(&*output, PollFlags::OUT)], None);
            }
            Err(_) => return,
        }
    }
}
