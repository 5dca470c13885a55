//! A `kvorum serve` process.

use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use kvorum_client::Connection;
use rustix::process::Signal;

use super::client::{Raw, Text};
use super::process::Process;
use super::strace::Strace;
use super::{deadline, until};

/// Set this variable to `true` to run any test with cold values.
pub const SPILL_EVERYTHING: &str = "KVORUM_SPILL_EVERYTHING";

/// Returns the path of a program that Cargo has built with the tests, such as `examples/NAME`.
pub fn built(name: &str) -> PathBuf {
    // A test is in `PROFILE/build/PACKAGE/HASH/out/`.
    let test = std::env::current_exe().expect("the test binary has a path");
    test.ancestors().nth(5).expect("the test binary is in a target directory").join(name)
}

/// The binary under test, with none of this environment's settings but [`SPILL_EVERYTHING`].
/// `TEST_KVORUM` selects another build of it.
pub fn kvorum() -> Command {
    let binary = std::env::var_os("TEST_KVORUM").map_or_else(|| built("kvorum"), PathBuf::from);
    let mut command = kvorum_at(&binary);
    command.envs(std::env::var_os(SPILL_EVERYTHING).map(|value| (SPILL_EVERYTHING, value)));
    command
}

/// Like [`kvorum`], for any build.
pub fn kvorum_at(binary: &Path) -> Command {
    let mut command = Command::new(binary);
    for (name, _) in std::env::vars_os() {
        if ["KVORUM_", "AWS_"].iter().any(|it| name.to_string_lossy().starts_with(it)) {
            command.env_remove(name);
        }
    }
    command.env_remove("RUST_LOG").stdin(Stdio::null());
    command
}

/// Returns a command that runs the binary under test through a wrapper program.
fn under(program: &[String]) -> Command {
    let binary = kvorum();
    let [program, arguments @ ..] = program else { return binary };
    let mut command = Command::new(program);
    command.args(arguments).arg(binary.get_program()).stdin(Stdio::null());
    for (name, value) in binary.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    command
}

/// A server on a free port of the loopback interface; killed when it is dropped.
pub struct Server {
    /// The temporary directory, if the server owns one.
    _temporary: Option<tempfile::TempDir>,
    data: PathBuf,
    arguments: Vec<String>,
    process: Process,
    address: String,
    ready_line: String,
}

/// The exit status and the output of a process.
#[derive(Debug)]
pub struct Exit {
    pub code: Option<i32>,
    pub signal: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Exit {
    /// Waits for a process to exit.
    fn of(process: &mut Process) -> Exit {
        let output = process.output();
        Exit {
            code: output.status.code(),
            signal: output.status.signal(),
            stdout: String::from_utf8_lossy(&output.stdout).lines().collect::<Vec<_>>().join("\n"),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Returns the error line that a failing process prints last, after its timestamped log.
    pub fn error_line(&self) -> &str {
        let words = self.stderr.lines().last().unwrap_or_default();
        assert!(words.starts_with("kvorum: "), "no error line:\n{}", self.stderr);
        words
    }
}

impl Server {
    /// Starts a server in a new directory.
    pub fn start(arguments: &[&str]) -> Server {
        let temporary = tempfile::tempdir().expect("a temporary directory can be made");
        let data = temporary.path().join("data");
        let mut server = Server::start_in(&data, arguments);
        server._temporary = Some(temporary);
        server
    }

    /// Starts a server on this directory.
    pub fn start_in(data: &Path, arguments: &[&str]) -> Server {
        Server::try_start(data, arguments)
            .unwrap_or_else(|exit| panic!("the server did not start: {exit:?}"))
    }

    /// Starts a server on this directory, which may fail.
    pub fn try_start(data: &Path, arguments: &[&str]) -> Result<Server, Exit> {
        Server::try_start_by(kvorum(), data, arguments)
    }

    /// Starts a server through a wrapper such as `["nsenter", "--net=FILE"]`, which may fail.
    pub fn try_start_under(
        program: &[String],
        data: &Path,
        arguments: &[&str],
    ) -> Result<Server, Exit> {
        Server::try_start_by(under(program), data, arguments)
    }

    /// Starts a server in a new directory, with a limit of `count` file descriptors.
    pub fn start_with_descriptors(count: u32, arguments: &[&str]) -> Server {
        let temporary = tempfile::tempdir().expect("a temporary directory can be made");
        let prlimit = ["prlimit".to_owned(), format!("--nofile={count}:{count}")];
        let data = temporary.path().join("data");
        let started = Server::try_start_under(&prlimit, &data, arguments);
        let mut server = started.unwrap_or_else(|exit| panic!("did not start: {exit:?}"));
        server._temporary = Some(temporary);
        server
    }

    /// Starts a server without adding `--listen`, which may fail.
    pub fn try_start_without_listen(data: &Path, arguments: &[&str]) -> Result<Server, Exit> {
        Server::try_start_exactly(kvorum(), data, arguments)
    }

    /// Starts a server without adding `--listen`, and kills it once `is_time` returns true, even if
    /// it is not ready yet.
    pub fn start_without_listen_and_kill(
        data: &Path,
        arguments: &[&str],
        mut is_time: impl FnMut() -> bool,
    ) -> Exit {
        let mut command = kvorum();
        command.arg("serve").arg("--data").arg(data).args(arguments);
        let mut process = Process::start(&mut command);
        until("it is time to kill it", || is_time().then_some(()));
        process.signal(Signal::KILL);
        Exit::of(&mut process)
    }

    /// Starts a server on this directory with this command, which may fail.
    pub fn try_start_by(command: Command, data: &Path, arguments: &[&str]) -> Result<Server, Exit> {
        let anywhere = ["--listen", "127.0.0.1:0"];
        let has_listen = arguments.contains(&"--listen");
        let listen = if has_listen { &[][..] } else { &anywhere };
        Server::try_start_exactly(command, data, &[arguments, listen].concat())
    }

    fn try_start_exactly(
        mut command: Command,
        data: &Path,
        arguments: &[&str],
    ) -> Result<Server, Exit> {
        command.arg("serve").arg("--data").arg(data).args(arguments);
        let mut process = Process::start(&mut command);
        let Some(ready_line) = process.stdout.next() else { return Err(Exit::of(&mut process)) };
        let address = ready_line
            .split(' ')
            .find_map(|word| word.strip_prefix("listen="))
            .unwrap_or_else(|| panic!("not a ready line: {ready_line}"))
            .to_owned();
        Ok(Server {
            _temporary: None,
            data: data.to_owned(),
            arguments: arguments.iter().map(|&argument| argument.to_owned()).collect(),
            process,
            address,
            ready_line,
        })
    }

    /// Returns the line that the server printed when it became ready.
    pub fn ready_line(&self) -> &str {
        &self.ready_line
    }

    /// Waits for the next line of standard output. Returns `None` after the exit.
    pub fn next_line(&mut self) -> Option<String> {
        self.process.stdout.next()
    }

    /// Returns the client address.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the data directory.
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// Waits for a line of the log.
    pub fn wait_for_log(&mut self, text: &str) {
        self.process.stderr.wait_for(text);
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Opens a text protocol connection.
    pub fn text(&self) -> Text {
        Text::connect(&self.address)
    }

    /// Opens a connection for arbitrary bytes.
    pub fn raw(&self) -> Raw {
        Raw::connect(&self.address)
    }

    /// Opens a binary protocol connection.
    pub fn binary(&self) -> Connection {
        Connection::open(&self.address, deadline()).expect("the server accepts connections")
    }

    /// Sends SIGKILL, and waits for the exit.
    pub fn kill(&mut self) -> Exit {
        self.process.signal(Signal::KILL);
        Exit::of(&mut self.process)
    }

    /// Kills the server while strace delays its system calls, which thus never execute.
    pub fn kill_in_the_middle_of(&mut self, delay: Strace) -> Exit {
        self.process.signal(Signal::KILL);
        // A tracer delays the exit of its tracee.
        delay.kill();
        Exit::of(&mut self.process)
    }

    /// Kills the server, unless it has already exited.
    pub fn ensure_killed(&mut self) {
        self.process.kill();
    }

    /// Sends SIGTERM, and waits for the exit.
    pub fn terminate(&mut self) -> Exit {
        self.process.signal(Signal::TERM);
        Exit::of(&mut self.process)
    }

    /// Suspends the server until [`resume`](Server::resume).
    pub fn pause(&self) {
        self.process.pause();
    }

    pub fn resume(&self) {
        self.process.signal(Signal::CONT);
    }

    pub fn interrupt(&mut self) -> Exit {
        self.process.signal(Signal::INT);
        Exit::of(&mut self.process)
    }

    /// Waits until the server exits by itself.
    pub fn wait(&mut self) -> Exit {
        Exit::of(&mut self.process)
    }

    /// Restarts a stopped server on the same directory, possibly on another port.
    pub fn start_again(&mut self) {
        let arguments: Vec<&str> = self.arguments.iter().map(String::as_str).collect();
        let mut again = Server::start_in(&self.data, &arguments);
        again._temporary = self._temporary.take();
        *self = again;
    }

    /// A value of the STATUS line.
    pub fn status(&self, name: &str) -> String {
        let line = self.text().ask("STATUS");
        let mut pairs = line.split(' ').filter_map(|word| word.split_once('='));
        let found = pairs.find(|(this, _)| *this == name);
        found.unwrap_or_else(|| panic!("no {name} in {line}")).1.to_owned()
    }

    /// A number of the STATUS line.
    pub fn status_number(&self, name: &str) -> u64 {
        self.status(name).parse().expect("a number")
    }

    /// Waits until a number of the STATUS line meets a condition.
    pub fn wait_for_status(&self, name: &str, condition: impl Fn(u64) -> bool) {
        until(name, || condition(self.status_number(name)).then_some(()));
    }
}

/// Copies a data directory from `tests/fixtures`, and restores the zeros at the end of its segment.
pub fn copy_fixture(name: &str, data: &Path) {
    const SEGMENT_BYTES: usize = 9_773_056;
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fixtures").join(name);
    fs::create_dir_all(data).unwrap();
    for file in fs::read_dir(fixture).unwrap().map(Result::unwrap) {
        let mut bytes = fs::read(file.path()).unwrap();
        match file.path().extension().and_then(|extension| extension.to_str()) {
            Some("jsonl" | "xz") => continue,
            None if file.file_name() == "backup" => continue,
            Some("log") => bytes.resize(SEGMENT_BYTES, 0),
            _ => {}
        }
        fs::write(data.join(file.file_name()), bytes).unwrap();
    }
}
