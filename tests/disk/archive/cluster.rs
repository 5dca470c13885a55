//! The archives of a cluster's members.

use std::fs;

use super::{fails, succeeds, text, version, wait_until_archived, wal};
use crate::support::cluster::Cluster;
use crate::support::resp::Resp;

mod slow {
    use super::*;

    #[test]
    fn members_share_an_archive_and_restore_to_the_same_new_cluster() {
        let temp = tempfile::tempdir().unwrap();
        let archive = temp.path().join("archive");
        let mut old = Cluster::start_with(3, 0, &["--archive-dir", text(&archive)]);
        let leader = old.leader();
        let [stopped, follower] = old.followers()[..] else { panic!("there are two followers") };
        assert_eq!(old.text(leader).ask("SET a 1"), "OK");
        old.wait_until_applied(&[stopped]);
        wait_until_archived(old.node(stopped));

        // One member misses entries that the next leader has compacted, and so installs a snapshot.
        old.kill(stopped);
        assert_eq!(old.text(leader).ask("SET missed 1"), "OK");
        old.wait_until_applied(&[follower]);
        wait_until_archived(old.node(follower));
        let missed = version(old.node(leader), "missed");
        for _ in 0..2 {
            assert_eq!(old.text(leader).ask("SET b 1"), "OK");
            old.wait_until_applied(&[leader, follower]);
            assert!(old.text(follower).ask("SNAPSHOT").starts_with("SNAPSHOT index="));
        }
        old.kill(leader);
        // A restart drops the entries from its memory too.
        old.kill(follower);
        old.start_node(follower);
        old.node(follower).wait_for_status("log_from", |first| first > missed + 1);
        old.start_node(stopped);
        let mut client = Resp::connect(old.address(old.leader()));
        assert_eq!(client.ask(&["FLUSHALL"]), ["+OK "]);
        old.wait_until_applied(&[stopped, follower]);
        let [highest, _] = [stopped, follower].map(|id| wait_until_archived(old.node(id)));

        let member_directory = |id: usize| {
            let mut paths = fs::read_dir(&archive).unwrap().map(|entry| entry.unwrap().path());
            paths.find(|path| text(path).contains(&format!("-node{id}-"))).unwrap()
        };
        let with_gap = member_directory(stopped);
        assert_eq!(wal(&["ranges", text(&archive)]).len(), 1);
        assert_eq!(wal(&["ranges", text(&with_gap)]).len(), 2);
        assert_eq!(wal(&["find", text(&archive), "--command", "flushall"]).len(), 1);
        let in_database = |number| wal(&["find", text(&archive), "--database", number]).len();
        assert!(in_database("0") > 1 && in_database("1") == 1, "only FLUSHALL covers both");
        let (point, unused) = (missed.to_string(), temp.path().join("unused"));
        let restore = ["restore", text(&with_gap), "--to-version", &point, "--data", text(&unused)];
        assert!(fails(&restore, 1).contains("no range contains it"));
        let restore = ["restore", text(&archive), "--to-time", "1000", "--data", text(&unused)];
        assert!(fails(&restore, 1).contains("no range contains it"), "the cluster did not exist");

        let mut new = Cluster::prepare(3, 0, &["--archive-dir", text(&archive)]);
        let member = |id| format!("--member={id}={}/{}", new.address(id), new.peer_address(id));
        let members = [1, 2, 3].map(member);
        let own = member_directory(follower);
        let sources = [&[text(&archive)][..], &[text(&own)], &[text(&with_gap), text(&own)]];
        for (id, sources) in (1..).zip(sources) {
            // The old cluster keeps writing.
            assert_eq!(old.text(old.leader()).ask("SET later 1"), "OK");
            let (data, number) = (temp.path().join(format!("new{id}")), id.to_string());
            let flags = ["restore", "--to-version", &point, "--data", text(&data), "--id", &number];
            succeeds(&[&flags, sources, &members.each_ref().map(String::as_str)].concat());
            new.keep_data_in(id, data);
        }
        (1..=3).for_each(|id| new.start_node(id));
        assert_eq!(new.text(new.leader()).ask("SET c 1"), "OK");
        new.wait_until_applied(&[1, 2, 3]);
        for id in 1..=3 {
            let [missed_now, b, c] = ["missed", "b", "c"].map(|key| version(new.node(id), key));
            assert!(missed_now == missed && b == 0 && c > highest + 500_000_000_000);
        }
    }
}
