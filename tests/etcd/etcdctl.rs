//! etcd's own command line, and with it the Go client.

use std::process::Command;

use kvorum_etcd::messages::RangeRequest;
use rustix::process::Signal;
use serde_json::Value;

use crate::harness::{Kvorum, Unary as _, delete, get, get_from, output, put};
use crate::support::http::metric;
use crate::support::ports::free_address;
use crate::support::process::{Process, Run as _};
use crate::support::{server, until};

/// Builds a command from words that are separated by spaces.
pub fn etcdctl(endpoints: &str, words: &str) -> Command {
    let mut command = Command::new("etcdctl");
    command.args(["--dial-timeout=60s", "--command-timeout=60s", "--endpoints", endpoints]);
    command.args(words.split(' '));
    command
}

/// Runs a command that must fail, and asserts a part of its error.
#[track_caller]
fn fails(endpoints: &str, words: &str, part: &str) {
    let output = etcdctl(endpoints, words).run();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains(part), "{words}: {error}");
}

mod slow {
    use super::*;

    #[test]
    fn requests_and_watches_leave_a_node_that_is_cut_off() {
        let mut kvorum = Kvorum::prepare(3, &[]);
        let relays = kvorum.cluster.relay_peers();
        kvorum.start_all();
        put("k", "before").send(&kvorum.client(1));
        let mut watch = Process::start(&mut etcdctl(&kvorum.urls(), "watch k --rev=1"));
        watch.stdout.wait_for("before");
        let has_watch = |id: &usize| {
            metric(kvorum.endpoint(*id), "etcd_debugging_mvcc_watcher_total") == Some(1.0)
        };
        let id = (1..=3).find(has_watch).unwrap();
        relays[id - 1].cut();
        let status = || kvorum.cluster.text(id).ask("STATUS");
        until("the node has no leader", || status().contains("no_leader").then_some(()));
        kvorum.cluster.leader_of(&[id % 3 + 1, (id + 1) % 3 + 1]);
        // Each command starts at a random endpoint.
        for round in 0..12 {
            output(&mut etcdctl(&kvorum.urls(), &format!("put k after{round}")));
            assert!(
                output(&mut etcdctl(&kvorum.urls(), "get k")).contains(&format!("after{round}"))
            );
        }
        watch.stdout.wait_for("after11");
        assert_eq!(get("k").send(&kvorum.client(id % 3 + 1)).kvs[0].version, 13);
        let local = output(&mut etcdctl(kvorum.endpoint(id), "get k --consistency=s"));
        assert!(local.contains("before"), "{local}");
    }

    #[test]
    fn a_saved_snapshot_is_a_backup() {
        let (kvorum, directory) = (Kvorum::start(3), tempfile::tempdir().unwrap());
        let (file, value) = (directory.path().join("snapshot.db"), "v".repeat(1_000_000));
        let client = kvorum.client(kvorum.cluster.leader());
        for (key, value) in [("deleted", ""), ("k", "old"), ("k", &value)] {
            put(key, value).send(&client);
        }
        delete("deleted").send(&client);
        let follower = kvorum.endpoint(kvorum.cluster.followers()[0]);
        output(etcdctl(follower, "snapshot save").arg(&file));
        let summary = output(server::kvorum().args(["snapshot", "verify"]).arg(&file));
        assert!(summary.ends_with(" etcd_keys=1 etcd_revision=5\n"), "{summary}");
        for source in [["--from", file.to_str().unwrap()], ["--servers", &kvorum.cluster.servers()]]
        {
            let export = server::kvorum().args(["export", "-"]).args(source).run();
            let warning = String::from_utf8_lossy(&export.stderr);
            assert!(!export.status.success() && warning.contains("omits the etcd"), "{warning}");
        }
        let mut restored = Kvorum::prepare(1, &[]);
        restored.cluster.restore(server::kvorum(), &file, &[]);
        let read = until("it serves", || get("k").try_send(&restored.client(1)).ok());
        assert!(read.kvs[0].value == value);
    }

    #[test]
    fn hash_leadership_and_member_commands_work() {
        let mut kvorum = Kvorum::start(3);
        let hashes = |flags: &str| {
            let json =
                output(&mut etcdctl(&kvorum.urls(), &format!("endpoint hashkv -w json{flags}")));
            let mut hashes: Vec<Value> = serde_json::from_str(&json).unwrap();
            hashes.dedup_by_key(|it| it["HashKV"]["hash"].clone());
            assert_eq!(hashes.len(), 1, "{json}");
            hashes[0]["HashKV"]["hash"].as_u64()
        };
        let [first, second] = ["a", "b"].map(|value| {
            put("k", value).send(&kvorum.client(1));
            hashes("")
        });
        assert!(first != second && hashes(" --rev=2") == first);

        let target = kvorum.cluster.followers()[0];
        fails(&kvorum.urls(), "move-leader 9", "bad leader transferee");
        output(&mut etcdctl(&kvorum.urls(), &format!("move-leader {target}")));
        assert_eq!(kvorum.cluster.leader(), target);

        // A follower passes the changes on, even its own removal.
        let [member, other] = kvorum.cluster.followers()[..] else { panic!("two followers") };
        let (endpoint, servers) = (kvorum.endpoint(member).to_owned(), kvorum.cluster.servers());
        output(server::kvorum().args([
            "member",
            "demote",
            &other.to_string(),
            "--servers",
            &servers,
        ]));
        fails(&endpoint, "member remove 9", "member not found");
        fails(&endpoint, &format!("member promote {target}"), "can only promote a learner member");
        kvorum.cluster.kill(other);
        // The leader notices the closed connection before it commits this write.
        put("k", "c").send(&kvorum.client(member));
        fails(&endpoint, &format!("member promote {other}"), "in sync with leader");
        kvorum.cluster.start_node(other);
        until("the learner is promoted", || {
            let promoted = etcdctl(&endpoint, &format!("member promote {other}")).run();
            promoted.status.success().then_some(())
        });
        assert!(
            output(&mut etcdctl(&endpoint, &format!("member remove {member}"))).contains("removed")
        );
        let (learner, servers) =
            (format!("4={}/{}", free_address(), free_address()), kvorum.cluster.servers());
        output(server::kvorum().args([
            "member",
            "add",
            "--learner",
            &learner,
            "--servers",
            &servers,
        ]));
        let list = output(&mut etcdctl(kvorum.endpoint(target), "member list"));
        assert!(list.contains("4, unstarted"), "{list}");
        assert_eq!(list.matches(", false").count(), 2, "{list}");
    }

    #[test]
    fn user_role_and_auth_commands_work() {
        let kvorum = Kvorum::start(3);
        let at = kvorum.endpoint(kvorum.cluster.followers()[0]);
        let run = |words: &str| output(&mut etcdctl(at, words));
        let root = |words: &str| run(&format!("--user=root:r {words}"));
        fails(at, "auth enable", "root user does not exist");
        run("user add root:r");
        fails(at, "user add root:other", "user name already exists");
        assert_eq!(root("put k v"), "OK\n", "users are restricted only from now on");
        // As with etcd, a warning that authentication is not enabled follows.
        assert!(run("--user=ada:a put k v").starts_with("OK\n"), "and need not exist until then");
        run("auth enable");
        fails(at, "get k", "user name is empty");

        root("user add ada:a");
        fails(at, "--user=root:r user grant-role ada app", "role name not found");
        root("role add app");
        root("role grant-permission app readwrite /app/ --prefix");
        root("user grant-role ada app");
        assert_eq!(run("--user=ada:a put /app/k v"), "OK\n");
        fails(at, "--user=ada:a put /other v", "permission denied");
        fails(at, "--user=ada:a user grant-role ada root", "permission denied");
        let directory = tempfile::tempdir().unwrap();
        let save = format!("--user=ada:a snapshot save {}/file", directory.path().display());
        fails(at, &save, "permission denied");
        fails(at, "--user=root:r role grant-permission app read a c", "one key or one prefix");
        fails(at, "--user=root:r user delete root", "invalid auth management");
        assert_eq!(
            (root("user list"), root("role list")),
            ("ada\nroot\n".into(), "app\nroot\n".into())
        );
        assert_eq!(run("--user=ada:a user get ada"), "User: ada\nRoles: app\n");
        assert_eq!(root("role get app").matches("[/app/, /app0) (prefix /app/)").count(), 2);

        root("role grant-permission app read /app/ --prefix");
        fails(at, "--user=ada:a put /app/k v", "permission denied");
        assert_eq!(run("--user=ada:a get /app/k"), "/app/k\nv\n");
        root("role revoke-permission app /app/ --prefix");
        fails(at, "--user=ada:a get /app/k", "permission denied");
        root("role delete app");
        assert_eq!(root("user get ada"), "User: ada\nRoles:\n");
        root("user delete ada");
        fails(at, "--user=ada:a get /app/k", "authentication failed");

        root("auth disable");
        assert_eq!(run("put k v"), "OK\n");
        let (servers, revoked) =
            (kvorum.cluster.servers(), [("bob", "etcd-root"), ("eve", "resetetcd")]);
        for (name, rule) in revoked {
            run(&format!("user add {name}:b"));
            run(&format!("user grant-role {name} root"));
            output(server::kvorum().args(["user", "set", "--servers", &servers, name, rule]));
        }
        let is_redis_open = || {
            server::kvorum().args(["set", "k", "v", "--servers", &servers]).run().status.success()
        };
        assert!(is_redis_open());
        run("auth enable");
        assert!(is_redis_open());
        fails(at, "user add mallory:m", "user name is empty");
        fails(at, "--user=default:any get k", "permission denied");
        let close = ["user", "set", "--servers", &servers, "--user=root", "default", "off"];
        output(server::kvorum().args(close).env("KVORUM_PASSWORD", "r"));
        root("auth disable");
        assert_eq!(run(&format!("put k {}", "v".repeat(100_000))), "OK\n");
        assert!(!is_redis_open());
        fails(at, "user add mallory:m", "permission denied");
        run("auth enable");
        fails(at, "get k", "user name is empty");
        for (name, _) in revoked {
            fails(at, &format!("--user={name}:b user grant-role {name} root"), "permission denied");
        }
    }

    #[test]
    fn key_lease_and_cluster_commands_work() {
        let kvorum = Kvorum::start(3);
        let run = |words: &str| output(&mut etcdctl(&kvorum.urls(), words));

        assert_eq!(run("put app/a 1"), "OK\n");
        assert_eq!(run("put app/a 2 --prev-kv"), "OK\napp/a\n1\n");
        assert_eq!(run("get app/ --prefix --rev=2"), "app/a\n1\n");
        assert_eq!(run("compact 3"), "compacted revision 3\n");

        let granted = run("lease grant 3600");
        let lease = granted.split(' ').nth(1).unwrap();
        run(&format!("put app/b 1 --lease={lease}"));
        assert!(run(&format!("lease keep-alive --once {lease}")).contains("TTL(3600)"));
        assert!(
            run(&format!("lease timetolive --keys {lease}")).contains("attached keys([app/b])")
        );
        assert_eq!(run("lease list"), format!("found 1 leases\n{lease}\n"));
        run(&format!("lease revoke {lease}"));
        assert_eq!(run("del app/ --prefix"), "1\n");

        // Each member publishes its address through the log after it has started.
        let members = until("all addresses are published", || {
            Some(run("member list"))
                .filter(|list| kvorum.urls().split(',').all(|url| list.contains(url)))
        });
        assert_eq!(members.matches(", started, ").count(), 3, "{members}");
        until("all members are healthy", || {
            (run("endpoint health --cluster").matches("is healthy").count() == 3).then_some(())
        });
        until("one endpoint is the leader", || {
            let statuses: Vec<Value> =
                serde_json::from_str(&run("endpoint status -w json")).unwrap();
            let is_leader =
                |it: &&Value| it["Status"]["leader"] == it["Status"]["header"]["member_id"];
            (statuses.iter().filter(is_leader).count() == 1).then_some(())
        });
        assert_eq!(run("alarm list"), "");
        assert_eq!(run("defrag").matches("Finished defragmenting").count(), 3);
    }

    #[test]
    fn locks_elections_and_watches_survive_a_failover() {
        let mut kvorum = Kvorum::start(3);
        let urls = kvorum.urls();
        let start = |words| Process::start(&mut etcdctl(&urls, words));
        // The watcher starts at the node that will be killed, and has to reconnect.
        let leader = kvorum.endpoint(kvorum.cluster.leader()).to_owned();
        let mut watcher = Process::start(&mut etcdctl(&leader, "watch --rev=1 config"));
        let write = |value: &str| {
            output(&mut etcdctl(&urls, &format!("put config {value}")));
        };
        let mut expect =
            |value| assert_eq!([(); 3].map(|()| watcher.line()), ["PUT", "config", value]);
        write("before");
        expect("before");

        let (mut holder, mut winner) = (start("lock --ttl=600 job"), start("elect primary first"));
        assert!(holder.line().starts_with("job/") && winner.line().starts_with("primary/"));
        let (mut waiter, mut candidate) =
            (start("lock --ttl=600 job"), start("elect primary second"));
        let (client, waiting) =
            (kvorum.client(1), RangeRequest { count_only: true, ..get_from("job") });
        until("all four have a key", || (waiting.send(&client).count == 4).then_some(()));
        let mut observer = start("elect --listen primary");
        assert_eq!([observer.line(), observer.line()][1], "first");

        let killed = kvorum.kill_leader();
        write("after");
        kvorum.cluster.start_node(killed);
        expect("after");

        assert!(!waiter.stdout.has_line() && !candidate.stdout.has_line());
        holder.stop(Signal::INT);
        assert!(waiter.line().starts_with("job/"));
        winner.stop(Signal::INT);
        assert_eq!([candidate.line(), candidate.line()][1], "second");
        assert_eq!([observer.line(), observer.line()][1], "second");
    }
}
