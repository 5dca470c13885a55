//! The output and cleanup of `kvorum demo`.

use std::net::TcpStream;
use std::path::{Path, PathBuf};

use rustix::process::{Pid, Signal, kill_process, test_kill_process};

use crate::support::ports::free_demo_port;
use crate::support::process::{Process, Run as _};
use crate::support::resp::Resp;
use crate::support::server::kvorum;
use crate::support::until;

struct Demo {
    process: Process,
    /// The initial process ids of the nodes.
    pids: Vec<i32>,
    /// The address that is suggested first.
    first: String,
    servers: String,
    directory: PathBuf,
}

impl Demo {
    /// Starts the demo, and parses its introduction.
    fn start(flags: &[&str]) -> Demo {
        let mut process = Process::start(kvorum().arg("demo").args(flags));
        let (mut pids, mut directory) = (Vec::new(), PathBuf::new());
        let mut first = None;
        let servers = loop {
            let line = process.line();
            if let Some(host) = word_after(&line, "nc") {
                first.get_or_insert_with(|| format!("{host}:{}", word_after(&line, host).unwrap()));
            }
            if let Some(pid) = word_after(&line, "pid") {
                pids.push(pid.parse().unwrap());
                let log = Path::new(word_after(&line, "log").expect("a log")).to_owned();
                directory = log.parent().expect("a directory").to_owned();
            }
            if let Some(servers) = line.trim().strip_prefix("export KVORUM_SERVERS=") {
                break servers.to_owned();
            }
        };
        assert_eq!(pids.len(), 3);
        assert!(directory.is_dir());
        Demo { process, pids, first: first.expect("a first suggestion"), servers, directory }
    }
}

fn word_after<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    let mut words = line.split_whitespace().skip_while(|word| *word != name);
    words.nth(1)
}

fn pid(raw: i32) -> Pid {
    Pid::from_raw(raw).expect("a process id")
}

fn is_gone(raw: i32) -> bool {
    test_kill_process(pid(raw)).is_err()
}

mod slow {
    use super::*;

    /// This is a single test, because concurrent demos would use the same ports.
    #[test]
    fn the_demo_shows_an_election_and_cleans_up() {
        let mut demo = Demo::start(&[]);
        demo.process.stdout.wait_for("can read and write through any node");
        let line = demo.process.stdout.wait_for(" leads in term ");
        let leader = word_after(&line, "node").unwrap().to_owned();
        let number: usize = leader.parse().unwrap();
        let address = demo.servers.split(',').nth(number - 1).unwrap();
        assert_eq!(demo.first, address, "the first suggested address is the leader's");
        let victim: i32 = line.trim_end_matches(')').rsplit(' ').next().unwrap().parse().unwrap();
        assert!(demo.pids.contains(&victim), "{line}");
        let call = |arguments: &[&str]| {
            let output = kvorum().args(arguments).env("KVORUM_SERVERS", &demo.servers).run();
            String::from_utf8(output.stdout).unwrap()
        };
        assert_eq!(call(&["set", "greeting", "hello"]), "OK\n");
        for server in demo.servers.split(',') {
            let write = || Resp::connect(server).ask(&["SET", "k", "v"]).concat();
            until("the node accepts a write", || write().starts_with("+OK").then_some(()));
        }
        kill_process(pid(victim), Signal::KILL).unwrap();
        assert_eq!(call(&["set", "greeting", "after its death"]), "OK\n");
        assert_eq!(call(&["get", "greeting"]), "after its death\n");
        demo.process
            .stdout
            .wait_for(&format!("node {leader} was killed (signal 9); it starts again in 5 s"));
        let line = demo.process.stdout.wait_for(" leads in term ");
        assert!(line.contains(&format!(" ms after node {leader} died")), "{line}");
        // Once the killed node is back, the cluster tolerates another failure.
        let line = demo.process.stdout.wait_for(&format!("node {leader} restarted (pid "));
        let again = line.trim_end_matches(')').rsplit(' ').next().unwrap().parse().unwrap();
        demo.process.stdout.wait_for(&format!("node {leader} follows node "));
        demo.pids.push(again);
        assert_eq!(demo.process.stop(Signal::INT).code(), Some(0));
        assert!(demo.pids.iter().all(|&pid| is_gone(pid)), "{:?}", demo.pids);
        assert!(!demo.directory.exists());

        // Closing the terminal sends SIGHUP.
        let port = free_demo_port();
        let mut demo = Demo::start(&["--port", &port.to_string()]);
        let expected = [0, 1, 2].map(|at| format!("127.0.0.1:{}", port + at));
        assert_eq!(demo.servers, expected.join(","));
        let second = kvorum().args(["demo", "--port", &port.to_string()]).run();
        assert_eq!(second.status.code(), Some(1), "{second:?}");
        let words = String::from_utf8(second.stderr).unwrap();
        assert!(words.starts_with(&format!("kvorum: cannot listen on port {port}: ")), "{words}");
        assert_eq!(demo.process.stop(Signal::HUP).code(), Some(0));
        assert!(demo.pids.iter().all(|&pid| is_gone(pid)), "{:?}", demo.pids);
        assert!(!demo.directory.exists());

        let demo = Demo::start(&[]);
        demo.process.signal(Signal::KILL);
        for &pid in &demo.pids {
            until("the nodes end with the demo", || is_gone(pid).then_some(()));
        }
        std::fs::remove_dir_all(&demo.directory).unwrap();
    }

    #[test]
    fn a_sharded_store_is_rebalanced_and_loses_no_write() {
        let port = free_demo_port().to_string();
        let mut process = Process::start(kvorum().args(["demo", "--shards", "3", "--port", &port]));
        process.stdout.wait_for("added group 3");
        process.stdout.wait_for("$ kvorum shard balance");
        for _ in 0..2 {
            process.stdout.wait_for("): done");
        }
        process.stdout.wait_for("killing the leader of group ");
        process.stdout.wait_for("was killed (signal 9)");
        let verdict = process.stdout.wait_for("read back 10000 loaded keys and ");
        assert!(word_after(&verdict, "and").unwrap().parse::<u64>().unwrap() >= 300, "{verdict}");
        assert!(verdict.contains("none is lost"), "{verdict}");
        let lines =
            [1, 2, 3].map(|id| process.stdout.wait_for(&format!("group 3  node {id}  pid ")));
        assert_eq!(process.stop(Signal::INT).code(), Some(0));
        for line in &lines {
            // The killed machine has no process until its restart.
            let pid = word_after(line, "pid").unwrap();
            assert!(pid == "-" || is_gone(pid.parse().unwrap()), "{line}");
            assert!(TcpStream::connect(word_after(line, "clients").unwrap()).is_err(), "{line}");
            assert!(!Path::new(word_after(line, "log").unwrap()).exists());
        }
    }
}
