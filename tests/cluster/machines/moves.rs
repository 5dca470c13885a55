//! Backups, archives and data directories while members move.

use std::fs::{self, File};
use std::time::{Duration, SystemTime};

use rustix::process::Signal;

use super::{assert_filled, fill};
use crate::support::machines::Machines;
use crate::support::process::{Process, Run as _};
use crate::support::server::kvorum;
use crate::support::until;

mod slow {
    use super::*;

    #[test]
    fn a_backup_continues_after_all_its_sources_have_moved() {
        for groups in [1, 2] {
            let mut machines = Machines::start(2, &format!("--groups {groups} --voters 1"));
            machines.run("machine drain 2");
            let (client, directory) = (machines.client(), tempfile::tempdir().unwrap());
            (0..120).for_each(|at| _ = client.set(at.to_string(), vec![7; 1 << 20]).unwrap());
            let file = directory.path().join("backup.kv");
            let line = format!("backup {} --servers {}", file.display(), machines.address(1, 1));
            let mut backup = Process::start(&mut machines.command(&line));
            let has_begun = || {
                let mut files = fs::read_dir(directory.path()).unwrap().flatten();
                files.any(|it| it.metadata().is_ok_and(|it| it.len() > 1 << 20))
            };
            crate::support::poll(Duration::ZERO, "the download has begun", || {
                has_begun().then_some(())
            });
            backup.pause();
            machines.run("machine resume 2");
            machines.run("machine remove 1");
            machines.take(1).wait();
            backup.signal(Signal::CONT);
            let output = backup.output();
            let has_moved = String::from_utf8_lossy(&output.stderr).contains("continuing at");
            assert!(output.status.success() && has_moved, "{output:?}");
        }
    }

    #[test]
    fn the_archive_of_a_moved_member_serves_recoveries_until_it_expires() {
        let archive = tempfile::tempdir().unwrap();
        let path = archive.path().display();
        let flags = format!("--groups 2 --voters 1 --resident-max 64mb --archive-dir {path}");
        let mut machines = Machines::start(1, &flags);
        fill(&machines);
        let time = jiff::Timestamp::now();
        machines.launch(2, "");
        machines.run(&format!("machine replace 1 {}", machines.entry(2)));
        let mut removed = machines.take(1);
        removed.stderr.wait_for("has deleted the data of all its groups; its archive stays in");
        removed.wait();
        let names = fs::read_dir(machines.data(1)).unwrap().map(|it| it.unwrap().file_name());
        assert_eq!(Vec::from_iter(names), ["machine"]);
        machines.client().command(&["FLUSHALL"]).unwrap();
        until("both groups have archived the command", || {
            let found =
                kvorum().args(["wal", "find", "--command=FLUSHALL"]).arg(archive.path()).run();
            (String::from_utf8_lossy(&found.stdout).matches("to_version=").count() >= 2)
                .then_some(())
        });
        machines.run(&format!("recover {path} --to-time {time}"));
        assert_filled(&machines);

        machines.terminate(2);
        let foreign = archive.path().join("0123456789abcdef-node1-0123456789abcdef");
        fs::create_dir(&foreign).unwrap();
        let list = |path: &_| {
            Vec::from_iter(
                fs::read_dir::<&std::path::Path>(path).unwrap().map(|it| it.unwrap().path()),
            )
        };
        assert_eq!(list(archive.path()).len(), 5);
        for path in list(archive.path()).into_iter().flat_map(|it| [list(&it), vec![it]].concat()) {
            File::open(path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        }
        machines.run_machine(2, "--archive-retention 4s");
        until("the two directories are gone", || (list(archive.path()).len() == 3).then_some(()));
        assert!(foreign.exists());
    }
}
