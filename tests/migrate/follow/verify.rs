//! `kvorum verify`.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::workload::Workload;
use super::{Importer, Source, assert_equal, cli, load_library, run};
use crate::support::resp::numbered;
use crate::support::server::Server;
use crate::support::{SetOnDrop, program};

/// Returns 1200 elements, which is more than two pieces, with `#` replaced by their numbers.
fn many(element: &str) -> String {
    (1..=1200).map(|number| element.replace('#', &number.to_string())).collect()
}

#[test]
fn while_following_only_the_lasting_difference_is_listed() {
    let (server, source) = (Server::start(&[]), Source::start(""));
    let mut importer = Importer::start(server.address(), &source.url);
    importer.wait_for("in sync");
    super::write_as_import(server.address(), "SELECT 3; SET foreign 1");
    let is_done = AtomicBool::new(false);
    let verified = std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut workload = Workload::new(&source.address);
            while !is_done.load(Relaxed) {
                workload.write(1);
                source.wait_for_replica();
            }
        });
        let _done = SetOnDrop(&is_done);
        cli(server.address(), &format!("verify --against {}", source.url))
    });
    verified.expect(1, "db3 \"foreign\": missing in Redis\n").expect(1, ": 1 difference");
}

mod slow {
    use super::*;

    #[test]
    fn each_kind_of_difference_is_listed() {
        let Some(program) = program("redis8", "redis-server") else { return };
        let (server, source) =
            (Server::start(&[]), Source::start_program(&program, "--databases 32"));
        let target = server.address();
        source.run(&format!(
            "SET string {}; RPUSH list{}; SADD set{}; ZADD zset{}; HSET hash{}; {}\
             XGROUP CREATE log g 0; \
             XREADGROUP GROUP g ada STREAMS log >; COPY log entries; COPY log groups; COPY log id; \
             COPY hash fields; MSET gone 1 type 1 ttl 1 length 1; SET later 1 EX 900; PFADD hll a",
            numbered('s', 300_000),
            many(" #"),
            many(" m#"),
            many(" #.5 m#"),
            many(" f# #"),
            many("XADD log #-1 f #; "),
        ));
        load_library(&source.address, "theirs");
        cli(target, &format!("import --from {}", source.url)).expect(0, "imported 16 keys");
        source.run("PFCOUNT hll");
        assert_equal(target, &source);

        run(
            target,
            "SETRANGE string 299999 !; LSET list 1199 x; SREM set m700; SADD set other; \
             ZADD zset 1100.25 m1100; HSET hash f1000 x; HEXPIRE fields 900 FIELDS 1 f900; \
             XCLAIM log g bob 0 1100-1; XDEL entries 1100-1; XGROUP SETID groups g 5; XSETID id \
             9999; DEL gone type; SADD type 1; EXPIRE ttl 900; APPEND length 1; FUNCTION DELETE \
             theirs; SELECT 7; SET \x1b\n 1",
        );
        let later: u64 = source.run("PEXPIRETIME later")[1..].parse().unwrap();
        source.run(&format!(
            "XDEL entries 1101-1; PEXPIREAT later {}; SELECT 20; SET high 1",
            later + 5000
        ));
        let verified = cli(target, &format!("verify --against {}", source.url));
        let expected = r#"db0 "entries": entry 1100-1 differs
db0 "fields": the TTL of field "f900" differs
db0 "gone": missing in kvorum
db0 "groups": consumer group "g" differs
db0 "hash": field "f1000" differs
db0 "id": the last id differs
db0 "later": the TTL differs by 5000 ms
db0 "length": the length is 1 in Redis and 2 in kvorum
db0 "list": the value differs at index 1199
db0 "log": pending entry 1100-1 of consumer group "g" differs
db0 "set": member "m700" is missing in kvorum
db0 "string": the value differs at byte 299999
db0 "ttl": it has a TTL only in kvorum
db0 "type": the type is string in Redis and set in kvorum
db0 "zset": the value differs at rank 1099
db7 "\x1b\n": missing in Redis
db20: missing in kvorum
library "theirs": missing in kvorum
compared 16 keys: 18 differences
"#;
        assert_eq!((verified.code, &*verified.stdout), (1, expected));
    }
}
