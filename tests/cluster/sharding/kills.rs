//! Real processes are killed in each phase of a move.

use std::process::{Command, Stdio};

use kvorum::client::{Client, Options};
use kvorum_protocol::shards::Step;

use super::tap::{Tapped, Trigger};
use crate::support::process::{Process, Run as _, output_of};
use crate::support::server::{Server, kvorum};
use crate::support::{PATIENCE, until};

/// The steps at the target: the start, the copy, the end of the copy under the fence, and the
/// handover.
const PHASES: [Trigger; 4] = [
    |step| matches!(step, Step::Open(_)),
    |step| matches!(step, Step::Piece(piece) if piece.totals.is_none()),
    |step| matches!(step, Step::Piece(piece) if piece.totals.is_some()),
    |step| matches!(step, Step::Take(_)),
];

fn shard(root: &Server, line: &str) -> Command {
    let mut command = kvorum();
    command.args(["--servers", root.address(), "shard"]).args(line.split(' '));
    command
}

/// Starts two groups, with a counter in the root.
fn start() -> [Tapped; 2] {
    let groups = [Tapped::start(), Tapped::start()];
    output_of(&mut shard(&groups[0].server, &format!("add {}", groups[1].server.address())));
    assert_eq!(increment(&groups[0].server), 1);
    groups
}

fn increment(server: &Server) -> i64 {
    let options = Options { timeout: PATIENCE, ..Options::default() };
    let client = Client::new([server.address()], options).unwrap();
    client.command(&["INCR", "counter"]).unwrap().as_integer().unwrap()
}

/// Moves all slots to the group at a position, until its tap has stopped the move.
fn move_until(groups: &[Tapped; 2], target: usize, phase: Trigger, is_delivered: bool) -> String {
    groups[target].arm(phase, is_delivered);
    let line = format!("move 0-16383 --to {} --yes --force", target + 1);
    let mut operator = Process::start(&mut shard(&groups[0].server, &line));
    groups[target].wait_for_step();
    operator.kill();
    line
}

#[test]
fn the_source_takes_back_the_slots_of_a_target_that_is_lost_in_the_handover() {
    let mut groups = start();
    move_until(&groups, 1, PHASES[3], false);
    groups[1].server.kill();
    let root = &groups[0].server;
    output_of(&mut shard(root, "cancel"));
    let unconfirmed = shard(root, "abandon 2").stdin(Stdio::null()).run();
    assert_eq!(unconfirmed.status.code(), Some(2), "{unconfirmed:?}");
    let output = output_of(&mut shard(root, "abandon 2 --yes"));
    assert!(output.starts_with("group 1 gets 16384 slots (0-16383) with its keys"), "{output}");
    assert_eq!(increment(root), 2);
}

mod slow {
    use super::*;

    #[test]
    fn a_move_ends_whichever_end_is_killed_in_whichever_phase() {
        let (mut groups, mut count) = (start(), 1);
        for (phase, is_delivered) in PHASES.into_iter().flat_map(|it| [(it, false), (it, true)]) {
            // Group 2 is killed as the target and as the source. The root is killed in one of the
            // two.
            for target in [1, 0] {
                let line = move_until(&groups, target, phase, is_delivered);
                let victims = if is_delivered == (target == 0) { 0..2 } else { 1..2 };
                victims.clone().for_each(|at| _ = groups[at].server.kill());
                groups[target].disarm();
                victims.for_each(|at| groups[at].server.start_again());
                output_of(&mut shard(&groups[0].server, &line));
                count += 1;
                assert_eq!(increment(&groups[1 - target].server), count);
            }
        }
    }

    #[test]
    fn a_store_is_restored_from_its_directories_in_each_phase() {
        for (phase, is_delivered) in [(1, true), (2, true), (3, false), (3, true)] {
            let (mut groups, directory) = (start(), tempfile::tempdir().unwrap());
            move_until(&groups, 1, PHASES[phase], is_delivered);
            groups.iter_mut().for_each(|group| _ = group.server.kill());
            let [root, second] = [0, 1].map(|at| {
                let data = directory.path().join(at.to_string());
                output_of(
                    kvorum().arg("restore").arg(groups[at].server.data()).arg("--data").arg(&data),
                );
                Server::start_in(&data, &[])
            });
            let refusal = root.text().ask("GET counter");
            assert!(refusal.contains("kvorum shard add"), "{refusal}");
            output_of(&mut shard(&root, &format!("add {}", second.address())));
            until("the root serves slots", || {
                (!root.text().ask("GET counter").contains("restored")).then_some(())
            });
            assert_eq!(increment(&root), 2);
        }
    }
}
