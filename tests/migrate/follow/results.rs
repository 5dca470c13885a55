//! Writes that Redis replicates without their exact result.

use rustix::process::Signal;

use super::{Importer, Source, assert_equal, cli, run};
use crate::support::redis::Redis;
use crate::support::server::Server;
use crate::support::{program, until};

#[test]
fn verify_accepts_only_the_differences_that_a_replica_may_have() {
    let (server, source) = (Server::start(&[]), Source::start("--hll-sparse-max-bytes 20"));
    let writes = "PFADD dense a b c d; PFADD other a b c d; ZADD near 1.5 a 1.5 b; ZADD far 1.5 a; \
        ZADD time 1700000000000001 a; XADD jobs 1 a b; XGROUP CREATE jobs g 0; \
        XREADGROUP GROUP g c STREAMS jobs >; COPY jobs more";
    source.run(&format!("{writes}; XREADGROUP GROUP g c STREAMS jobs 0"));
    run(server.address(), &format!("{writes}; XREADGROUP GROUP g c STREAMS more 0"));
    run(server.address(), "ZADD near 1.5000000000000002 a");
    assert_equal(server.address(), &source);

    run(server.address(), "PFADD other e; ZADD far 1.500001 a; ZINCRBY time 1 a");
    let verified = cli(server.address(), &format!("verify --against {}", source.url));
    for text in ["\"other\"", "\"far\"", "\"time\"", ": 3 differences"] {
        verified.expect(1, text);
    }
}

mod programs {
    use super::*;

    #[test]
    fn ttls_of_redis_6_do_not_grow_by_the_lag() {
        let Some(program) = program("redis6", "redis-server") else { return };
        let (server, directory) = (Server::start(&[]), tempfile::tempdir().unwrap());
        let redis = Redis::start_program(&program, &["--dir", directory.path().to_str().unwrap()]);
        let address = redis.address().to_string();
        let url = format!("redis://{address}");
        let source = Source { address, url, server: redis, _directory: directory };
        let mut importer = Importer::start(server.address(), &source.url);
        importer.wait_for("in sync");
        importer.pause();
        source.run(
            "SETEX set 900 1; MSET expire 1 kept 1; EXPIRE expire 900; EXPIRE kept 900; PERSIST \
             kept; EVAL redis.call('restore','restored',900000,redis.call('dump','set')) 0; \
             SET name 1 EX 900; SELECT 1; SET swapped 1 EX 900",
        );
        // The commands after this value arrive in a later batch than those before it.
        source.run(&format!("SET padding {}", "x".repeat(600_000)));
        source.run(
            "RENAME name renamed; SET name 2 EX 500; SWAPDB 1 2; SET clock 1 PX 1100; \
             SELECT 1; SET swapped 2 EX 500",
        );
        until("the lag exceeds the tolerance", || {
            (source.run("EXISTS clock") == ":0").then_some(())
        });
        importer.signal(Signal::CONT);
        source.wait_for_replica();
        assert_equal(server.address(), &source);
    }
}
