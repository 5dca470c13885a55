//! Starts a private Redis process for a test.

use std::io::{BufRead as _, BufReader};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::{Child, Command, Stdio};

/// Others may take the port between the question and its use.
const ATTEMPTS: usize = 5;

/// A server that keeps nothing; killed when it is dropped.
pub struct Redis {
    command: Command,
    process: Child,
    address: SocketAddr,
}

impl Redis {
    /// Starts one with these options, too.
    #[allow(dead_code, reason = "the server's tests share this file")]
    pub fn start(options: &[&str]) -> Redis {
        Redis::start_program("redis-server", options)
    }

    /// Like `start`, with another build of Redis.
    pub fn start_program(program: &str, options: &[&str]) -> Redis {
        let started = (0..ATTEMPTS).find_map(|_| Redis::try_start(program, options));
        started.expect("redis-server begins to listen")
    }

    fn try_start(program: &str, options: &[&str]) -> Option<Redis> {
        let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|free| free.local_addr());
        let address = free.expect("a free port");
        let mut command = Command::new(program);
        command.args(["--bind", "127.0.0.1", "--port", &address.port().to_string()]);
        // The directory of the test binary has no `dump.rdb` that Redis would load.
        let test = std::env::current_exe().expect("the test binary has a path");
        command.args(["--save", "", "--appendonly", "no", "--dir"]).arg(test.with_file_name(""));
        let process = spawn(command.args(options).stdout(Stdio::piped()))?;
        Some(Redis { command, process, address })
    }

    /// Kills it, and starts it again with the same port and options.
    #[allow(dead_code, reason = "the server's tests share this file")]
    pub fn restart(&mut self) {
        self.kill();
        self.process = spawn(&mut self.command).expect("redis-server listens again");
    }

    fn kill(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

fn spawn(command: &mut Command) -> Option<Child> {
    let mut process = command.spawn().expect("redis-server 7.0 is installed, and in PATH");
    let log = BufReader::new(process.stdout.take().expect("it is piped"));
    let mut lines = log.lines().map_while(Result::ok);
    if lines.any(|line| line.contains("Ready to accept connections")) {
        return Some(process);
    }
    process.wait().expect("it has ended");
    None
}

impl Drop for Redis {
    fn drop(&mut self) {
        self.kill();
    }
}
