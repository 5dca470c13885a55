//! The budget counts what the file system counts: open files, other members, clones and inodes.

use super::{VALUE_BYTES, run_until_refused, set_large};
use crate::support::cluster::Cluster;
use crate::support::disk::{self, SmallDisk};
use crate::support::resp::{Resp, ask};
use crate::support::server::Server;
use crate::support::{tool, until};

/// Writes wait for snapshots, which take long on a busy machine.
const PATIENT: &str = "--quorum-timeout-ms=60000";

#[test]
fn a_lack_of_inodes_is_named_and_allows_deletions() {
    let Some(disk) = disk::is_allowed().then(|| SmallDisk::with_inodes(256, 200)) else { return };
    let mut server = Server::start_in(&disk.path().join("data"), &[PATIENT]);
    let mut client = Resp::connect(server.address());
    assert_eq!(run_until_refused(&mut client, 10, (0..10).map(set_large)), None);
    let files = disk.use_up_inodes();
    until("the error names the cause", || ask(&mut client, "SET k v").find("has no inodes left"));
    until("no other cause is named", || (server.status("conditions") == "no_inodes").then_some(()));
    assert_eq!(ask(&mut client, "DEL 0 1"), ":2");
    assert_eq!(ask(&mut client, "ACL SETUSER ada off"), "+OK");
    drop(files);
    until("writes resume", || ask(&mut client, "SET k v").find("+OK"));
    assert!(server.terminate().stderr.matches("hash secret").count() <= 1);
}

#[test]
fn deletions_continue_while_another_program_takes_each_free_inode() {
    let Some(disk) = disk::is_allowed().then(|| SmallDisk::with_inodes(128, 200)) else { return };
    let mut server = Server::start_in(&disk.path().join("data"), &[PATIENT]);
    let mut client = Resp::connect(server.address());
    assert_eq!(run_until_refused(&mut client, 10, (0..200).map(set_large)), None);
    let (files, mut taken) = (disk.use_up_inodes(), 0);
    // The entries together exceed the disk, so the log needs new segments and snapshots.
    let absent = vec!["k".repeat(60_000); 12].join(" ");
    for key in 0..200 {
        assert_eq!(ask(&mut client, &format!("DEL {key} {absent}")), ":1", "key {key}");
        while std::fs::write(files.path().join(format!("more-{taken}")), "").is_ok() {
            taken += 1;
        }
        if key == 100 {
            server.kill();
            server.start_again();
            client = Resp::connect(server.address());
        }
    }
    assert_eq!(ask(&mut client, "DBSIZE"), ":0");
}

mod programs {
    use super::*;

    #[test]
    fn a_cloned_directory_allows_deletions_on_a_full_disk() {
        let Some(disk) = disk::is_allowed().then(|| SmallDisk::try_xfs(600)) else { return };
        let Some(disk) = disk else { return };
        let paths = ["data", "copy"].map(|name| disk.path().join(name));
        let mut server = Server::start_in(&paths[0], &[PATIENT]);
        let write = |server: &Server| {
            let lines = (0..600).map(|it| set_large(it % 40));
            run_until_refused(&mut Resp::connect(server.address()), 10, lines)
        };
        assert_eq!(write(&server), None);
        server.terminate();
        let [data, copy] = paths.each_ref().map(|it| it.to_str().unwrap());
        tool("cp", &["-a", "--reflink=always", data, copy]);
        server.start_again();
        let _ballast = disk.fill_completely();
        assert!(write(&server).is_none_or(|(_, error)| error.starts_with("-MISCONF")));
        let mut client = Resp::connect(server.address());
        assert_eq!(
            run_until_refused(&mut client, 38, (0..38).map(|key| format!("DEL {key}"))),
            None
        );
        until("writes resume", || ask(&mut client, "SET k v").find("+OK"));
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_stalled_export_ends_before_writes_do() {
        let Some(disk) = disk::is_allowed().then(|| SmallDisk::new(256)) else { return };
        let server = Server::start_in(&disk.path().join("data"), &[PATIENT]);
        let [mut client, mut reader] = [(); 2].map(|()| Resp::connect(server.address()));
        assert_eq!(run_until_refused(&mut client, 10, (0..750).map(set_large)), None);
        assert!(ask(&mut reader, "EXPORT BEGIN").starts_with(':'));
        let limit = server.status("limit");
        let error = until("the export fails", || {
            assert_eq!(run_until_refused(&mut client, 10, (0..200).map(set_large)), None);
            Some(ask(&mut reader, "EXPORT NEXT")).filter(|it| it.starts_with('-'))
        });
        assert!(error.contains("writes need the disk space of its snapshot"), "{error}");
        assert_eq!(run_until_refused(&mut client, 10, (0..750).map(set_large)), None);
        let percent = |it: String| it["disk:".len()..it.len() - 1].parse::<u64>().unwrap();
        assert!(percent(server.status("limit")).abs_diff(percent(limit)) <= 2);
    }

    #[test]
    fn members_on_one_file_system_divide_it() {
        let Some(disk) = disk::is_allowed().then(|| SmallDisk::new(900)) else { return };
        let mut cluster = Cluster::prepare(3, 0, &[PATIENT, "--election-timeout-ms=3000"]);
        for id in 1..=3 {
            cluster.keep_data_in(id, disk.path().join(id.to_string()));
            cluster.start_node(id);
        }
        let mut client = Resp::connect(cluster.address(cluster.leader()));
        let (keys, error) = run_until_refused(&mut client, 5, (0..).map(set_large)).unwrap();
        assert!(error.starts_with("-MISCONF"), "{error}");
        let percent = 3 * keys * VALUE_BYTES * 100 / (900 << 20);
        assert!((20..40).contains(&percent), "{percent}");
        for id in 1..=3 {
            assert_eq!(ask(&mut Resp::connect(cluster.address(id)), "SAVE"), "+OK");
        }
    }
}
