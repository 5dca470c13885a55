//! RDB and AOF files, most of them written by real servers.

mod aof;
mod arrays;
mod check;
mod compressed;
mod contents;
pub mod data;
mod dry_run;
mod export;
mod json;
mod large;
mod modules;
mod newer;
mod rdb;
mod scan;

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use redis::{Connection, FromRedisValue};
use tempfile::TempDir;

use crate::support::process::{Process, Run as _};
use crate::support::redis::Redis;
use crate::support::server::{Server, kvorum};

/// The year 2100.
const LATER: &str = "4102444800000";

/// A Redis or Valkey with a directory of its own.
struct Source {
    redis: Redis,
    directory: TempDir,
}

impl Source {
    fn start(program: &str, options: &[&str]) -> Source {
        Source::start_in(tempfile::tempdir().unwrap(), program, options)
    }

    /// Starts a server that has loaded an RDB file.
    fn loading(program: &str, rdb: &[u8]) -> Source {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("dump.rdb"), rdb).unwrap();
        Source::start_in(directory, program, &[])
    }

    fn start_in(directory: TempDir, program: &str, options: &[&str]) -> Source {
        let options = [&["--dir", text(directory.path()), "--logfile", ""], options].concat();
        Source { redis: Redis::start_program(program, &options), directory }
    }

    fn client(&self) -> Connection {
        connect(&self.redis.address().to_string())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn save(&self) -> PathBuf {
        run(&mut self.client(), "SAVE");
        self.path("dump.rdb")
    }
}

fn connect(address: &str) -> Connection {
    redis::Client::open(format!("redis://{address}")).unwrap().get_connection().unwrap()
}

/// Returns the reply to a command, whose words are separated by spaces.
#[track_caller]
fn ask<T: FromRedisValue>(client: &mut Connection, command: &str) -> T {
    let mut words = redis::Cmd::new();
    words.arg(command.split(' ').collect::<Vec<_>>());
    words.query(client).unwrap_or_else(|error| panic!("{:.80}: {error}", command))
}

/// Runs commands, which are separated by semicolons.
#[track_caller]
fn run(client: &mut Connection, commands: &str) {
    commands.split("; ").for_each(|command| ask::<()>(client, command));
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), bytes).unwrap();
    Command::new("gzip").args(["-1", "-c"]).arg(file.path()).run().stdout
}

/// The result of a `kvorum` command.
#[derive(Debug)]
struct Ran {
    code: Option<i32>,
    stdout: Vec<u8>,
    stderr: String,
}

impl Ran {
    fn of(mut child: Process) -> Ran {
        let output = child.output();
        let stderr = String::from_utf8(output.stderr).unwrap();
        Ran { code: output.status.code(), stdout: output.stdout, stderr }
    }

    /// Returns the standard output of a command that has succeeded.
    #[track_caller]
    fn line(&self) -> &str {
        assert_eq!(self.code, Some(0), "{}", self.stderr);
        str::from_utf8(&self.stdout).unwrap().trim_end()
    }

    /// Checks that the command has failed, with all these parts in its last line.
    #[track_caller]
    fn fails(&self, parts: &[&str]) {
        let last = self.stderr.lines().last().unwrap_or_default();
        assert_eq!(self.code, Some(1), "{}", self.stderr);
        parts.iter().for_each(|part| assert!(last.contains(part), "no {part:?} in {last}"));
    }

    #[track_caller]
    fn warns(&self, part: &str) {
        assert!(self.stderr.contains(part), "no {part:?} in {}", self.stderr);
    }
}

fn spawn(servers: &str, arguments: &[&str]) -> Process {
    Process::start(kvorum().env("KVORUM_SERVERS", servers).args(arguments))
}

fn import(server: &Server, flags: &[&str], path: &Path) -> Ran {
    Ran::of(spawn(server.address(), &[&["import", text(path)], flags].concat()))
}

fn import_file(server: &Server, flags: &[&str], bytes: &[u8]) -> Ran {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), bytes).unwrap();
    import(server, flags, file.path())
}

fn import_pipe(server: &Server, flags: &[&str], bytes: &[u8]) -> Ran {
    let mut child = spawn(server.address(), &[&["import", "-"], flags].concat());
    // An import that fails stops reading.
    let _ = child.stdin().write_all(bytes);
    Ran::of(child)
}

/// Returns an export in RDB format, which is its standard output.
#[track_caller]
fn export(server: &Server, flags: &[&str]) -> Ran {
    let ran = Ran::of(spawn(server.address(), &[&["export", "--format=rdb", "-"], flags].concat()));
    assert_eq!(ran.code, Some(0), "{}", ran.stderr);
    ran
}
