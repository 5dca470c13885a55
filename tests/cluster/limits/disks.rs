//! One node on a small disk.

use std::fs;
use std::os::unix::fs::symlink;

use super::{VALUE_BYTES, pipeline, run_until_refused, set_large};
use crate::support::disk::{self, SmallDisk};
use crate::support::process::succeeds;
use crate::support::resp::{Resp, ask};
use crate::support::server::{Server, kvorum};
use crate::support::strace::{self, Strace};
use crate::support::until;

const DISK_MIB: u64 = 128;
const DISK_VALUES: usize = (128 << 20) / VALUE_BYTES;
pub(super) const TIERED: &str = "--resident-max=16mb";

fn start(mebibytes: u64, flags: &[&str]) -> Option<(SmallDisk, Server, Resp)> {
    let disk = disk::is_allowed().then(|| SmallDisk::new(mebibytes))?;
    // Writes wait for snapshots, which take long on a busy machine.
    let flags = [flags, &["--quorum-timeout-ms=60000"]].concat();
    let server = Server::start_in(&disk.path().join("data"), &flags);
    let client = Resp::connect(server.address());
    Some((disk, server, client))
}

fn restart(server: &mut Server) -> Resp {
    server.kill();
    server.start_again();
    Resp::connect(server.address())
}

/// Adds keys from `first` on until the disk is full, and returns their end.
fn fill(client: &mut Resp, first: usize) -> usize {
    let (count, error) = run_until_refused(client, 1, (first..).map(set_large)).unwrap();
    assert!(error.starts_with("-MISCONF the disk is full"), "{error}");
    first + count
}

/// Deletes nine tenths of the keys, and checks that the node then takes any number of writes.
fn recover(client: &mut Resp, keys: usize) {
    let deletions = (0..keys).filter(|key| key % 10 > 0).map(|key| format!("DEL {key}"));
    assert_eq!(run_until_refused(client, 10, deletions), None);
    until("writes resume", || (ask(client, &set_large(0)) == "+OK").then_some(()));
    until("the conditions end", || {
        run_until_refused(client, 5, (0..DISK_VALUES).map(|_| set_large(0))).is_none().then_some(())
    });
    assert_eq!(ask(client, "DBSIZE"), format!(":{}", keys.div_ceil(10)));
}

pub(super) fn cycle_cache(flags: &[&str], keys_min: u64, cycles: usize) {
    let Some((_disk, mut server, mut client)) = start(DISK_MIB, flags) else { return };
    assert_eq!(run_until_refused(&mut client, 20, (0..DISK_VALUES).map(set_large)), None);
    let backup = tempfile::tempdir().unwrap();
    succeeds(kvorum().args(["backup", "-u", server.address()]).arg(backup.path().join("b.kv")));
    let writes = (0..(cycles - 1) * DISK_VALUES).map(set_large);
    assert_eq!(run_until_refused(&mut client, 20, writes), None);
    assert!(server.status_number("keys") > keys_min, "{}", server.status("keys"));
    let log = server.terminate().stderr;
    assert!(!log.contains("ERROR") && !log.contains("disk_full"), "{log}");
}

mod long {
    use super::*;

    #[test]
    fn a_value_above_the_disk_limit_does_not_report_a_full_disk() {
        let Some((_disk, server, mut client)) = start(DISK_MIB, &[]) else { return };
        let error = ask(&mut client, &format!("SET large {}", "v".repeat(60 << 20)));
        assert!(error.starts_with("-MISCONF the write alone exceeds the disk limit"), "{error}");
        let status = succeeds(kvorum().args(["status", "-u", server.address()]));
        assert!(!format!("{status:?}").contains("disk_limit"), "{status:?}");
        assert_eq!(ask(&mut client, &set_large(0)), "+OK");
    }

    #[test]
    fn a_cache_writes_twice_its_disk() {
        cycle_cache(&["--evict=lru", "--memory-max=1gb"], 250, 2);
        cycle_cache(&["--evict=lfu", TIERED], 125, 2);
    }

    #[test]
    fn a_node_at_its_disk_limit_restarts_and_takes_what_shrinks_the_data() {
        for flags in [&[][..], &[TIERED]] {
            let Some((_disk, mut server, mut client)) = start(2 * DISK_MIB, flags) else { return };
            let (free, keys) = (server.status_number("disk_free"), fill(&mut client, 0));
            assert_eq!(server.status("limit"), "disk:99%");
            let mut client = restart(&mut server);
            assert_eq!(ask(&mut client, "SAVE"), "+OK");
            assert_eq!(ask(&mut client, &set_large(1)[..VALUE_BYTES]), "+OK");
            recover(&mut client, keys);
            fill(&mut client, keys);
            assert_eq!(ask(&mut client, "FLUSHALL"), "+OK");
            server.wait_for_status("disk_free", |now| now > free - (30 << 20));
        }
    }

    #[test]
    fn the_error_of_a_script_names_the_full_disk() {
        const FULL: &str = "-MISCONF the disk is full";
        let Some((_disk, _server, mut client)) = start(2 * DISK_MIB, &[]) else { return };
        client.send(&[
            "FUNCTION",
            "LOAD",
            "#!lua name=l\nredis.register_function('f',function() end)",
        ]);
        assert_eq!(client.next(), "$1 l ");
        fill(&mut client, 0);
        // The excess keeps the data above the limit, which varies slightly with the free space.
        let exceed = "#!lua flags=allow-oom\nreturn redis.call('SETRANGE','excess',999999,'x')";
        client.send(&["EVAL", exceed, "0"]);
        assert_eq!(client.next(), ":1000000 ");

        let script = "EVAL redis.call('SET','k','v') 0";
        let load = format!("SCRIPT LOAD {}", "-".repeat(20_000));
        let lines = [
            script,
            "EVAL return(redis.pcall('INCR','k')) 0",
            "EVAL #!lua\n 0",
            "FCALL f 0",
            &load,
        ];
        for reply in pipeline(&mut client, lines.map(str::to_owned)) {
            assert!(reply.starts_with(FULL), "{reply}");
        }
        let caught = ask(&mut client, "EVAL return(redis.pcall('INCR','k').err) 0");
        assert!(caught.contains(&FULL[1..]), "{caught}");
        let replies = pipeline(&mut client, ["MULTI", "DEL 0", script, "EXEC"].map(str::to_owned));
        assert!(replies[3].starts_with(&format!("*2 :1 {FULL}")), "{replies:?}");
        assert_eq!(ask(&mut client, "EVAL return(redis.call('DEL','excess','k')) 0"), ":1");
    }

    #[test]
    fn deletions_free_a_disk_that_another_program_has_filled() {
        for flags in [&[][..], &[TIERED]] {
            let Some((disk, mut server, mut client)) = start(6 * DISK_MIB, flags) else { return };
            assert_eq!(run_until_refused(&mut client, 10, (0..1000).map(set_large)), None);
            let _ballast = disk.fill_completely();
            let keys = fill(&mut client, 1000);
            recover(&mut restart(&mut server), keys);
        }
    }

    #[test]
    fn a_snapshot_that_frees_nothing_leaves_space_for_a_smaller_one() {
        for has_small_predecessor in [false, true] {
            let Some((disk, _server, mut client)) = start(2 * DISK_MIB, &[]) else { return };
            if has_small_predecessor {
                assert_eq!(ask(&mut client, "SAVE"), "+OK");
            }
            // One command, so that the reserve grows in one step.
            let pairs = (0..30).map(|key| set_large(key).split_off("SET".len()));
            assert_eq!(ask(&mut client, &format!("MSET{}", String::from_iter(pairs))), "+OK");
            let reserve = disk.path().join("data/reserve");
            until("the reserve exists", || {
                reserve.metadata().ok().filter(|it| it.len() >= 3 << 20)
            });
            let _ballast = disk.fill_completely();
            assert_eq!(ask(&mut client, "SAVE"), "+OK");
            assert_eq!(
                run_until_refused(&mut client, 30, (3..30).map(|it| format!("DEL {it}"))),
                None
            );
            until("a snapshot fits", || ask(&mut client, "SAVE").find("+OK"));
            until("writes resume", || ask(&mut client, "SET k v").find("+OK"));
        }
    }

    #[test]
    fn writes_that_free_nothing_leave_the_end_of_the_log_to_deletions() {
        let Some((disk, _server, mut client)) = start(3 * DISK_MIB, &[]) else { return };
        assert_eq!(run_until_refused(&mut client, 10, (0..1000).map(set_large)), None);
        let _ballast = disk.fill_completely();
        let message = format!("PUBLISH channel {}", "m".repeat(VALUE_BYTES));
        // A shorter deletion that finds nothing is not logged.
        let deletion = String::from_iter((0..5000).map(|it| format!(" absent{it:060}")));
        for line in [&message, &format!("DEL{deletion}")] {
            assert!(
                run_until_refused(&mut client, 1, (0..9999).map(|_| line.to_owned())).is_some()
            );
        }
        assert_eq!(ask(&mut client, "DEL absent"), ":0");
        recover(&mut client, 1000);
    }

    #[test]
    fn the_log_does_not_take_the_reserve_from_a_snapshot_that_is_slow_to_start() {
        let started = strace::is_allowed().then(|| start(3 * DISK_MIB, &[])).flatten();
        let Some((disk, server, mut client)) = started else { return };
        assert_eq!(run_until_refused(&mut client, 10, (0..1000).map(set_large)), None);
        let _ballast = disk.fill_completely();
        let message = format!("PUBLISH channel {}", "m".repeat(VALUE_BYTES));
        assert!(run_until_refused(&mut client, 1, (0..9999).map(|_| message.clone())).is_some());
        // The log tries to create its next segment once a second.
        let slow = Strace::delay_open(server.pid(), &server.data().join("snapshot.tmp"), "3s");
        let deletion = String::from_iter((100..1000).map(|key| format!(" {key}")));
        assert_eq!(ask(&mut client, &format!("DEL{deletion}")), ":900");
        until("a snapshot fits", || ask(&mut client, "SAVE").find("+OK"));
        slow.detach();
        until("writes resume", || ask(&mut client, &set_large(0)).find("+OK"));
    }

    #[test]
    fn the_reserve_holds_the_deletions_of_many_small_keys() {
        let Some((disk, _server, mut client)) = start(2 * DISK_MIB, &[]) else { return };
        let write = |client: &mut Resp, keys: usize, command: &str, value: &str| {
            let words = |first| {
                String::from_iter((first..first + 500).map(|it| format!(" {it:060}{value}")))
            };
            run_until_refused(
                client,
                1,
                (0..keys).step_by(500).map(|it| command.to_owned() + &words(it)),
            )
        };
        assert_eq!(write(&mut client, 600_000, "MSET", " some-short-value"), None);
        assert_eq!(ask(&mut client, "SAVE"), "+OK");
        let reserve = disk.path().join("data/reserve");
        until("the reserve exists", || reserve.metadata().ok().filter(|it| it.len() > 40 << 20));
        let _ballast = disk.fill_completely();
        until("the limit falls", || ask(&mut client, &set_large(0)).find("MISCONF"));
        assert_eq!(write(&mut client, 540_000, "DEL", ""), None);
        until("writes resume", || (ask(&mut client, &set_large(0)) == "+OK").then_some(()));
    }

    #[test]
    fn a_node_starts_although_its_values_no_longer_fit() {
        let Some((disk, mut server, mut client)) = start(6 * DISK_MIB, &[]) else { return };
        assert_eq!(run_until_refused(&mut client, 10, (0..1500).map(set_large)), None);
        server.kill();
        let _ballast = disk.fill_completely();
        let server = Server::start_in(server.data(), &[TIERED]);
        recover(&mut Resp::connect(server.address()), 1500);
    }

    #[test]
    fn waiting_values_do_not_take_the_reserve_from_a_snapshot_that_is_slow_to_start() {
        let started = strace::is_allowed().then(|| start(9 * DISK_MIB, &[])).flatten();
        let Some((disk, mut server, mut client)) = started else { return };
        assert_eq!(run_until_refused(&mut client, 10, (0..2500).map(set_large)), None);
        server.kill();
        let _ballast = disk.fill_completely();
        // The values that remain exceed the memory, so they wait for space in the value files.
        let server = Server::start_in(server.data(), &[TIERED, "--quorum-timeout-ms=60000"]);
        let mut client = Resp::connect(server.address());
        let slow = Strace::delay_open(server.pid(), &server.data().join("snapshot.tmp"), "1s");
        let deletion = String::from_iter((250..2500).map(|key| format!(" {key}")));
        assert_eq!(ask(&mut client, &format!("DEL{deletion}")), ":2250");
        until("a snapshot fits", || ask(&mut client, "SAVE").find("+OK"));
        slow.detach();
        until("writes resume", || ask(&mut client, &set_large(0)).find("+OK"));
    }

    #[test]
    fn value_files_are_compacted_on_a_full_disk() {
        let Some(disk) = disk::is_allowed().then(|| SmallDisk::new(3 * DISK_MIB)) else { return };
        let data = tempfile::tempdir().unwrap();
        fs::create_dir(disk.path().join("values")).unwrap();
        symlink(disk.path().join("values"), data.path().join("values")).unwrap();
        let mut server = Server::start_in(data.path(), &[TIERED]);
        let mut client = Resp::connect(server.address());
        assert_eq!(run_until_refused(&mut client, 10, (0..1000).map(set_large)), None);
        let _ballast = disk.fill_completely();
        let keys = fill(&mut client, 1000);
        recover(&mut client, keys);
        until("the files are small", || {
            (server.status_number("disk_free") > 30 << 20).then_some(())
        });
        assert_eq!(ask(&mut restart(&mut server), "STRLEN 10"), format!(":{VALUE_BYTES}"));
    }

    #[test]
    fn an_archive_on_the_data_disk_does_not_stop_the_writes() {
        let Some(disk) = disk::is_allowed().then(|| SmallDisk::new(DISK_MIB)) else { return };
        let archive = disk.path().join("archive");
        fs::create_dir(&archive).unwrap();
        let flag = format!("--archive-dir={}", archive.display());
        let mut server = Server::start_in(&disk.path().join("data"), &[&flag]);
        let mut client = Resp::connect(server.address());
        let mut write =
            |count| run_until_refused(&mut client, 5, (0..count).map(|it| set_large(it % 20)));
        until("the archive stops", || {
            assert_eq!(write(5), None);
            (server.status("archive") == "failing").then_some(())
        });
        assert_eq!(write(2 * DISK_VALUES), None);
        let log = server.terminate().stderr;
        assert!(log.contains("move --archive-dir to another disk"), "{log}");
    }

    #[test]
    fn users_can_be_changed_far_beyond_the_disk_limit() {
        let Some((disk, _server, mut client)) = start(2 * DISK_MIB, &[]) else { return };
        assert_eq!(run_until_refused(&mut client, 10, (0..500).map(set_large)), None);
        let _ballast = disk.fill();
        until("the reserve is used up", || ask(&mut client, "EXPIRE 0 1000").find("MISCONF"));
        assert_eq!(ask(&mut client, "ACL SETUSER ada off"), "+OK");
    }

    #[test]
    fn a_cache_needs_no_memory_limit() {
        cycle_cache(&["--evict=lru"], 250, 1);
    }

    #[test]
    fn a_write_that_waits_for_a_stalled_disk_names_the_reason() {
        let Some(disk) = disk::is_allowed().then(|| SmallDisk::new(DISK_MIB)) else { return };
        let flags = ["--memory-max=4mb", "--quorum-timeout-ms=200"];
        let server = Server::start_in(&disk.path().join("data"), &flags);
        let mut client = Resp::connect(server.address());
        let _frozen = disk.freeze();
        let error = until("a write is not admitted", || {
            Some(ask(&mut client, &set_large(0))).filter(|it| it.starts_with("-TRYAGAIN"))
        });
        assert!(error.contains("timed out (log_disk), not applied: the log's disk"), "{error}");
    }
}
