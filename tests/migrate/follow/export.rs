//! `kvorum export --to`.

use super::workload::Workload;
use super::{Source, assert_equal, cli, load_library, run};
use crate::support::program;
use crate::support::server::Server;

#[test]
fn all_types_arrive_in_redis_8_and_valkey_9() {
    let server = Server::start(&[]);
    Workload::new(server.address()).write(30);
    load_library(server.address(), "library");
    run(server.address(), "HSETEX fields EX 900 FIELDS 1 a 1");
    for (prefix, name) in [("redis8", "redis-server"), ("valkey", "valkey-server")] {
        let Some(program) = program(prefix, name) else { continue };
        let destination = Source::start_program(&program, "");
        let exported = cli(server.address(), &format!("export --to {}", destination.url));
        assert_eq!(exported.expect(0, "exported").stderr.matches("kvorum:").count(), 0);
        assert_equal(server.address(), &destination);
    }
}

#[test]
fn a_destination_with_data_needs_overwrite_and_losses_are_named() {
    let (server, destination) = (Server::start(&[]), Source::start(""));
    let export = format!("export --to {}", destination.url);
    run(server.address(), "SELECT 2; SET shared new; HSETEX fields EX 900 FIELDS 1 a 1");
    destination.run("SELECT 2; MSET shared old own 1");
    cli(server.address(), &export).expect(1, "--overwrite");
    assert_eq!(destination.run("SELECT 2; GET shared"), "$3 old");

    let exported = cli(server.address(), &format!("{export} --overwrite"));
    exported.expect(0, "exported 2 keys").expect(0, "key \"fields\": hash fields lose their TTLs");
    assert_eq!(destination.run("SELECT 2; MGET shared own"), "*2 $3 new $1 1");
    assert_eq!(destination.run("SELECT 2; HGET fields a"), "$1 1");
}
