//! `kvorum shard`, and the other commands and the monitoring on a sharded store.

mod commands;
mod refusals;

use std::process::Output;

use kvorum::client::{Client, Options};
use serde_json::Value;

use crate::support::http::{get, metric};
use crate::support::ports::free_address;
use crate::support::process::{Process, Run as _};
use crate::support::store::{Group, Store};
use crate::support::terminal::Terminal;
use crate::support::until;

const FAST: [&str; 2] = ["--fsync", "never"];

fn client(group: &Group) -> Client {
    Client::new(group.servers().split(','), Options::default()).unwrap()
}

/// Stores `count` keys of 1000 bytes.
fn fill(group: &Group, count: u32) {
    let client = client(group);
    (0..count).for_each(|at| _ = client.set(format!("key:{at}"), [b'v'; 1000]).unwrap());
}

fn list(store: &Store) -> Value {
    serde_json::from_str(&store.shard(&["list", "--json"])).unwrap()
}

/// Returns one number of each group in the JSON of a list or a plan.
fn column(json: &Value, name: &str) -> Vec<u64> {
    json["groups"].as_array().unwrap().iter().map(|group| group[name].as_u64().unwrap()).collect()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[track_caller]
pub fn assert_fails(output: Output, code: i32, cause: &str) {
    let errors = text(&output.stderr);
    let is_named = errors.lines().last().is_some_and(|line| line.contains(cause));
    assert!(output.status.code() == Some(code) && is_named, "{}: {errors}", output.status);
}

#[test]
fn a_move_waits_for_a_source_that_stops_before_the_confirmation() {
    let mut store = Store::launch(&[1, 1], &FAST);
    store.shard(&["add", store.group(2).address(1)]);
    store.shard(&["move", "0-99", "--to", "2", "--force"]);
    let mut terminal = Terminal::start(&mut store.command(&["shard", "move", "0-9", "--to", "1"]));
    terminal.expect("Proceed? [y/N] ");
    store.group_mut(2).kill(1);
    terminal.press("y\n");
    terminal.expect("waiting");
}

mod slow {
    use super::*;

    #[test]
    fn a_store_grows_and_shrinks() {
        let store = Store::launch(&[1, 1, 1], &FAST);
        fill(store.root(), 300);
        assert!(store.shard(&["list"]).contains("not sharded"));
        let added = store.shard(&["add", store.group(2).address(1), store.group(3).address(1)]);
        assert!(added.contains("added group 2 (") && added.contains("added group 3 ("), "{added}");

        let plan = store.shard(&["balance", "--dry-run", "--force", "--json"]);
        let plan: Value = serde_json::from_str(&plan).unwrap();
        assert!(column(&plan, "keys").iter().all(|keys| (85..115).contains(keys)), "{plan}");
        let mut terminal = Terminal::start(&mut store.command(&["shard", "balance", "--force"]));
        assert!(terminal.expect("Proceed? [y/N] ").contains("After the moves:"));
        terminal.press("\n");
        assert_eq!(terminal.end().0, Some(1));
        assert_eq!(column(&list(&store), "slots"), [16_384, 0, 0]);

        let mut terminal = Terminal::start(&mut store.command(&["shard", "balance", "--force"]));
        terminal.expect("Proceed? [y/N] ");
        terminal.press("y\n");
        let (code, output) = terminal.end();
        assert_eq!((code, output.matches("): done").count()), (Some(0), 2), "{output}");
        for name in ["slots", "keys", "bytes"] {
            assert_eq!(column(&list(&store), name), column(&plan, name), "{name}");
        }
        assert!(store.shard(&["balance"]).contains("nothing to move"));

        // --servers may name any group, even the one that is removed.
        let mut remove = crate::support::server::kvorum();
        remove.args(["shard", "remove", "2", "--servers", store.group(2).address(1)]);
        let removed = remove.run();
        assert!(text(&removed.stdout).contains("removed group 2"), "{removed:?}");
        let groups = list(&store);
        assert_eq!(column(&groups, "group"), [1, 3]);
        assert_eq!(column(&groups, "keys").iter().sum::<u64>(), 300);
        assert_fails(
            store.try_shard(&["add", store.group(2).address(1)]),
            2,
            "the removed group 2",
        );
    }

    #[test]
    fn a_waiting_move_is_shown_followed_and_cancelled() {
        let (mut store, http) = (Store::launch(&[], &[]), free_address());
        store.push(Group::launch(1, &["--http-listen", &http]));
        store.push(Group::launch(1, &FAST));
        assert_eq!(metric(&http, "kvorum_shard_slots"), None);
        assert!(!store.root().text(1).ask("STATUS").contains("group"));
        store.join(2);
        store.move_slots("100-199", 2);
        store.group_mut(2).kill(1);
        store.plan("0-99", &[[1, 2]]);

        until("the move waits", || {
            metric(&http, "kvorum_shard_move_waiting").filter(|it| *it == 1.0)
        });
        for (name, value) in
            [("slots", 16_284.0), ("groups", 2.0), ("move_phase{phase=\"copying\"}", 1.0)]
        {
            assert_eq!(metric(&http, &format!("kvorum_shard_{name}")), Some(value), "{name}");
        }
        let page: Value = serde_json::from_str(&get(&http, "/status.json").body).unwrap();
        assert_eq!(page["node"]["shards"]["groups"][1]["ranges"], "100-199");
        assert!(page["node"]["shards"]["moves"][0]["progress"]["waits_for"].is_string(), "{page}");
        assert_eq!(store.root().node(1).status("move_to"), "2");
        let status = store.command(&["status"]).run();
        let listed = store.try_shard(&["list", "--timeout-ms", "3000"]);
        assert_eq!(listed.status.code(), Some(1), "{listed:?}");
        assert_eq!(text(&listed.stderr).lines().count(), 1, "{listed:?}");
        for output in [text(&status.stdout), text(&listed.stdout)] {
            let is_shown = output.contains("move 2 (slots 0-99 from group 1 to 2): copying");
            assert!(is_shown && output.contains("; waiting: "), "{output}");
        }

        assert_fails(
            store.try_shard(&["move", "500", "--to", "2"]),
            2,
            "another plan is in progress",
        );
        let spawn = |arguments: &[&str]| Process::start(&mut store.command(arguments));
        let mut follower = spawn(&["shard", "move", "0-99", "--to", "2"]);
        assert!(follower.stderr.next().unwrap().contains("already in progress"));
        let mut cancel = spawn(&["shard", "cancel"]);
        until("the move is aborted", || {
            let line = store.root().text(1).ask("STATUS");
            (!line.contains("move_phase=copying")).then_some(())
        });
        store.group_mut(2).start_node(1);
        assert!(text(&cancel.output().stdout).contains("cancelled 1 of 1 moves"));
        assert_eq!(follower.wait().code(), Some(1));
        let error = follower.stderr.by_ref().last().unwrap();
        assert!(error.contains("move 2 failed, and its slots stay in group 1"));
        assert_eq!(column(&list(&store), "slots"), [16_284, 100]);
        assert!(store.shard(&["cancel"]).contains("no move"));
    }
}
