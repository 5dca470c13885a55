//! SIGTERM costs no request that a node has read.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;

use rustix::process::{Pid, Signal, kill_process};

use super::ask;
use crate::support::cluster::Cluster;
use crate::support::ports::free_address;
use crate::support::resp::{Resp, encode_text};
use crate::support::server::Server;
use crate::support::{PATIENCE, SetOnDrop, http, until};

const FORWARD: [&str; 2] = ["--follower-writes", "forward"];
const PIPELINE: usize = 16;

fn terminate(server: &Server) {
    let pid = Pid::from_raw(server.pid().try_into().unwrap()).unwrap();
    kill_process(pid, Signal::TERM).unwrap();
}

/// Sends pipelines of `INCR` until the connection ends, and counts the increments that
/// are answered.
fn count_on(mut stream: TcpStream, answered: &AtomicU64, is_done: &AtomicBool) {
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut replies = BufReader::new(stream.try_clone().unwrap()).lines();
    // `READWRITE` waits for the earlier replies, so the second half is read but not begun.
    let half = encode_text(&["INCR", "counter"]).repeat(PIPELINE / 2);
    let pipeline =
        [&*half, &encode_text(&["READWRITE"]), &half, &encode_text(&["EXISTS", "counter"])]
            .concat();
    while !is_done.load(Relaxed) && stream.write_all(pipeline.as_bytes()).is_ok() {
        for position in 0..PIPELINE + 2 {
            let Some(Ok(reply)) = replies.next() else {
                return assert_eq!(position, 0, "a pipeline is answered completely or not at all");
            };
            assert!(reply.starts_with([':', '+']), "{reply}");
        }
        answered.fetch_add(PIPELINE as u64, Relaxed);
    }
}

#[test]
fn a_node_without_a_majority_fails_its_requests_before_it_exits() {
    let mut cluster = Cluster::prepare(3, 0, &FORWARD);
    cluster.start_node_with(1, &["--quorum-timeout-ms", "60000"]);
    let (mut client, mut other) =
        (Resp::connect(cluster.address(1)), Resp::connect(cluster.address(1)));
    client.send(&["INCR", "k"]);
    until("the node holds the write", || {
        ask(&mut other, "INFO").contains("forwarded_writes_pending:1\r\n").then_some(())
    });
    assert_eq!(cluster.terminate(1).code, Some(0));
    assert!(client.next().starts_with("-TRYAGAIN "));
}

#[test]
fn a_node_is_unready_but_serves_during_the_shutdown_delay() {
    let address = free_address();
    let mut server = Server::start(&["--http-listen", &address, "--shutdown-delay", "3600s"]);
    let has_status = |status| (http::get(&address, "/readyz").status == status).then_some(());
    until("the node is ready", || has_status(200));
    terminate(&server);
    until("the node is not ready", || has_status(503));
    assert_eq!(http::get(&address, "/livez").status, 200);
    assert_eq!(server.text().ask("SET k v"), "OK");
    assert_eq!(server.terminate().code, Some(0), "a second signal ends the delay");
}

#[test]
fn a_node_stops_after_the_shutdown_delay() {
    assert_eq!(Server::start(&["--shutdown-delay", "50ms"]).terminate().code, Some(0));
}

mod slow {
    use super::*;

    #[test]
    fn a_rolling_restart_answers_every_applied_write_without_an_error() {
        let mut cluster = Cluster::start_with(3, 0, &FORWARD);
        let addresses = [1, 2, 3].map(|id| cluster.address(id).to_owned());
        let (answered, is_done) = ([(); 3].map(|()| AtomicU64::new(0)), AtomicBool::new(false));
        let await_progress = || {
            for answered in &answered {
                let before = answered.load(Relaxed);
                until("each node answers", || (answered.load(Relaxed) > before).then_some(()));
            }
        };
        thread::scope(|scope| {
            let (_stop, is_done) = (SetOnDrop(&is_done), &is_done);
            for (address, answered) in addresses.iter().zip(&answered).cycle().take(6) {
                scope.spawn(move || {
                    let connect = || match is_done.load(Relaxed) {
                        true => Some(None),
                        false => TcpStream::connect(address).ok().map(Some),
                    };
                    while let Some(stream) = until("the node listens", connect) {
                        count_on(stream, answered, is_done);
                    }
                });
            }
            await_progress();
            for id in [cluster.followers(), vec![cluster.leader()]].concat() {
                assert_eq!(cluster.terminate(id).code, Some(0));
                cluster.start_node(id);
                await_progress();
            }
        });
        let answered: u64 = answered.iter().map(|count| count.load(Relaxed)).sum();
        assert_eq!(cluster.text(1).ask("GET counter"), format!("VALUE {answered}"));
    }
}
