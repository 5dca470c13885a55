//! The messages that a node sends to a service manager, which these tests play.

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, channel};
use std::thread;

use rustix::process::{Pid, Signal, kill_process};

use crate::support::PATIENCE;
use crate::support::certificates::Certificates;
use crate::support::ports::free_address;
use crate::support::process::Process;
use crate::support::resp::{Resp, encode_text};
use crate::support::server::{Server, kvorum};

const WATCHDOG: &str = "WATCHDOG=1\n";

/// A notification socket, and a directory for a node.
struct Manager {
    directory: tempfile::TempDir,
    messages: Receiver<String>,
}

impl Manager {
    fn new() -> Manager {
        let directory = tempfile::tempdir().unwrap();
        let socket = UnixDatagram::bind(directory.path().join("notify")).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let (sender, messages) = channel();
        thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(length) = socket.recv(&mut buffer) {
                let _ = sender.send(String::from_utf8_lossy(&buffer[..length]).into_owned());
            }
        });
        Manager { directory, messages }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Starts a node whose watchdog has this period, or none for 0.
    fn start(&self, watchdog_us: u32, arguments: &[&str]) -> Server {
        let socket = format!("NOTIFY_SOCKET={}", self.path("notify").display());
        let env = ["env".to_owned(), socket, format!("WATCHDOG_USEC={watchdog_us}")];
        Server::try_start_under(&env, &self.path("data"), arguments).unwrap()
    }

    fn next(&self) -> String {
        self.messages.recv_timeout(PATIENCE).expect("the node sends a message")
    }

    /// Returns all messages up to the first that starts with `start`.
    fn through(&self, start: &str) -> Vec<String> {
        let mut messages = vec![self.next()];
        while !messages[messages.len() - 1].starts_with(start) {
            messages.push(self.next());
        }
        messages
    }
}

fn signal(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), signal).unwrap();
}

#[test]
fn a_node_reports_ready_reloading_and_stopping() {
    let (manager, certificates) = (Manager::new(), Certificates::new());
    let password = manager.path("password");
    fs::write(&password, "old").unwrap();
    fs::set_permissions(&password, fs::Permissions::from_mode(0o600)).unwrap();
    let mut flags = certificates.flags("node");
    flags.push(format!("--password-file={}", password.display()));
    let mut server = manager.start(0, &flags.iter().map(String::as_str).collect::<Vec<_>>());
    let ready = format!("READY=1\nSTATUS=node 1 is listening on {}\n", server.address());
    assert_eq!(manager.through("READY").pop().unwrap(), ready);

    fs::write(&password, "new").unwrap();
    signal(server.pid(), Signal::HUP);
    let reloading = manager.next();
    let time = reloading.strip_prefix("RELOADING=1\nMONOTONIC_USEC=").expect(&reloading);
    assert!(time.trim_end().parse::<u64>().unwrap() > 0);
    assert_eq!(manager.next(), "READY=1\n");
    assert_eq!(server.text().ask("AUTH default new"), "OK", "the reload is complete");

    let exit = server.terminate();
    assert!(exit.stderr.contains("reloaded the TLS certificate"), "{exit:?}");
    assert_eq!(manager.next(), "STOPPING=1\nSTATUS=stopping\n");
}

#[test]
fn loading_a_snapshot_and_a_log_extends_the_start() {
    let manager = Manager::new();
    let mut server = Server::start_in(&manager.path("data"), &[]);
    let mut client = server.text();
    assert_eq!(client.ask("SET a 1"), "OK");
    assert!(client.ask("SNAPSHOT").starts_with("SNAPSHOT index="));
    assert_eq!(client.ask("SET b 2"), "OK");
    server.terminate();

    let _server = manager.start(0, &[]);
    let mut messages = manager.through("READY");
    messages.dedup();
    let extension = "EXTEND_TIMEOUT_USEC=90000000\n";
    let expected =
        ["STATUS=loading the snapshot", extension, "STATUS=replaying the log", extension];
    for (at, expected) in expected.into_iter().enumerate() {
        assert!(messages[at].starts_with(expected), "{messages:?}");
    }
}

#[test]
fn the_watchdog_is_fed_while_idle_and_during_a_long_command() {
    let manager = Manager::new();
    let server = manager.start(20_000, &[]);
    manager.through("READY");
    (0..5).for_each(|_| assert_eq!(manager.next(), WATCHDOG));

    let mut admin = Resp::connect(server.address());
    assert_eq!(admin.ask(&["CONFIG", "SET", "script-steps-max", "2000000000"]), ["+OK "]);
    let mut client = TcpStream::connect(server.address()).unwrap();
    client.write_all(encode_text(&["EVAL", "while true do end", "0"]).as_bytes()).unwrap();
    manager.messages.try_iter().for_each(drop);
    (0..30).for_each(|_| assert_eq!(manager.next(), WATCHDOG));
    client.set_nonblocking(true).unwrap();
    let reply = client.peek(&mut [0]).map_err(|error| error.kind());
    assert_eq!(reply, Err(ErrorKind::WouldBlock), "the script is still running");
}

#[test]
fn a_member_is_ready_without_its_peers() {
    let manager = Manager::new();
    let [client, peer] = [free_address(), free_address()];
    let other = format!("--member=2={}/{}", free_address(), free_address());
    let _server =
        manager.start(0, &["--listen", &client, &format!("--member=1={client}/{peer}"), &other]);
    manager.through("READY");
}

#[test]
fn a_joining_node_is_ready_while_it_waits_to_be_added() {
    let (manager, cluster) = (Manager::new(), Server::start(&[]));
    let mut command = kvorum();
    command.args(["serve", "--id", "2", "--join", cluster.address(), "--data"]);
    command.arg(manager.path("data")).env("NOTIFY_SOCKET", manager.path("notify"));
    let mut node = Process::start(&mut command);
    let messages = manager.through(WATCHDOG);
    assert!(node.stop(Signal::TERM).success());
    assert!(messages[0].starts_with("READY=1\nSTATUS="), "{messages:?}");
    manager.through("STOPPING=1");
}

#[test]
fn a_missing_socket_is_logged_once_and_does_not_stop_the_node() {
    let manager = Manager::new();
    fs::remove_file(manager.path("notify")).unwrap();
    let exit = manager.start(0, &[]).terminate();
    assert_eq!(exit.code, Some(0));
    assert_eq!(exit.stderr.matches("cannot notify the service manager").count(), 1, "{exit:?}");
}

#[test]
fn the_nodes_of_the_demo_do_not_inherit_the_socket() {
    let manager = Manager::new();
    let mut command = kvorum();
    command.arg("demo").env("NOTIFY_SOCKET", manager.path("notify"));
    let mut demo = Process::start(&mut command);
    demo.stdout.wait_for("leader");
    demo.stop(Signal::TERM);
    UnixDatagram::unbound().unwrap().send_to(b"end", manager.path("notify")).unwrap();
    assert_eq!(manager.next(), "end");
}
