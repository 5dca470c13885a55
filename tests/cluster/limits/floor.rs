//! The limit of the data that cannot be cold, and the writes that a full store accepts.

use super::{pipeline, run_until_refused};
use crate::support::cluster::Cluster;
use crate::support::resp::{Resp, ask};
use crate::support::server::Server;
use crate::support::until;

const TIERED: &str = "--resident-max=16mb";

fn floor_mib(client: &mut Resp) -> u64 {
    let info = ask(client, "INFO tiering");
    let bytes = info.split_whitespace().find_map(|it| it.strip_prefix("resident_floor_bytes:"));
    bytes.unwrap().parse::<u64>().unwrap() >> 20
}

fn make_leader(cluster: &Cluster) {
    until("node 1 is the leader", || {
        cluster.text(cluster.leader()).ask("TRANSFER 1");
        (cluster.leader() == 1).then_some(())
    });
}

fn set_short(key: usize) -> String {
    format!("SET {key:0900} value")
}

mod long {
    use super::*;

    #[test]
    fn short_writes_do_not_bring_all_cold_hashes_back() {
        let server = Server::start(&[TIERED]);
        let mut client = Resp::connect(server.address());
        let lease = ask(&mut client, "LEASE GRANT 9999000").replace(':', "");
        let hashes = (0..1000).map(|key| format!("HSET {key} first {}", "x".repeat(65_480)));
        assert_eq!(run_until_refused(&mut client, 20, hashes), None);
        let ttls = (0..1000).map(|key| format!("HEXPIRE {key} 9999 FIELDS 1 first"));
        assert_eq!(run_until_refused(&mut client, 20, ttls), None);
        // With this field, a hash is too large to be cold.
        let fields = (0..1000).map(|key| format!("HSET {key} second {:060}", 1));
        let (_, error) = run_until_refused(&mut client, 1000, fields).unwrap();
        assert!(error.starts_with("-OOM") && error.contains("--resident-max"), "{error}");
        // A leased hash cannot be cold either, and this command may use up the reserve.
        let attach = (0..998).map(|key| format!("LEASE ATTACH {lease} {key}"));
        let (_, error) = run_until_refused(&mut client, 1000, attach).unwrap();
        assert!(error.starts_with("-OOM") && error.contains("--resident-max"), "{error}");
        assert!(floor_mib(&mut client) < 32);
        assert_eq!(ask(&mut client, "ACL SETUSER new"), "+OK");
        // A script may only shrink the floor now, and is never applied in part.
        let grow =
            format!("EVAL redis.call('DEL',998)redis.call('HSET',999,'second','{:060}') 0", 1);
        assert!(ask(&mut client, &grow).starts_with("-OOM"));
        assert_eq!(ask(&mut client, "EVAL return(redis.call('DEL',998)) 0"), ":1");
        assert_eq!(ask(&mut client, "HPERSIST 0 FIELDS 1 first"), "*1 :1");
    }

    #[test]
    fn copies_are_stopped_in_a_pipeline_a_transaction_and_a_script() {
        let mut server = Server::start(&[TIERED]);
        let mut client = Resp::connect(server.address());
        let members = String::from_iter((0..1000).map(|it| format!(" {it:01000}")));
        let copies = || (0..200).map(|key| format!("COPY set {key}"));
        let script = "for\tkey=1,200\tdo\tredis.call('COPY','set',key)\tend";
        let transaction =
            ["MULTI".into()].into_iter().chain(copies()).chain(["DEL set".into(), "EXEC".into()]);
        for lines in [vec![format!("EVAL {script} 0")], copies().collect(), transaction.collect()] {
            assert_eq!(ask(&mut client, "FLUSHALL"), "+OK");
            let add = || (ask(&mut client, &format!("SADD set{members}")) == ":1000").then_some(());
            until("the keys are swept", add);
            let replies = pipeline(&mut client, lines);
            assert!(replies.last().unwrap().contains("OOM"), "{replies:?}");
            assert!(floor_mib(&mut client) < 60);
            assert_eq!(ask(&mut client, "EXISTS set"), ":1");
        }
        // The log has the limits, so a node without tiering replays it in the same way.
        let keys = server.status("keys");
        server.kill();
        assert_eq!(Server::start_in(server.data(), &[]).status("keys"), keys);
    }

    #[test]
    fn a_cache_evicts_at_its_floor() {
        let server = Server::start(&[TIERED, "--memory-max=1gb", "--evict=lru"]);
        let mut client = Resp::connect(server.address());
        assert_eq!(run_until_refused(&mut client, 500, (0..60_000).map(set_short)), None);
        assert!((14..20).contains(&floor_mib(&mut client)));
    }

    #[test]
    fn a_leader_keeps_the_floor_within_that_of_a_majority() {
        let mut cluster = Cluster::prepare(3, 0, &[]);
        cluster.start_node(1);
        (2..=3).for_each(|id| cluster.start_node_with(id, &[TIERED]));
        make_leader(&cluster);
        let mut client = Resp::connect(cluster.address(2));
        let (_, error) = run_until_refused(&mut client, 500, (0..60_000).map(set_short)).unwrap();
        assert!(error.contains("--resident-max") && floor_mib(&mut client) < 20, "{error}");
    }

    #[test]
    fn a_full_store_accepts_shorter_values() {
        let server = Server::start(&[]);
        let mut client = Resp::connect(server.address());
        let value = |length| "v".repeat(length);
        for line in
            ["SET a ?", "SET b ?", "HSET hash field ?", "RPUSH list ?", "CONFIG SET maxmemory 1"]
        {
            assert!(!ask(&mut client, &line.replace('?', &value(99))).starts_with('-'));
        }
        let lines = [
            "SET a ?",
            "SET a ? EX 99",
            "SETEX a 99 ?",
            "PSETEX a 99000 ?",
            "GETSET a ?",
            "MSET a ? b ?",
            "MCSET a ?",
            "CONSUL TXN set a ? 0 0 ",
            "HSET hash field ?",
            "LSET list 0 ?",
        ];
        for (line, length) in lines.into_iter().zip((0..99).rev()) {
            let mut is_refused =
                |it| ask(&mut client, &line.replace('?', &value(it))).contains("OOM");
            assert_eq!([100, length, length].map(&mut is_refused), [true, false, true], "{line}");
        }
        assert!(ask(&mut client, &format!("MSET a v a {}", value(99))).starts_with("-OOM"));
        assert!(ask(&mut client, "MSET a v new v").starts_with("-OOM"));
        let replies =
            pipeline(&mut client, ["MULTI", "RENAME a new", "SET a v", "EXEC"].map(Into::into));
        assert!(replies.concat().contains("OOM"), "{replies:?}");
    }

    #[test]
    fn a_failover_to_a_small_node_does_not_empty_a_cache() {
        let mut cluster = Cluster::prepare(3, 0, &["--evict=lru"]);
        cluster.start_node_with(1, &[TIERED]);
        (2..=3).for_each(|id| cluster.start_node_with(id, &["--resident-max=128mb"]));
        make_leader(&cluster);
        let mut client = Resp::connect(cluster.address(1));
        assert_eq!(run_until_refused(&mut client, 500, (0..30_000).map(set_short)), None);
        assert_eq!(ask(&mut client, "DBSIZE"), ":30000");
        until("it reports its floor", || cluster.text(1).ask("STATUS").find("floor_full"));
    }
}
