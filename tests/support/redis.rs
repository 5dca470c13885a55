//! Starts a private Redis process for a test.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::Mutex;

use crate::ports::free_address;
use crate::process::Process;

/// A Redis without persistence, which is killed on drop.
pub struct Redis {
    command: Command,
    /// The mutex lets threads share the server.
    process: Mutex<Process>,
    address: SocketAddr,
}

impl Redis {
    /// Starts `redis-server` with further options.
    pub fn start(options: &[&str]) -> Redis {
        Redis::start_program("redis-server", options)
    }

    /// Like `start`, with another build of Redis.
    pub fn start_program(program: &str, options: &[&str]) -> Redis {
        let address: SocketAddr = free_address().parse().expect("an address");
        let mut command = Command::new(program);
        // Redis takes the file that it may rewrite only as its first argument.
        let (file, options): (Vec<&str>, Vec<&str>) =
            options.iter().partition(|option| option.ends_with("/writable.conf"));
        command.args(file).args(["--bind", "127.0.0.1", "--port", &address.port().to_string()]);
        // The directory of the test binary has no `dump.rdb` that Redis would load.
        let test = std::env::current_exe().expect("the test binary has a path");
        command.args(["--save", "", "--appendonly", "no", "--dir"]).arg(test.with_file_name(""));
        let process = Mutex::new(spawn(command.args(options)));
        Redis { command, process, address }
    }

    /// Kills the server, and starts it again with the same port and options.
    pub fn restart(&mut self) {
        let process = self.process.get_mut().expect("it is never locked");
        process.kill();
        *process = spawn(&mut self.command);
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

fn spawn(command: &mut Command) -> Process {
    let mut process = Process::start(command);
    process.stdout.wait_for("Ready to accept connections");
    process
}
