//! Keys that take several requests.

use std::io::Write as _;

use super::contents::{Release, assert_equal};
use super::data::{expiry, list_key, noise, rdb, string_key};
use super::{LATER, Ran, Source, ask, connect, import, import_file, run, spawn};
use crate::support::process::Process;
use crate::support::server::Server;
use crate::support::until;

const LEN: usize = 3000;

fn list_file() -> Vec<u8> {
    rdb(10, &[&list_key("list", &vec![noise(1, 1000); LEN])])
}

/// Starts an import of the list, and returns when some of its parts are stored.
fn import_half(server: &Server, file: &[u8]) -> Process {
    let mut child = spawn(server.address(), &["import", "-"]);
    child.send(&file[..file.len() / 2]);
    until("a part is stored", || (server.status_number("keys") > 1).then_some(()));
    child
}

#[test]
fn an_interrupted_key_stays_invisible_and_a_rerun_cleans_up() {
    let (server, file) = (Server::start(&[]), list_file());
    let client = &mut connect(server.address());
    run(client, "SET list old");
    Ran::of(import_half(&server, &file)).fails(&[r#"key "list": the input is truncated"#]);
    assert_eq!(ask::<Vec<String>>(client, "KEYS *"), ["list"]);

    import_half(&server, &file).kill();
    assert_eq!(ask::<String>(client, "GET list"), "old");
    assert!(ask::<i64>(client, "PTTL list:kvorum-import-parts") > 0);

    assert_eq!(import_file(&server, &[], &file).line(), "imported 1 key");
    assert_eq!(ask::<Vec<String>>(client, "KEYS *"), ["list"]);
    assert_eq!((ask(client, "LLEN list"), ask(client, "PTTL list")), (LEN, -1_i64));
}

#[test]
fn two_imports_of_one_key_do_not_mix_their_parts() {
    let (server, file) = (Server::start(&[]), list_file());
    let client = &mut connect(server.address());
    run(client, "SET list old");
    let mut first = import_half(&server, &file);
    // This is what the first part of another import does.
    run(client, "DEL list:kvorum-import-parts; RPUSH list:kvorum-import-parts theirs");
    run(client, "SET list:kvorum-import-owner other");
    let _ = first.stdin().write_all(&file[file.len() / 2..]);
    Ran::of(first).fails(&["temporary key"]);
    assert_eq!(ask::<String>(client, "GET list"), "old");
    assert_eq!(ask::<Vec<String>>(client, "LRANGE list:kvorum-import-parts 0 -1"), ["theirs"]);
}

#[test]
fn a_string_and_groups_that_exceed_a_request_arrive_whole() {
    let server = Server::start(&["--value-bytes-max", "2000"]);
    let (value, later) = (noise(1, 7000), LATER.parse().unwrap());
    let file = rdb(10, &[&expiry(later), &string_key("long", &value)]);
    assert_eq!(import_file(&server, &[], &file).line(), "imported 1 key");
    let client = &mut connect(server.address());
    assert_eq!((ask(client, "GET long"), ask(client, "PEXPIRETIME long")), (value, later));

    let source = Source::loading("redis-server", &file);
    let redis = &mut source.client();
    (1..=100).for_each(|id| run(redis, &format!("XADD jobs {id} a b")));
    run(redis, "XGROUP CREATE jobs g 0; XREADGROUP GROUP g c STREAMS jobs >; XTRIM jobs MINID 5");
    assert_eq!(import(&server, &[], &source.save()).stderr, "");
    // Claiming the pending entries that do not fit in the payload changes the consumer's time.
    let pending = |client| {
        let entries: Vec<(String, String, u64, u64)> = ask(client, "XPENDING jobs g - + 200");
        entries
            .into_iter()
            .map(|(id, consumer, _, count)| (id, consumer, count))
            .collect::<Vec<_>>()
    };
    assert_eq!(pending(client), pending(redis));

    run(&mut source.client(), "XDEL jobs 99");
    import(&server, &[], &source.save()).warns(r#"stream "jobs" lost 1 pending"#);
    let payload: Vec<u8> = ask(&mut source.client(), "DUMP jobs");
    let aof = crate::support::resp::encode(&[b"RESTORE", b"jobs", b"0", &payload]);
    import_file(&server, &["--replace"], &aof).fails(&["pending entries", "--skip-unsupported"]);
    import_file(&server, &["--replace", "--skip-unsupported"], &aof).warns("pending entries");
    assert_eq!(ask::<u8>(client, "XLEN jobs"), 95);
    run(&mut source.client(), "XGROUP DESTROY jobs g");
    import(&server, &[], &source.save()).line();
    assert_equal(source.client(), connect(server.address()), Release::Redis7);
}
