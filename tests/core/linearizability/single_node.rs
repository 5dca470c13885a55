//! One node under continuous client traffic.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use super::clients::{Client, Protocol, Recorder};
use crate::support::SetOnDrop;
use crate::support::linearizable::STEPS_MAX;
use crate::support::register::{StoreHistory, check_store};
use crate::support::server::Server;
use crate::support::strace::{self, DISK_SYNCS, DISK_WRITES, Strace};

/// The request limit of one client between restarts. It is never reached, so each fault hits a busy
/// server.
const REQUESTS_MAX: usize = 5000;

/// The fault that ends a round.
#[derive(Clone, Copy, Debug)]
enum Fault {
    /// A crash. Some of its last answers are lost with it.
    Kill,
    /// A crash after a short pause, which lets the last replies arrive.
    PauseAndKill,
    /// A crash while disk writes are stalled, which loses the unwritten entries.
    KillWithStuckWrites,
    /// A crash after a stalled sync.
    KillAfterStuckSync,
    /// SIGTERM.
    Terminate,
}

use Fault::{Kill, KillAfterStuckSync, KillWithStuckWrites, PauseAndKill, Terminate};

fn clients() -> Vec<Client> {
    let kinds = [
        (Protocol::Binary, 1),
        (Protocol::Binary, 1),
        (Protocol::Binary, 8),
        (Protocol::Binary, 8),
        (Protocol::Text, 1),
        (Protocol::Text, 4),
        (Protocol::Resp, 4),
    ];
    let numbered = (1..).zip(kinds);
    numbered.map(|(number, (protocol, depth))| Client::new(number, protocol, depth)).collect()
}

/// Injects these faults under load, restarts the server after each, and checks the history.
fn run_with_faults(arguments: &[&str], faults: &[Fault]) {
    // No write may time out while the disk is stalled, however slow this machine is.
    let mut server = Server::start(&[arguments, &["--quorum-timeout-ms", "60000"]].concat());
    let mut clients = clients();
    let observer = Client::new(99, Protocol::Binary, 1);
    let recorder = Recorder::default();
    for (round, fault) in (1..).zip(faults) {
        // The count varies, so that the fault hits a different point each time.
        let answers = recorder.history().returned_count() + 1500 + round * 97;
        run_round(&mut server, &mut clients, &observer, &recorder, answers, *fault);
        server.start_again();
        observer.look(server.address(), &recorder);
    }
    let history = recorder.history();
    match check_store(&history, STEPS_MAX) {
        Err(failure) => panic!("{failure}"),
        Ok(steps) => {
            let (all, returned) = (history.operations().len(), history.returned_count());
            println!("{returned} of {all} calls returned; decided in {steps} steps");
        }
    }
}

fn run_round(
    server: &mut Server,
    clients: &mut [Client],
    observer: &Client,
    recorder: &Recorder,
    answers: usize,
    fault: Fault,
) {
    let stop = AtomicBool::new(false);
    let depth: usize = clients.iter().map(|client| client.depth).sum();
    let address = server.address().to_owned();
    // The clients connect before the fault.
    let links: Vec<_> = clients.iter().map(|client| client.connect(&address)).collect();
    let open_before = open_calls(&recorder.history());
    // Waits until all clients are blocked, or until replies continue, which the checker would
    // catch.
    let all_wait = || {
        recorder.wait_until(|history| {
            let open = open_calls(history) - open_before;
            open == depth || history.returned_count() > answers + 500
        });
    };
    thread::scope(|scope| {
        let asking: Vec<_> = clients
            .iter_mut()
            .zip(links)
            .map(|(client, link)| {
                let stop = &stop;
                scope.spawn(move || client.ask(link, recorder, REQUESTS_MAX, stop))
            })
            .collect();
        let _stop = SetOnDrop(&stop);
        recorder.wait_until(|history| history.returned_count() >= answers);
        match fault {
            Kill => {}
            PauseAndKill => {
                server.pause();
                stop.store(true, Relaxed);
                for thread in asking {
                    thread.join().expect("a client failed");
                }
            }
            KillWithStuckWrites => {
                let stuck = Strace::inject(server.pid(), DISK_WRITES, "delay_enter=600000000");
                all_wait();
                observer.look(&address, recorder);
                server.kill_in_the_middle_of(stuck);
                return;
            }
            KillAfterStuckSync => {
                let stuck = Strace::inject(server.pid(), DISK_SYNCS, "delay_enter=600000000");
                all_wait();
                observer.look(&address, recorder);
                stuck.detach();
                let more = recorder.history().returned_count() + 100;
                recorder.wait_until(|history| history.returned_count() >= more);
            }
            Terminate => {
                assert_eq!(server.terminate().code, Some(0));
                return;
            }
        }
        server.kill();
    });
}

fn open_calls(history: &StoreHistory) -> usize {
    history.operations().len() - history.returned_count()
}

mod long {
    use super::*;

    #[test]
    fn a_node_that_crashes_and_stalls_is_linearizable() {
        if !strace::is_allowed() {
            return;
        }
        let faults = [
            KillWithStuckWrites,
            Kill,
            PauseAndKill,
            KillAfterStuckSync,
            Terminate,
            PauseAndKill,
            KillWithStuckWrites,
            Kill,
            KillWithStuckWrites,
            PauseAndKill,
            KillAfterStuckSync,
            PauseAndKill,
        ];
        run_with_faults(&[], &faults);
    }

    #[test]
    fn a_node_without_fsync_is_linearizable_across_process_crashes() {
        if !strace::is_allowed() {
            return;
        }
        let faults =
            [PauseAndKill, KillWithStuckWrites, Kill, PauseAndKill, Terminate, PauseAndKill];
        run_with_faults(&["--fsync", "never"], &faults);
    }
}
