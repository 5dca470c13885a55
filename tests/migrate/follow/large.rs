//! Commands and fields of tens of megabytes.

use super::{Importer, Source, assert_equal, cli, run};
use crate::support::server::Server;
use crate::support::until;

mod slow {
    use super::*;

    #[test]
    fn a_command_above_the_limit_of_a_request_is_split() {
        let (redis, server) = (Source::start(""), Server::start(&[]));
        let mut importer = Importer::start(server.address(), &redis.url);
        importer.wait_for("in sync");
        let element = "x".repeat(40 << 20);
        redis.run(&format!("RPUSH list {element} {element}; SET done 1"));
        until("the stream is applied", || {
            (run(server.address(), "EXISTS done") == ":1").then_some(())
        });
        assert_eq!(run(server.address(), "LLEN list"), ":2");
    }

    #[test]
    fn a_hash_of_the_largest_fields_is_exported_and_compared() {
        let (redis, server) = (Source::start(""), Server::start(&[]));
        let value = "x".repeat(64 << 20);
        run(server.address(), &format!("HSET h f {value}; HSET h g {value}; HSET h small 1"));
        let mut exporter = Importer::export(server.address(), &redis.url);
        exporter.wait_for("in sync");
        drop(exporter);
        assert_equal(server.address(), &redis);
        redis.run(&format!("HSET h g {}", "y".repeat(2 << 20)));
        cli(server.address(), &format!("verify --against {}", redis.url)).expect(1, "field");
    }
}
