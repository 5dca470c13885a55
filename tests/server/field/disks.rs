//! Quirks of real volumes and file systems.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;

use crate::support::cluster::Cluster;
use crate::support::disk::{self, SmallDisk};
use crate::support::process::Run as _;
use crate::support::server::{Server, kvorum};
use crate::support::strace::{self, DISK_WRITES, Strace};
use crate::support::until;

fn run(arguments: &[&str]) -> Output {
    kvorum().args(arguments).run()
}

/// Returns the output of a command that must succeed.
#[track_caller]
fn works(arguments: &[&str]) -> String {
    let output = run(arguments);
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// The one line of a command that fails with exit code 1.
#[track_caller]
fn fails(arguments: &[&str]) -> String {
    let output = run(arguments);
    assert_eq!(output.status.code(), Some(1), "{arguments:?}: {output:?}");
    let stderr = String::from_utf8(output.stderr).expect("UTF-8");
    stderr.lines().last().expect("it reports the reason").to_owned()
}

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

/// Returns the names and contents of all files in a directory.
fn image(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = entries.map(|path| (path.clone(), fs::read(path).unwrap())).collect();
    files.sort_unstable();
    files
}

/// Returns the active segment, which precedes the spare.
fn last_segment(data: &Path) -> PathBuf {
    let in_use = |(path, bytes): &(PathBuf, Vec<u8>)| {
        text(path).contains("segment-") && bytes.starts_with(b"KVORUMLG")
    };
    image(data).into_iter().rfind(in_use).expect("a segment is in use").0
}

#[test]
fn a_fresh_volume_is_empty_for_a_restore() {
    let temp = tempfile::tempdir().unwrap();
    let server = Server::start(&[]);
    assert_eq!(server.text().ask("SET k v"), "OK");
    let backup = temp.path().join("backup");
    works(&["backup", "--servers", server.address(), text(&backup)]);
    let volume = temp.path().join("volume");
    fs::create_dir_all(volume.join("lost+found")).unwrap();
    for name in [".nfs0000000001", ".snapshot", "aquota.user"] {
        fs::write(volume.join(name), "theirs").unwrap();
    }
    works(&["restore", text(&backup), "--data", text(&volume)]);
    assert_eq!(Server::start_in(&volume, &[]).text().ask("GET k"), "VALUE v");
    assert_eq!(fs::read(volume.join(".snapshot")).unwrap(), b"theirs");
}

#[test]
fn a_deleted_data_directory_is_reported() {
    // The server may make a file meanwhile.
    let remove = |data: &Path| until("it is removed", || fs::remove_dir_all(data).ok());
    let replace = |data: &Path| {
        fs::rename(data, data.with_extension("old")).unwrap();
        fs::create_dir(data).unwrap();
    };
    let take_away: [&dyn Fn(&Path); 2] = [&remove, &replace];
    for take_away in take_away {
        let mut server = Server::start(&[]);
        assert_eq!(server.text().ask("SET k v"), "OK");
        take_away(server.data());
        let exit = server.wait();
        assert_eq!(exit.code, Some(1), "{exit:?}");
        let words = exit.error_line();
        assert!(words.contains(&format!("{} was removed", text(server.data()))), "{words}");
    }
}

/// Some file systems open a file for direct I/O and refuse the first write.
#[test]
fn a_file_system_without_direct_io_gets_buffered_writes() {
    if !strace::is_allowed() {
        return;
    }
    let mut server = Server::start(&[]);
    let mut client = server.text();
    assert_eq!(client.ask("SET before v"), "OK");
    let strace = Strace::inject(server.pid(), DISK_WRITES, "error=EINVAL:when=1");
    for n in 0..20 {
        assert_eq!(client.ask(&format!("SET k{n} v")), "OK");
    }
    strace.detach();
    let exit = server.kill();
    assert!(exit.stderr.contains("rejects direct I/O"), "{exit:?}");
    server.start_again();
    assert_eq!(server.status_number("keys"), 21);
}

#[test]
fn a_last_segment_that_has_lost_its_unused_end_is_read() {
    let mut server = Server::start(&[]);
    assert_eq!(server.text().ask("SET k v"), "OK");
    server.kill();
    let path = last_segment(server.data());
    let file = fs::OpenOptions::new().write(true).open(&path).unwrap();
    let length = file.metadata().unwrap().len();
    file.set_len(1 << 20).unwrap();
    server.start_again();
    assert_eq!(server.text().ask("GET k"), "VALUE v");
    assert_eq!(file.metadata().unwrap().len(), length);
    server.kill();
    // This truncation may remove acknowledged writes.
    file.set_len(8192).unwrap();
    let exit = Server::try_start(server.data(), &[]).err().expect("it is refused");
    let words = exit.error_line();
    assert!(words.contains(text(&path)) && words.contains("kvorum restore"), "{words}");
}

mod programs {
    use super::*;

    #[test]
    fn a_full_btrfs_refuses_writes_until_there_is_space() {
        if !disk::is_allowed() {
            return;
        }
        let disk = SmallDisk::btrfs(256);
        let data = disk.path().join("data");
        let mut server = Server::start_in(&data, &[]);
        let mut client = server.text();
        assert_eq!(client.ask("SET first v"), "OK");
        let ballast = disk.fill_completely();
        let value = "v".repeat(256 << 10);
        let mut stored = 0;
        let refusal = loop {
            match client.ask(&format!("SET k{stored} {value}")) {
                reply if reply == "OK" => stored += 1,
                reply => break reply,
            }
            assert!(stored < 2000, "more was stored than the disk has room for");
        };
        assert!(refusal.starts_with("ERROR DISK_FULL "), "{refusal}");
        assert_eq!(client.ask("GET first"), "VALUE v");
        drop(ballast);
        until("there is space again", || {
            (client.ask(&format!("SET again {value}")) == "OK").then_some(())
        });
        server.kill();
        server.start_again();
        assert_eq!(server.status_number("keys"), stored + 2);
    }
}

mod slow {
    use super::*;

    /// fsync of a directory is EINVAL there; that of the log's files is fdatasync.
    #[test]
    fn the_log_works_without_directory_syncs() {
        if !strace::is_allowed() {
            return;
        }
        let mut server = Server::start(&[]);
        let mut client = server.text();
        assert_eq!(client.ask("SET before v"), "OK");
        let strace = Strace::inject(server.pid(), "fsync", "error=EINVAL");
        let value = "v".repeat(1 << 20);
        // More data than the existing segments hold.
        for n in 0..40 {
            assert_eq!(client.ask(&format!("SET k{n} {value}")), "OK");
        }
        strace.detach();
        let exit = server.kill();
        assert!(exit.stderr.contains("cannot sync directories"), "{}", exit.stderr);
        server.start_again();
        assert_eq!(server.status_number("keys"), 41);
    }

    #[test]
    fn one_node_of_three_is_restored_as_a_new_cluster() {
        let temp = tempfile::tempdir().unwrap();
        let mut old = Cluster::start(3);
        let leader = old.leader();
        for n in 0..50 {
            assert_eq!(old.text(leader).ask(&format!("SET k{n} {n}")), "OK");
        }
        old.wait_until_applied(&[1, 2, 3]);
        let left = old.followers()[0];
        let (data, new) = (old.data(left), temp.path().join("new"));
        (1..=3).filter(|id| *id != left).for_each(|id| old.kill(id));
        let restore = ["restore", text(&data), "--data", text(&new)];
        let refusal = fails(&restore);
        assert!(refusal.contains("a node is running there"), "{refusal}");
        let backup = temp.path().join("backup");
        let hint = fails(&[
            "backup",
            "--servers",
            old.address(left),
            "--timeout-ms",
            "500",
            text(&backup),
        ]);
        assert!(hint.contains("kvorum restore makes a new cluster"), "{hint}");
        old.kill(left);
        let before = image(&data);
        let printed = works(&restore);
        assert!(
            printed.contains(" keys=50\n") && printed.contains("only other nodes have"),
            "{printed}"
        );
        assert!(image(&data) == before, "the source was changed");
        let restored = Server::start_in(&new, &[]);
        for n in 0..50 {
            assert_eq!(restored.text().ask(&format!("GET k{n}")), format!("VALUE {n}"));
        }
        assert_eq!(restored.text().ask("SET more v"), "OK");
    }

    /// The log has a snapshot, later entries, and then damage.
    #[test]
    fn the_intact_part_of_a_damaged_log_is_restored() {
        let temp = tempfile::tempdir().unwrap();
        let mut server = Server::start(&[]);
        let mut client = server.text();
        for n in 0..20 {
            assert_eq!(client.ask(&format!("SET k{n} v{n}")), "OK");
            if n == 4 {
                assert!(client.ask("SNAPSHOT").starts_with("SNAPSHOT index="));
            }
        }
        server.terminate();
        let path = last_segment(server.data());
        let bytes = fs::read(&path).unwrap();
        let at = bytes.windows(3).rposition(|found| found == b"v15").expect("it is in the log");
        let file = fs::OpenOptions::new().write(true).open(&path).unwrap();
        file.write_all_at(b"?", at as u64).unwrap();
        let exit = Server::try_start(server.data(), &[]).err().expect("it is refused");
        assert!(exit.error_line().contains("from the intact part of this one"), "{exit:?}");
        // Neither file is needed, because the segments have the same information.
        fs::remove_file(server.data().join("identity")).unwrap();
        fs::remove_file(server.data().join("LOCK")).unwrap();
        let new = temp.path().join("new");
        let printed = works(&["restore", text(server.data()), "--data", text(&new)]);
        assert!(
            printed.contains(&format!("truncated at the first damage: {}", text(&path))),
            "{printed}"
        );
        assert!(printed.contains("missing: index "), "{printed}");
        let restored = Server::start_in(&new, &[]);
        assert_eq!(restored.status_number("keys"), 15);
        assert_eq!(restored.text().ask("GET k14"), "VALUE v14");
        let nothing =
            fails(&["restore", text(temp.path()), "--data", text(&temp.path().join("x"))]);
        assert!(nothing.contains("no data to restore"), "{nothing}");
    }
}
