//! Shutdown requests, unread log output and heavy load.

use std::io::{ErrorKind, PipeWriter, Read as _, Write as _, pipe};
use std::net::TcpStream;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::io::ioctl_fionbio;
use rustix::process::{Pid, Signal, kill_process};

use crate::support::client::Text;
use crate::support::cluster::{Cluster, Place};
use crate::support::process::Process;
use crate::support::server::{Server, kvorum};
use crate::support::strace::{self, DISK_SYNCS, Strace};
use crate::support::until;

/// Fills a pipe's buffer.
fn fill(pipe: &mut PipeWriter) {
    ioctl_fionbio(&*pipe, true).unwrap();
    for bytes in [4096, 1] {
        let lines = vec![b'\n'; bytes];
        let full = until("it is full", || pipe.write(&lines).err());
        assert_eq!(full.kind(), ErrorKind::WouldBlock);
    }
    ioctl_fionbio(&*pipe, false).unwrap();
}

#[test]
fn a_full_standard_error_does_not_block_the_node() {
    let temp = tempfile::tempdir().unwrap();
    let (mut reader, mut log) = pipe().unwrap();
    fill(&mut log);
    let arguments = ["serve", "--listen", "127.0.0.1:0", "--data"];
    let mut command = kvorum();
    command.args(arguments).arg(temp.path()).stdout(Stdio::piped()).stderr(log);
    let mut node = Process::spawn(&mut command);
    drop(command);
    let line = node.line();
    let mut client = Text::connect(line.trim().rsplit_once('=').expect("it is ready").1);
    for _ in 0..3 {
        assert_eq!(client.ask("SET k v"), "OK");
        assert!(client.ask("SNAPSHOT").starts_with("SNAPSHOT"), "each of them is logged");
    }
    assert_eq!(node.stop(Signal::TERM).code(), Some(0));
    let mut printed = Vec::new();
    reader.read_to_end(&mut printed).unwrap();
    assert!(printed.iter().all(|byte| *byte == b'\n'), "the pipe was full");
}

#[test]
fn a_full_standard_output_does_not_block_the_node() {
    let temp = tempfile::tempdir().unwrap();
    let (_reader, mut output) = pipe().unwrap();
    fill(&mut output);
    let address = Place::free().client;
    let mut node = Process::spawn(
        kvorum()
            .args(["serve", "--listen", &address, "--data"])
            .arg(temp.path())
            .stdout(output)
            .stderr(Stdio::null()),
    );
    until("it listens", || TcpStream::connect(&address).ok());
    let mut client = Text::connect(&address);
    until("it serves", || (client.ask("SET k v") == "OK").then_some(()));
    assert_eq!(node.stop(Signal::TERM).code(), Some(0));
}

#[test]
fn a_fatal_error_is_printed_before_the_exit() {
    let temp = tempfile::tempdir().unwrap();
    let first = Server::start_in(temp.path(), &[]);
    let second = Server::try_start(temp.path(), &[]).err().expect("the directory is in use");
    assert_eq!(second.code, Some(1));
    assert!(second.error_line().contains(temp.path().to_str().unwrap()));
    drop(first);
}

#[test]
fn sigterm_stops_a_node_that_waits_to_join() {
    let temp = tempfile::tempdir().unwrap();
    let mut node = Process::start(
        kvorum().args(["serve", "--id", "4", "--join", "127.0.0.1:9", "--data"]).arg(temp.path()),
    );
    node.stderr.wait_for("retrying");
    // A closed terminal, and a supervisor that repeats its signal.
    for signal in [Signal::HUP, Signal::TERM, Signal::TERM] {
        node.signal(signal);
    }
    let exit = node.wait();
    assert_eq!((exit.code(), exit.signal()), (Some(0), None));
}

#[test]
fn sigterm_stops_a_node_that_starts_on_a_hung_disk() {
    assert_eq!(stop_during_hung_sync(None), 0);
}

#[test]
fn sigterm_stops_a_node_whose_disk_hangs_on_the_guard_file() {
    let guard = format!("segment-DO-NOT-REMOVE-needs-kvorum-{}", env!("CARGO_PKG_VERSION"));
    assert_eq!(stop_during_hung_sync(Some(&guard)), 1);
}

/// Sends SIGTERM while strace delays the first sync, or the sync of a file that the node writes
/// while it serves. Returns the exit code.
fn stop_during_hung_sync(file: Option<&str>) -> i32 {
    let temp = tempfile::tempdir().unwrap();
    let binary = kvorum();
    let inject = format!("inject={DISK_SYNCS}:delay_enter=600000000");
    let mut strace = Process::start(
        Command::new("strace")
            .args(["-f", "-o"])
            .arg(temp.path().join("calls"))
            .args(["-e", &format!("trace={DISK_SYNCS}"), "-e", &inject])
            .args(file.map(|file| format!("--trace-path={}/data/{file}", temp.path().display())))
            .arg(binary.get_program())
            .args(["serve", "--listen", "127.0.0.1:0", "--data"])
            .arg(temp.path().join("data")),
    );
    if file.is_some() {
        let ready = strace.stdout.next().unwrap();
        let mut client = Text::connect(ready.trim().rsplit('=').next().unwrap());
        assert_eq!(client.ask("SET k v"), "OK");
    }
    let node = until("it waits for the disk", || {
        let calls = std::fs::read_to_string(temp.path().join("calls")).ok()?;
        calls.contains("sync").then_some(())?;
        let children = format!("/proc/{0}/task/{0}/children", strace.id());
        std::fs::read_to_string(children).unwrap().split(' ').next()?.parse().ok()
    });
    kill_process(Pid::from_raw(node).unwrap(), Signal::TERM).unwrap();
    let code = until("the main thread exits", || exit_code_of(node));
    strace.kill();
    code
}

/// The exit code of a process whose first thread is gone; others may be held in a system call.
fn exit_code_of(process: i32) -> Option<i32> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap();
    let words: Vec<&str> = stat.rsplit_once(") ").unwrap().1.split_whitespace().collect();
    // See proc_pid_stat(5): the state is the third field, the code the last one, as for wait(2).
    (words[0] == "Z").then(|| words[49].parse::<i32>().unwrap() >> 8)
}

#[test]
fn a_node_with_a_dead_disk_exits_with_an_error() {
    if !strace::is_allowed() {
        return;
    }
    let mut node = Server::start(&[]);
    let delay = Strace::inject(node.pid(), DISK_SYNCS, "delay_enter=600000000");
    let mut client = node.raw();
    client.send(b"SET k v\n");
    assert_eq!(node.text().ask("PING"), "PONG", "it has read the other line, too");
    let pid = i32::try_from(node.pid()).unwrap();
    kill_process(Pid::from_raw(pid).unwrap(), Signal::TERM).unwrap();
    until("the main thread exits", || exit_code_of(pid));
    delay.kill();
    let exit = node.wait();
    assert_eq!(exit.code, Some(1), "{exit:?}");
    assert!(exit.stderr.contains("the disk did not respond"), "{exit:?}");
}

#[test]
fn sighup_reloads_the_secret() {
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("secret");
    let write = |secret: &str| {
        use std::os::unix::fs::PermissionsExt as _;
        std::fs::write(&file, secret).unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).unwrap();
    };
    write("the secret of the first days");
    let flags = ["--cluster-secret-file", file.to_str().unwrap()];
    let mut cluster = Cluster::start_with(3, 0, &flags);
    let leader = cluster.leader();
    write("another one that nobody else knows");
    for id in 1..=3 {
        let pid = i32::try_from(cluster.node(id).pid()).unwrap();
        kill_process(Pid::from_raw(pid).unwrap(), Signal::HUP).unwrap();
    }
    // A restarted node has only the new secret, so its peers must have reloaded it.
    let follower = cluster.followers()[0];
    cluster.terminate(follower);
    cluster.start_node(follower);
    assert_eq!(cluster.text(leader).ask("SET k v"), "OK");
    cluster.wait_until_applied(&[follower]);
    assert_eq!(cluster.leader(), leader);
}

mod slow {
    use super::*;

    /// A resumed node must read its pending messages before it checks the election timeout.
    #[test]
    fn a_resumed_follower_starts_no_election() {
        let mut cluster = Cluster::start_with(3, 0, &["--trace-peers"]);
        let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
        cluster.wait_until_applied(&[follower]);
        let term = cluster.node(leader).status("term");
        for round in 0..3 {
            cluster.pause(follower);
            // Twice the longest time that a follower waits for its leader.
            let end = Instant::now() + Duration::from_millis(1200);
            let mut client = cluster.text(leader);
            until("the pause is over", || {
                assert_eq!(client.ask(&format!("SET k {round}")), "OK");
                (Instant::now() > end).then_some(())
            });
            cluster.resume(follower);
            cluster.wait_until_applied(&[follower]);
        }
        assert_eq!(cluster.node(leader).status("term"), term);
        let trace = cluster.terminate(follower).stderr;
        let own = format!(" {follower}->");
        let mut printed = trace.lines().filter(|line| line.contains(&own));
        printed.find(|line| line.contains(" ACK ")).expect("it has followed");
        assert_eq!(printed.find(|line| line.contains("PRE_VOTE_REQUEST")), None);
    }

    /// Large values must not delay heartbeats.
    #[test]
    fn large_values_in_flight_cause_no_election() {
        const CONNECTIONS: usize = 10;
        const VALUES: usize = 6;
        let cluster = Cluster::start_with(3, 0, &["--quorum-timeout-ms", "60000"]);
        let leader = cluster.leader();
        let term = cluster.node(leader).status("term");
        let value = vec![b'x'; 1_000_000];
        std::thread::scope(|scope| {
            for connection in 0..CONNECTIONS {
                let (mut client, value) = (cluster.node(leader).raw(), &value);
                scope.spawn(move || {
                    for at in 0..VALUES {
                        client.send(format!("SET k{connection}.{at} ").as_bytes());
                        client.send(value);
                        client.send(b"\n");
                    }
                    for _ in 0..VALUES {
                        assert_eq!(client.line().as_deref(), Some("OK"));
                    }
                });
            }
        });
        cluster.wait_until_applied(&[1, 2, 3]);
        assert_eq!((cluster.leader(), cluster.node(leader).status("term")), (leader, term));
    }
}
