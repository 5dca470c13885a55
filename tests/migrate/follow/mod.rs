//! Importing from, following, verifying against and exporting to a running Redis.

mod access;
mod cluster;
mod copy;
mod every_write;
mod export;
mod following;
mod impostor;
mod indexes;
mod large;
mod newer;
mod read_only;
mod recover;
mod results;
mod resync;
mod round_trip;
mod switch;
mod transactions;
mod valkey_search;
mod verify;
mod way_back;
mod workload;

use rustix::process::Signal;

use crate::support::process::{Process, Run as _};
use crate::support::redis::Redis;
use crate::support::resp::Resp;
use crate::support::server::kvorum;
use crate::support::until;

/// Sends a command whose words are separated by spaces, and returns its reply in one line.
fn call(connection: &mut Resp, command: &str) -> String {
    connection.send(&command.split(' ').collect::<Vec<_>>());
    connection.next().trim_end().to_owned()
}

/// Sends commands that are separated by `; `, none of which may fail. Returns the last reply.
#[track_caller]
fn run(address: &str, commands: &str) -> String {
    let (mut connection, mut reply) = (Resp::connect(address), String::new());
    for command in commands.split("; ") {
        reply = call(&mut connection, command);
        assert!(!reply.starts_with('-'), "{command:.80}: {reply}");
    }
    reply
}

/// Runs a write that a followed import lets pass, and that changes no position.
fn write_as_import(address: &str, command: &str) {
    let replies = run(address, &format!("MULTI; IMPORT ADVANCE redis-test   1; {command}; EXEC"));
    assert!(!replies.contains(" -"), "{replies}");
}

/// Loads a library with one function.
fn load_library(address: &str, name: &str) {
    let code = format!("#!lua name={name}\nredis.register_function('{name}', function() end)");
    let mut connection = Resp::connect(address);
    connection.send(&["FUNCTION", "LOAD", &code]);
    assert!(connection.next().starts_with('$'));
}

/// A Redis with its own directory.
struct Source {
    address: String,
    url: String,
    server: Redis,
    _directory: tempfile::TempDir,
}

impl Source {
    fn start(options: &str) -> Source {
        Source::start_program("redis-server", options)
    }

    fn start_program(program: &str, options: &str) -> Source {
        let directory = tempfile::tempdir().unwrap();
        let mut all = vec!["--dir", directory.path().to_str().unwrap()];
        all.extend(["--repl-diskless-sync-delay", "0", "--enable-debug-command", "yes"]);
        all.extend(options.split_whitespace());
        let server = Redis::start_program(program, &all);
        let address = server.address().to_string();
        Source { url: format!("redis://{address}"), address, server, _directory: directory }
    }

    #[track_caller]
    fn run(&self, commands: &str) -> String {
        run(&self.address, commands)
    }

    fn start_replica(&self) -> Source {
        let replica = Source::start(&format!("--replicaof {}", self.address.replace(':', " ")));
        replica.wait_for("INFO replication", "master_link_status:up");
        replica
    }

    /// Waits until the reply to a command contains `text`.
    #[track_caller]
    fn wait_for(&self, command: &str, text: &str) {
        until(text, || self.run(command).contains(text).then_some(()));
    }

    /// Waits until a replica has acknowledged all writes. `WAIT` covers those before the last write
    /// of its connection.
    #[track_caller]
    fn wait_for_replica(&self) {
        assert_ne!(self.run("PUBLISH mark now; WAIT 1 30000"), ":0");
    }
}

/// The exit code and the output of a command.
#[derive(Debug)]
struct Ran {
    code: i32,
    stdout: String,
    stderr: String,
}

impl Ran {
    /// Asserts the exit code, and that one of the outputs contains `text`.
    #[track_caller]
    fn expect(&self, code: i32, text: &str) -> &Ran {
        let has_text = self.stdout.contains(text) || self.stderr.contains(text);
        assert!(self.code == code && has_text, "expected {code} and {text:?}: {self:?}");
        self
    }
}

/// Runs `kvorum` with arguments that are separated by spaces.
fn cli(servers: &str, arguments: &str) -> Ran {
    let mut command = kvorum();
    let output = command.args(arguments.split(' ')).args(["--servers", servers]).run();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
    Ran { code: output.status.code().unwrap(), stdout, stderr }
}

#[track_caller]
fn assert_equal(servers: &str, source: &Source) {
    let verified = cli(servers, &format!("verify --against {}", source.url));
    verified.expect(0, "no differences\n");
}

/// A running `kvorum import --follow`, which is killed when it is dropped.
struct Importer {
    process: Process,
}

impl Importer {
    /// `arguments` starts with the URL.
    fn start(servers: &str, arguments: &str) -> Importer {
        Importer::follow(["import", "--from"], servers, arguments)
    }

    /// Starts `kvorum export --follow`, which reports its state like an import.
    fn export(servers: &str, arguments: &str) -> Importer {
        Importer::follow(["export", "--to"], servers, arguments)
    }

    fn follow([verb, flag]: [&str; 2], servers: &str, arguments: &str) -> Importer {
        let mut command = kvorum();
        command.args([verb, "--servers", servers, "--follow", flag]);
        Importer { process: Process::start(command.args(arguments.split(' '))) }
    }

    /// Reads its log up to the next line that contains `text`.
    #[track_caller]
    fn wait_for(&mut self, text: &str) {
        self.process.stderr.wait_for(text);
    }

    fn signal(&self, signal: Signal) {
        self.process.signal(signal);
    }

    /// Stops all its threads until `SIGCONT`.
    fn pause(&self) {
        self.process.pause();
    }

    /// Waits for the exit, and returns the whole log.
    fn end(&mut self) -> Ran {
        let output = self.process.output();
        let stderr = String::from_utf8(output.stderr).unwrap();
        Ran { code: output.status.code().unwrap_or(-1), stdout: String::new(), stderr }
    }
}
