//! Redis clients behind a round-robin TCP balancer, which knows nothing about leaders.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread::{self, Scope};
use std::time::Duration;

use crate::support::resp::{Resp, encode_text};
use crate::support::until;
use crate::trial::{Plan, Trial, Wires};

const CLIENTS: usize = 6;
const PIPELINE: u64 = 4;

/// A client reconnects after this many pipelines, so that all nodes stay in use.
const PIPELINES_PER_CONNECTION: usize = 25;

/// A client or the balancer gives up on a node after this time.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
struct Counts {
    acknowledged: AtomicU64,
    unknown: AtomicU64,
    is_over: AtomicBool,
}

/// Stops the clients and the balancer when it is dropped.
struct Stop<'a>(&'a Counts, SocketAddr);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, SeqCst);
        let _ = TcpStream::connect(self.1);
    }
}

/// Connects each client to the next node that accepts the connection.
fn balance<'s>(
    scope: &'s Scope<'s, '_>,
    port: &TcpListener,
    nodes: &[SocketAddr],
    counts: &Counts,
) {
    let mut nodes = nodes.iter().cycle();
    for client in port.incoming().flatten().take_while(|_| !counts.is_over.load(SeqCst)) {
        let mut next = nodes.by_ref().take(3).map(|it| TcpStream::connect_timeout(it, TIMEOUT));
        let Some(node) = next.find_map(Result::ok) else { continue };
        for (from, to) in [(&client, &node), (&node, &client)] {
            let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
            to.set_nodelay(true).unwrap();
            scope.spawn(move || {
                let _ = io::copy(&mut from, &mut to);
                let _ = to.shutdown(Shutdown::Both);
            });
        }
    }
}

/// Increments the counter over one connection. An increment is unknown until its reply arrives.
fn increment(balancer: SocketAddr, counts: &Counts) -> io::Result<()> {
    let mut stream = BufReader::new(TcpStream::connect(balancer)?);
    stream.get_ref().set_read_timeout(Some(TIMEOUT))?;
    for _ in (0..PIPELINES_PER_CONNECTION).take_while(|_| !counts.is_over.load(SeqCst)) {
        counts.unknown.fetch_add(PIPELINE, SeqCst);
        let pipeline: String = (0..PIPELINE).map(|_| encode_text(&["INCR", "balanced"])).collect();
        stream.get_mut().write_all(pipeline.as_bytes())?;
        for _ in 0..PIPELINE {
            let mut reply = String::new();
            stream.read_line(&mut reply)?;
            match reply.split([' ', '\r']).next().unwrap_or_default() {
                _ if !reply.ends_with('\n') => return Ok(()),
                "-INDOUBT" => continue,
                "-TRYAGAIN" => {}
                word if word.starts_with(':') => _ = counts.acknowledged.fetch_add(1, SeqCst),
                _ => panic!("unexpected reply: {reply}"),
            }
            counts.unknown.fetch_sub(1, SeqCst);
        }
    }
    Ok(())
}

fn disturb_leaders(trial: &mut Trial<'_>, await_progress: impl Fn()) {
    for fault in ["kill", "freeze", "cut", "kill"] {
        await_progress();
        let leader = trial.cluster.leader();
        let others: Vec<usize> = (1..=3).filter(|id| *id != leader).collect();
        match fault {
            "kill" => trial.cluster.kill(leader),
            "freeze" => trial.cluster.pause(leader),
            _ => others.iter().for_each(|other| trial.network().cut(leader, *other)),
        }
        trial.cluster.leader_of(&others);
        await_progress();
        match fault {
            "kill" => trial.cluster.start_node(leader),
            "freeze" => trial.cluster.resume(leader),
            _ => trial.network().heal(),
        }
    }
    await_progress();
}

#[test]
fn a_counter_behind_a_balancer_loses_and_repeats_nothing() {
    let arguments = &["--quorum-timeout-ms", "2000"];
    let plan = Plan::new("INCR behind a balancer; leaders are killed, frozen and cut off");
    Plan { wires: Wires::Network, arguments, ..plan }.run(|trial| {
        let (counts, port) = (Counts::default(), TcpListener::bind("127.0.0.1:0").unwrap());
        let nodes = [1, 2, 3].map(|id| trial.cluster.address(id).parse().unwrap());
        let balancer = port.local_addr().unwrap();
        thread::scope(|scope| {
            let _stop = Stop(&counts, balancer);
            scope.spawn(|| balance(scope, &port, &nodes, &counts));
            for _ in 0..CLIENTS {
                scope.spawn(|| {
                    while !counts.is_over.load(SeqCst) {
                        let _ = increment(balancer, &counts);
                    }
                });
            }
            disturb_leaders(trial, || {
                let goal = counts.acknowledged.load(SeqCst) + 200;
                until("increments", || (counts.acknowledged.load(SeqCst) >= goal).then_some(()));
            });
        });
        let mut reader = Resp::connect(trial.cluster.address(trial.cluster.leader()));
        reader.send(&["INCRBY", "balanced", "0"]);
        let counter: u64 = reader.next().trim_matches([':', ' ']).parse().unwrap();
        let (acknowledged, unknown) =
            (counts.acknowledged.into_inner(), counts.unknown.into_inner());
        let figures = format!("counter {counter}, {acknowledged} acknowledged, {unknown} unknown");
        assert!((acknowledged..=acknowledged + unknown).contains(&counter), "{figures}");
        trial.note(&figures);
    });
}
