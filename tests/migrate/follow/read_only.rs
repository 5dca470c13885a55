//! Other writes are refused while an import follows a Redis.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use super::{Importer, Source, assert_equal, call, cli, load_library, run};
use crate::support::cluster::Cluster;
use crate::support::resp::{Resp, encode_text};
use crate::support::server::Server;

const BEGIN: &str = "IMPORT ADVANCE redis-test  1 900000";

#[test]
fn a_write_below_the_majority_is_not_acknowledged_before_its_refusal() {
    let cluster = Cluster::start_with(3, 0, &["--write-quorum", "1"]);
    let mut stream = TcpStream::connect(cluster.address(cluster.leader())).unwrap();
    let mut replies = BufReader::new(stream.try_clone().unwrap()).lines().map(Result::unwrap);
    // The first write is admitted before the position is applied, and the second one after.
    let (begin, set) =
        (encode_text(&BEGIN.split(' ').collect::<Vec<_>>()), encode_text(&["SET", "a", "1"]));
    stream.write_all((begin + &set).as_bytes()).unwrap();
    assert_eq!(replies.next().unwrap(), "+OK");
    assert!(replies.next().unwrap().starts_with("-READONLY "));
    stream.write_all(set.as_bytes()).unwrap();
    assert!(replies.next().unwrap().starts_with("-READONLY "));
}

#[test]
fn other_imports_and_a_recovery_name_the_step_that_helps() {
    let (server, source, directory) = (Server::start(&[]), Source::start(""), tempfile::tempdir());
    let (target, files) = (server.address(), directory.as_ref().unwrap().path().display());
    source.run("SET key 1");
    run(target, "SET key 1");
    cli(target, &format!("backup {files}/backup")).expect(0, "");
    cli(target, &format!("export {files}/json")).expect(0, "");
    cli(target, &format!("export --format rdb {files}/rdb")).expect(0, "");
    run(target, &format!("DEL key; {BEGIN}"));
    let from = format!("import --from {}", source.url);
    for command in [format!("recover {files}/backup"), format!("import {files}/rdb"), from] {
        for flag in ["", " --dry-run"] {
            cli(target, &format!("{command}{flag}")).expect(1, "--switch or --finish");
        }
    }
    cli(target, &format!("import {files}/json")).expect(1, "--switch or --finish");
    assert_eq!(run(target, "DBSIZE"), ":0");
}

mod slow {
    use super::*;

    #[test]
    fn every_node_refuses_writes_until_the_import_ends() {
        let cluster = Cluster::start(3);
        let (servers, source) = (cluster.servers(), Source::start(""));
        source.run("SET key 1; RPUSH list a");
        load_library(&source.address, "library");
        let mut importer = Importer::start(&servers, &source.url);
        importer.wait_for("in sync");
        let lease = run(cluster.address(cluster.leader()), "LEASE GRANT 900000").replace(':', "");
        let refused = format!(
            "SET key 2; MSET a 1 b 2; DEL key; UNLINK key list; INCR key; EXPIRE key 1; BLPOP \
             list 0; FLUSHALL; FLUSHDB; SWAPDB 0 1; FUNCTION FLUSH; FUNCTION DELETE library; LOCK \
             a 1000 a; LEASE SET {lease} a 1; LEASE ATTACH {lease} key; IMPORT FLUSHSLOTS 0 16383; \
             EVAL redis.call('del','key') 0"
        );
        for address in servers.split(',') {
            let mut connection = Resp::connect(address);
            for command in refused.split("; ") {
                let reply = call(&mut connection, command);
                assert!(
                    reply.starts_with("-READONLY ") && reply.contains("--finish"),
                    "{command}: {reply}"
                );
            }
            for first in ["GET key", "IMPORT ADVANCE file  1 900000"] {
                ["MULTI", first, "DEL key"].iter().for_each(|it| _ = call(&mut connection, it));
                assert!(call(&mut connection, "EXEC").starts_with("-READONLY "), "{first}");
            }
            run(address, &format!("PUBLISH a b; ACL SETUSER app on; LEASE KEEPALIVE {lease}"));
            run(address, "CONFIG SET notify-keyspace-events KEA; FCALL library 0; PFCOUNT none");
            run(address, "EVAL redis.call('publish','a',redis.call('get','key')) 0");
            assert_eq!(run(address, "MULTI; GET key; PUBLISH a b; EXEC"), "*2 $1 1 :0");
        }
        let mut text = TcpStream::connect(cluster.address(cluster.leader())).unwrap();
        text.write_all(b"SET key 2\n").unwrap();
        assert!(BufReader::new(text).lines().next().unwrap().unwrap().contains("READONLY "));
        cli(&servers, "set key 2").expect(1, "READONLY");

        source.run("INCR key");
        source.wait_for_replica();
        assert_equal(&servers, &source);
        cli(&servers, "import --finish").expect(0, "finished");
        assert_eq!(run(cluster.address(cluster.leader()), "INCR key"), ":3");
    }
}
