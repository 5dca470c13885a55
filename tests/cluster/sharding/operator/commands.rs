//! The other commands and the console on a store with two groups.

use serde_json::Value;

use super::{FAST, assert_fails, client, text};
use crate::support::browser::Browser;
use crate::support::ports::free_address;
use crate::support::process::{Process, Run as _};
use crate::support::server::kvorum;
use crate::support::store::{Group, Store, keys_in};

const UPPER: &str = "8192-16383";

/// Returns a key of group 1 and a key of group 2.
fn keys() -> [String; 2] {
    [("0-8191", "k:a"), (UPPER, "k:b")].map(|(slots, key)| keys_in(slots, key).next().unwrap())
}

mod programs {
    use super::*;

    #[test]
    fn the_console_shows_all_groups() {
        let (mut store, console) = (Store::launch(&[], &[]), free_address());
        store.push(Group::launch(1, &["--console-listen", &console]));
        store.push(Group::launch(1, &FAST));
        store.join(2);
        store.move_slots(UPPER, 2);
        let client = client(store.root());
        let mut keys = ["0-8191", UPPER].map(|slots| keys_in(slots, "key").next().unwrap());
        keys.sort();
        keys.iter().for_each(|key| _ = client.set(key, "v").unwrap());
        let mut browser = Browser::open(&console);
        let names =
            "[...document.querySelectorAll('[role=treeitem] .name')].map(it => it.textContent)";
        browser.wait_for(&format!("{names}.join() == '{}'", keys.join(",")));
        browser.wait_for("document.getElementById('live').textContent == 'live'");
        browser.value("document.querySelector('[data-view=cluster]').click()");
        browser
            .wait_for(&format!("document.getElementById('groups').innerText.includes('{UPPER}')"));
    }
}

mod slow {
    use super::*;

    #[test]
    fn the_commands_cover_all_groups() {
        let store = Store::start_with(&[1, 1], &FAST);
        store.move_slots(UPPER, 2);
        let try_run = |line: &str| {
            let mut command = kvorum();
            command.args(["--servers", store.group(2).address(1)]).args(line.split(' '));
            command.run()
        };
        let run = |line: &str| {
            let output = try_run(line);
            assert!(output.status.success(), "{line}: {output:?}");
            text(&output.stdout)
        };
        let [first, second] = keys();
        for key in [&first, &second] {
            run(&format!("set {key} 1"));
            assert_eq!(run(&format!("incr {key}")), "2\n");
            assert_eq!(run(&format!("cli GET {key}")), "VALUE 2\n");
            assert_eq!(run(&format!("lock lock{{{key}}} -- echo held")), "held\n");
        }
        assert_eq!(run("list k:"), format!("{first}\n{second}\n"));
        assert!(text(&try_run("cli DBSIZE").stdout).contains("only one group"));
        assert!(text(&try_run(&format!("cli MGET {first} {second}")).stdout).contains("CROSSSLOT"));
        let both = format!("--servers {}", store.root().address(1));
        for line in [format!("get {second}"), format!("cli GET {first}"), "shard list".to_owned()] {
            run(&format!("{line} {both}"));
        }
        store.await_agreement();
        for line in ["member list", "snapshot"] {
            let output = try_run(&format!("{line} {both} --timeout-ms 60000"));
            assert_fails(output, 1, "servers of one group only");
        }
        assert_fails(try_run(&format!("delete {first} {second}")), 2, "CROSSSLOT");

        let mut watch = Process::start(&mut store.command(&["watch", "--from", "0", "k:"]));
        let events = &mut watch.stdout;
        assert_eq!(events.by_ref().filter(|line| line.starts_with("SET ")).take(2).count(), 2);
        assert_eq!(run("delete --prefix k:"), "OK 2\n");
        assert_eq!(events.filter(|line| line.starts_with("DELETE ")).take(2).count(), 2);
        watch.kill();

        run("user set ada on nopass +get");
        assert!(text(&store.command(&["user", "list"]).run().stdout).contains("ada"));
        let status: Value = serde_json::from_str(&run("status --json")).unwrap();
        assert_eq!([&status[0]["group"], &status[1]["group"], &status[1]["slots"]], [2, 1, 8192]);
        for line in ["member list", "top --json", "snapshot"] {
            let output = run(line);
            assert!(output.contains(store.group(2).address(1)), "{line}: {output}");
            assert!(!output.contains(store.root().address(1)), "{line}: {output}");
        }
        let bench = "bench --json --warmup-seconds 0 -c 3 -P 4 --requests 200 --key-space 50";
        for protocol in ["binary", "text", "resp"] {
            let report = run(&format!("{bench} --preload --check --protocol {protocol}"));
            let report: Value = serde_json::from_str(&report).unwrap();
            assert_eq!([&report["requests"], &report["errors"]], [200, 0]);
            assert_eq!(run("delete --prefix key:"), "OK 50\n");
        }
        for key in ["n:__rand_int__", "n"] {
            run(&format!("{bench} --preload --command INCR\t{key}"));
        }
        assert_eq!(run("incr n"), "201\n");
        for command in [
            "EVAL return(1) 1 s:__rand_int__",
            "OBJECT ENCODING s:__rand_int__",
            "XREAD COUNT 1 STREAMS s:__rand_int__ 0",
            "SPUBLISH s:__rand_int__ news",
        ] {
            run(&format!("{bench} --command ECHO\tx --command {}", command.replace(' ', "\t")));
        }
        assert_fails(try_run("bench --follow"), 1, "replied MOVED");
        let directory = tempfile::tempdir().unwrap();
        let [file, data] = ["backup", "data"].map(|name| directory.path().join(name));
        run(&format!("backup {}", file.display()));
        let mut restore = kvorum();
        restore.args(["restore", "--group", "7", "--data"]).args([data, file]);
        assert_fails(restore.run(), 1, "has no group 7");
    }
}
