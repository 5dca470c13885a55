//! Runs `kvorum serve` and `kvorum bench`.

use std::error::Error;
use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use serde_json::Value;

/// A process that ends with this value.
pub struct Process(pub Child);

impl Process {
    /// Starts it. The error names the program.
    pub fn spawn(command: &mut Command) -> Result<Process, String> {
        let spawned = command.spawn();
        spawned.map(Process).map_err(|error| format!("cannot run {command:?}: {error}"))
    }

    /// Returns its process id.
    pub fn id(&self) -> u32 {
        self.0.id()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail if it has exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A running server.
pub struct Server {
    process: Process,
    address: SocketAddr,
    program: OsString,
    /// Held open, so that it can print.
    _stdout: BufReader<ChildStdout>,
}

impl Server {
    /// Starts `command`, which is `kvorum serve` without `--data`, and waits until it is ready.
    /// Its log goes to a file beside `data`.
    pub fn kvorum(mut command: Command, data: &Path) -> Result<Server, Box<dyn Error>> {
        let log = data.with_extension("stderr");
        command.arg("--data").arg(data);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(File::create(&log)?);
        let mut process = Process::spawn(&mut command)?;
        let mut stdout = BufReader::new(process.0.stdout.take().expect("it is piped"));
        let mut ready = String::new();
        stdout.read_line(&mut ready)?;
        let listen = ready.split_whitespace().find_map(|word| word.strip_prefix("listen="));
        let Some(listen) = listen.filter(|_| ready.starts_with("kvorum ready ")) else {
            let complaint = std::fs::read_to_string(&log)?;
            return Err(format!("kvorum did not start: {ready}{complaint}").into());
        };
        Ok(Server {
            process,
            program: command.get_program().into(),
            address: listen.parse()?,
            _stdout: stdout,
        })
    }

    /// Returns its client address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the `kvorum bench` for this server and a million keys, with further flags.
    pub fn bench(&self, flags: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.args(["bench", "--json", "--quiet", "--key-space=1000000"]);
        command.arg(format!("--servers={}", self.address)).args(flags.split_whitespace());
        command.arg(format!("--server-pid={}", self.process.id()));
        command
    }

    /// Stores those keys.
    pub fn preload(&self) -> Result<(), Box<dyn Error>> {
        report(self.bench("--preload --seconds=0 --warmup-seconds=0")).map(drop)
    }
}

/// Runs `kvorum bench`, and returns its report if no request has failed.
pub fn report(mut command: Command) -> Result<Value, Box<dyn Error>> {
    let output = command.stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err(format!("{command:?} failed: {}", output.status).into());
    }
    let report: Value = serde_json::from_slice(&output.stdout)?;
    if number(&report, "/errors")? > 0.0 {
        return Err(format!("requests failed: {}", report["first_error"]).into());
    }
    Ok(report)
}

/// Returns a number in a report.
pub fn number(report: &Value, path: &str) -> Result<f64, String> {
    let value = report.pointer(path).and_then(Value::as_f64);
    value.ok_or_else(|| format!("the report has no {path}: {report}"))
}
