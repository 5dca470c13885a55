//! Child processes. Every wait has a timeout, and no process outlives its test.

use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::process::{Child, ChildStdin, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};
use std::{mem, thread};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open};

use super::resources::is_stopped;
use super::{PATIENCE, until};

/// The timeout for a program's output, which may follow several steps that each take [`PATIENCE`].
pub const OUTPUT_TIMEOUT: Duration = PATIENCE.saturating_mul(3);

/// How much of a process's standard error a failed test prints.
const LOG_LINES_SHOWN: usize = 50;

/// A child process, which is killed on drop.
pub struct Process {
    child: Child,
    pub stdout: Lines,
    pub stderr: Lines,
}

impl Process {
    /// Starts a command with pipes for all three standard streams.
    #[track_caller]
    pub fn start(command: &mut Command) -> Process {
        Process::spawn(capture(command).stdin(Stdio::piped()))
    }

    /// Starts a command with the streams that it has configured, and captures the piped ones.
    #[track_caller]
    pub fn spawn(command: &mut Command) -> Process {
        Process::try_spawn(command).unwrap_or_else(|error| {
            panic!("cannot start {command:?}: {error}; run `tests/install --all`")
        })
    }

    /// Like [`Process::start`], for a program that may be missing.
    pub fn try_start(command: &mut Command) -> io::Result<Process> {
        Process::try_spawn(capture(command).stdin(Stdio::piped()))
    }

    fn try_spawn(command: &mut Command) -> io::Result<Process> {
        let mut child = command.spawn()?;
        let (stdout, stderr) = (Lines::of(child.stdout.take()), Lines::of(child.stderr.take()));
        Ok(Process { child, stdout, stderr })
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub fn stdin(&mut self) -> &mut ChildStdin {
        self.child.stdin.as_mut().expect("standard input is an open pipe")
    }

    /// Writes to standard input.
    #[track_caller]
    pub fn send(&mut self, input: impl AsRef<[u8]>) {
        self.stdin().write_all(input.as_ref()).expect("the process reads its input");
    }

    pub fn close_stdin(&mut self) {
        self.child.stdin = None;
    }

    /// Waits for the next line of standard output.
    #[track_caller]
    pub fn line(&mut self) -> String {
        self.stdout.next().expect("the process prints another line")
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("the process is not reaped yet");
    }

    /// Sends SIGSTOP, and waits until it takes effect. The kernel delivers the signal to one
    /// thread, and the others keep running until that thread is scheduled.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
        until("every thread has stopped", || is_stopped(self.id()).then_some(()));
    }

    pub fn is_running(&mut self) -> bool {
        self.child.try_wait().expect("the process is a child").is_none()
    }

    /// Sends a signal, and waits for the exit.
    #[track_caller]
    pub fn stop(&mut self, signal: Signal) -> ExitStatus {
        self.signal(signal);
        self.wait()
    }

    /// Kills and reaps the process, unless it has already exited.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        self.wait_timeout();
    }

    /// Waits for the exit, and leaves standard input open.
    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        self.wait_timeout().expect("the process exits")
    }

    /// Like [`Process::wait`], but returns `None` after [`PATIENCE`], so destructors can call it.
    pub fn wait_timeout(&mut self) -> Option<ExitStatus> {
        if self.is_running() {
            // A pidfd becomes readable when its process exits.
            let pidfd = pidfd_open(Pid::from_child(&self.child), PidfdFlags::empty()).unwrap();
            let timeout = Timespec::try_from(PATIENCE).unwrap();
            if poll(&mut [PollFd::new(&pidfd, PollFlags::IN)], Some(&timeout)).unwrap() == 0 {
                return None;
            }
        }
        // `try_wait` would miss the exit until a tracer has released the process (ptrace(2), "Death
        // under ptrace"). `wait` closes standard input, which a grandchild may still be reading.
        let stdin = self.child.stdin.take();
        let status = self.child.wait().expect("the process is a child");
        self.child.stdin = stdin;
        Some(status)
    }

    /// Closes standard input, waits for the exit, and returns all output since the start.
    pub fn output(&mut self) -> Output {
        self.close_stdin();
        let (stdout, stderr) = (self.stdout.finish(), self.stderr.finish());
        Output { status: self.wait(), stdout, stderr }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        if thread::panicking() {
            self.stderr.received.extend(self.stderr.lines.try_iter().flatten());
            let log = String::from_utf8_lossy(&self.stderr.received);
            for line in log.lines().skip(log.lines().count().saturating_sub(LOG_LINES_SHOWN)) {
                eprintln!("[{}] {line}", self.id());
            }
        }
    }
}

/// An output stream of a process. A thread drains it, so the process never blocks on a full pipe.
pub struct Lines {
    lines: Receiver<Vec<u8>>,
    received: Vec<u8>,
}

impl Lines {
    fn of(pipe: Option<impl Read + Send + 'static>) -> Lines {
        let (sender, lines) = channel();
        if let Some(mut pipe) = pipe.map(BufReader::new) {
            thread::spawn(move || {
                let mut line = Vec::new();
                while pipe.read_until(b'\n', &mut line).is_ok_and(|length| length > 0)
                    && sender.send(mem::take(&mut line)).is_ok()
                {}
            });
        }
        Lines { lines, received: Vec::new() }
    }

    /// Skips to the next line that contains `text`, and returns it.
    #[track_caller]
    pub fn wait_for(&mut self, text: &str) -> String {
        let deadline = Instant::now() + OUTPUT_TIMEOUT;
        while let Some(line) = self.next_before(deadline) {
            if line.contains(text) {
                return line;
            }
        }
        panic!("the output ended without {text:?}");
    }

    /// Consumes a line if one has arrived.
    pub fn has_line(&mut self) -> bool {
        self.lines.try_recv().map(|line| self.received.extend(line)).is_ok()
    }

    fn finish(&mut self) -> Vec<u8> {
        let deadline = Instant::now() + OUTPUT_TIMEOUT;
        while self.next_before(deadline).is_some() {}
        mem::take(&mut self.received)
    }

    #[track_caller]
    fn next_before(&mut self, deadline: Instant) -> Option<String> {
        let line = self.lines.recv_timeout(deadline.saturating_duration_since(Instant::now()));
        assert!(line != Err(RecvTimeoutError::Timeout), "timed out waiting for a process's output");
        let line = line.ok()?;
        self.received.extend_from_slice(&line);
        String::from_utf8_lossy(&line).lines().next().map(str::to_owned)
    }
}

impl Iterator for Lines {
    type Item = String;

    fn next(&mut self) -> Option<String> {
        self.next_before(Instant::now() + OUTPUT_TIMEOUT)
    }
}

fn capture(command: &mut Command) -> &mut Command {
    command.stdout(Stdio::piped()).stderr(Stdio::piped())
}

/// Runs a command to completion.
pub trait Run {
    /// Like [`Command::output`], with a timeout.
    fn run(&mut self) -> Output;

    /// Like [`Run::run`], with standard input, which the program need not read to the end.
    fn run_with_input(&mut self, input: impl AsRef<[u8]>) -> Output;
}

impl Run for Command {
    fn run(&mut self) -> Output {
        Process::spawn(capture(self)).output()
    }

    fn run_with_input(&mut self, input: impl AsRef<[u8]>) -> Output {
        let mut process = Process::start(self);
        let (mut stdin, input) = (process.child.stdin.take().unwrap(), input.as_ref().to_vec());
        thread::spawn(move || stdin.write_all(&input));
        process.output()
    }
}

/// Returns the standard output of a command that must succeed.
#[track_caller]
pub fn succeeds(command: &mut Command) -> String {
    let output = command.run();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Like [`succeeds`], without the white space around the output.
#[track_caller]
pub fn output_of(command: &mut Command) -> String {
    succeeds(command).trim().to_owned()
}
