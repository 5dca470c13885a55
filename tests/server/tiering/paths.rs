//! The reactor does not wait for the cold values of any reader, and the offline tools do not hold
//! all values.

use std::io::{Read as _, Write as _};

use kvorum::client::{Client, Options, Value};

use crate::support::client::Raw;
use crate::support::ports::free_address;
use crate::support::process::{Run as _, succeeds};
use crate::support::resp::{Resp, ask, numbered};
use crate::support::server::{Server, kvorum};
use crate::support::store::Store;
use crate::support::{http, until};

const COLD: [&str; 2] = ["--spill-everything=true", "--fsync=never"];
const KEYS: u64 = 40;

fn start(flags: &[&str]) -> (Server, Resp) {
    let server = Server::start(&[&COLD, flags].concat());
    let client = Resp::connect(server.address());
    (server, client)
}

fn info(client: &mut Resp, name: &str) -> u64 {
    let text = ask(client, "INFO tiering clients");
    text.lines().find_map(|it| it.strip_prefix(name)?.strip_prefix(':')?.parse().ok()).expect(name)
}

fn value(key: u64) -> String {
    format!("{key:_>10000}")
}

/// Waits until the value is cold, which a busy disk delays.
fn set_cold(client: &mut Resp, key: &str, value: &str) {
    let before = info(client, "cold_bytes");
    assert_eq!(ask(client, &format!("SET {key} {value}")), "+OK");
    until("it is cold", || (info(client, "cold_bytes") > before + 1000).then_some(()));
}

fn fill(client: &mut Resp) {
    (0..KEYS).for_each(|key| set_cold(client, &format!("k{key}"), &value(key)));
}

fn has_all_values(text: &str) -> bool {
    (0..KEYS).all(|key| text.contains(&value(key)))
}

#[track_caller]
fn assert_fetched(client: &mut Resp, count_min: u64) {
    assert_eq!(info(client, "cold_blocking_reads"), 0);
    assert!(info(client, "cold_reads") >= count_min);
}

fn text(value: &Value) -> &str {
    match value {
        Value::Bytes(bytes) => str::from_utf8(bytes).unwrap(),
        Value::Status(text) => text,
        _ => "",
    }
}

fn pairs(map: &Value) -> &[(Value, Value)] {
    if let Value::Map(pairs) = map { pairs } else { &[] }
}

fn field<'a>(map: &'a Value, name: &str) -> &'a Value {
    pairs(map).iter().find(|it| text(&it.0) == name).map_or(&Value::Null, |it| &it.1)
}

fn list<'a>(map: &'a Value, name: &str) -> &'a [Value] {
    if let Value::Array(all) | Value::Set(all) = field(map, name) { all } else { &[] }
}

/// Returns the shortest form of a command or an argument in `COMMAND DOCS`, and one for each
/// option.
fn forms(docs: &Value) -> Vec<String> {
    let parts: Vec<_> = list(docs, "arguments").iter().map(forms).collect();
    let bodies = match (text(field(docs, "type")), text(field(docs, "name"))) {
        ("key", "key" | "key1" | "source" | "src") => vec!["first".into()],
        ("key", _) => vec!["second".into()],
        ("oneof", _) => parts.concat(),
        ("" | "block" | "pure-token", _) => {
            let shortest: Vec<_> = parts.iter().map(|it| it[0].as_str()).collect();
            let mut all = vec![shortest.join(" ")];
            for (at, part) in parts.iter().enumerate() {
                let (before, after) = (shortest[..at].join(" "), shortest[at + 1..].join(" "));
                all.extend(part[1..].iter().map(|it| format!("{before} {it} {after}")));
            }
            all
        }
        (_, "script") => vec!["return(redis.call('get',KEYS[1]))".into()],
        (_, "path") => vec!["$".into(), "$.a".into()],
        _ => vec!["1".into()],
    };
    let omitted = list(docs, "flags").iter().any(|it| text(it) == "optional").then(String::new);
    let token = text(field(docs, "token"));
    omitted.into_iter().chain(bodies.iter().map(|it| format!("{token} {it}"))).collect()
}

/// Returns the commands that create the types of keys with which a group of commands is tested.
fn creators(group: &str) -> [String; 3] {
    let other = match group {
        "hash" => "HSET # 1 1",
        "set" => "SADD # 1 2",
        "sorted-set" | "geo" => "ZADD # 1 1 2 2",
        "array" => "ARSET # 1 1",
        "json" => "JSON.SET # $ 1",
        "bf" => "BF.ADD # 1",
        "hyperloglog" => "PFADD # 1",
        "stream" => "XADD # 1 1 1",
        _ => "RPUSH # 1 2",
    };
    // A long element makes a large collection, and a backlog of a list.
    ["SET # 1".to_owned(), other.to_owned(), format!("{other}{}", "1".repeat(300))]
}

#[test]
fn commands_on_keys_alone_read_no_value() {
    let (_server, mut client) = start(&[]);
    fill(&mut client);
    ask(&mut client, "HSET hash field value");
    ask(&mut client, "JSON.SET json $ 1");
    let lines = "EXISTS k1 hash,TTL k1,TYPE hash,STRLEN k1,SCAN 0 COUNT 99 TYPE hash,LIST k,\
                 LIST h WITHVALUES WITHTYPES,DEL k1,SET k2 new,SET k3 new EX 99,\
                 EXPIRE k4 99,PERSIST k4,EXPIRE hash 99,SET hash new,\
                 JSON.SET json $ 2,JSON.DEL json";
    for line in lines.split(',') {
        assert!(!ask(&mut client, line).starts_with('-'), "{line}");
        assert_eq!(info(&mut client, "cold_reads"), 0, "{line}");
    }
}

#[test]
fn a_script_that_changes_nothing_sees_cold_keys() {
    let (_server, mut client) = start(&[]);
    fill(&mut client);
    let scan = "EVAL return(#redis.call('SCAN',0,'COUNT',9999)[2]) 0";
    assert_eq!(ask(&mut client, scan), format!(":{KEYS}"));
    assert_eq!(client.pipeline(&["SET k1 x NX", "DEL k2", "EXISTS k2"]).concat(), "$-1 :1 :0 ");
}

#[test]
fn a_command_that_waits_for_a_value_runs_and_counts_once() {
    let (_server, mut client) = start(&[]);
    ask(&mut client, "SET key 1");
    assert_eq!(ask(&mut client, "GET key"), "$1 1");
    assert_eq!(ask(&mut client, "DECR key"), ":0");
    for line in ["WATCH key", "MULTI", "INCR key", "CLIENT GETNAME"] {
        ask(&mut client, line);
    }
    assert_eq!(ask(&mut client, "EXEC"), "*2 :1 $-1");
    let lease = ask(&mut client, "LEASE GRANT 600000").replace(':', "");
    assert_eq!(ask(&mut client, &format!("LEASE ATTACH {lease} key")), ":1");
    let stats = ask(&mut client, "INFO commandstats");
    for name in ["get", "decr", "exec", "lease|attach"] {
        assert!(stats.contains(&format!("cmdstat_{name}:calls=1,")), "{stats}");
    }
    assert_fetched(&mut client, 4);
}

#[test]
fn a_listing_fetches_only_its_page() {
    let (_server, mut client) = start(&[]);
    fill(&mut client);
    assert!(ask(&mut client, "LIST k WITHVALUES LIMIT 2 AFTER k5").contains(&value(7)));
    assert_eq!(info(&mut client, "cold_reads"), 2);
    assert!(has_all_values(&ask(&mut client, "LIST k WITHVALUES")));
    assert_fetched(&mut client, KEYS);
}

#[test]
fn blocked_commands_share_a_cold_list() {
    let (server, mut client) = start(&[]);
    let mut waiters = [(); 3].map(|()| Resp::connect(server.address()));
    waiters.iter_mut().for_each(|it| it.send(&["BLPOP", "jobs", "0"]));
    until("the clients block", || (info(&mut client, "blocked_clients") == 3).then_some(()));
    for line in ["SELECT 1", "RPUSH jobs a a a", "SWAPDB 0 1"] {
        ask(&mut client, line);
    }
    waiters.iter_mut().for_each(|it| assert_eq!(it.next(), "*2 $4 jobs $1 a "));
    assert_fetched(&mut client, 1);
}

#[test]
fn a_command_blocks_without_waiting_for_its_cold_destination() {
    let (server, mut client) = start(&[]);
    ask(&mut client, "RPUSH done a");
    let mut waiter = Resp::connect(server.address());
    waiter.send(&["BRPOPLPUSH", "jobs", "done", "0"]);
    until("the client blocks", || (info(&mut client, "blocked_clients") == 1).then_some(()));
    assert_eq!(info(&mut client, "cold_reads"), 0);
    ask(&mut client, "RPUSH jobs b");
    assert_eq!(waiter.next(), "$1 b ");
    assert_fetched(&mut client, 1);
}

#[test]
fn memcached_reads_fetch_their_values() {
    let address = free_address();
    let (_server, mut client) = start(&["--memcached-database=0", "--memcached-listen", &address]);
    fill(&mut client);
    for request in ["get k# absent\r\n", "mg k# v\r\n", "gat 0 k#\r\n"] {
        let mut raw = Raw::connect(&address);
        let requests: String =
            (0..KEYS).map(|key| request.replace('#', &key.to_string())).collect();
        raw.send(requests.as_bytes());
        raw.finish();
        assert!(has_all_values(&String::from_utf8_lossy(&raw.rest())), "{request}");
    }
    assert_fetched(&mut client, 3 * KEYS);
}

#[test]
fn memcached_s_and_consul_s_writes_read_no_value() {
    let [memcached, consul] = [(); 2].map(|()| free_address());
    let flags = ["--memcached-database=0", "--consul-database=0"];
    let ports = ["--memcached-listen", &memcached, "--consul-listen", &consul];
    let (_server, mut client) = start(&[&flags[..], &ports].concat());
    fill(&mut client);
    let mut raw = Raw::connect(&memcached);
    raw.send(b"touch k1 99\r\ndelete k2\r\nreplace k3 0 0 1\r\nx\r\n");
    raw.finish();
    assert_eq!(raw.rest(), b"TOUCHED\r\nDELETED\r\nSTORED\r\n");
    let put = |key, value: &str| {
        let head = format!("PUT /v1/kv/{key} HTTP/1.1\r\nHost: {consul}\r\n");
        assert_eq!(http::try_send(&consul, &head, value).unwrap().body, "true");
    };
    put("k4", &"x".repeat(value(4).len()));
    put("k5", "");
    assert_eq!(info(&mut client, "cold_reads"), 0);
    assert_eq!(ask(&mut client, "STRLEN k5"), ":0");
    // Only the value can show that a write changes nothing.
    let version = ask(&mut client, "VERSION k6");
    put("k6", &value(6));
    assert_eq!(ask(&mut client, "VERSION k6"), version);
    assert_fetched(&mut client, 1);
}

#[test]
fn consul_requests_fetch_their_values() {
    let address = free_address();
    let (_server, mut client) = start(&["--consul-database=0", "--consul-listen", &address]);
    fill(&mut client);
    let get = |path| http::get(&address, path).body;
    assert!(get("/v1/kv/k?keys").contains("k7"));
    assert_eq!(info(&mut client, "cold_reads"), 0);
    assert_eq!(get("/v1/kv/k1?raw"), value(1));
    ask(&mut client, &format!("SET other {}", value(0)));
    let head = format!("DELETE /v1/kv/other HTTP/1.1\r\nHost: {address}\r\n");
    assert_eq!(http::try_send(&address, &head, "").unwrap().body, "true");
    assert_eq!(info(&mut client, "cold_reads"), 1);
    let transact = |verb| {
        let operations = [(verb, "k1"), ("get-tree", "k")]
            .map(|(verb, key)| format!(r#"{{"KV":{{"Verb":"{verb}","Key":"{key}"}}}}"#));
        let head = format!("PUT /v1/txn HTTP/1.1\r\nHost: {address}\r\n");
        http::try_send(&address, &head, &format!("[{}]", operations.join(","))).unwrap().body
    };
    let bodies = [
        get("/v1/kv/k?recurse"),
        get("/v1/kv/k?recurse&index=1"),
        transact("get"),
        transact("set"),
    ];
    assert_eq!(
        bodies.map(|it| it.matches(r#""Value":"X19f"#).count() as u64),
        [KEYS, KEYS, KEYS + 1, KEYS - 1]
    );
    assert_fetched(&mut client, 3 * KEYS);
}

#[test]
fn the_pages_of_an_export_fetch_their_values() {
    let (_server, mut client) = start(&[]);
    let index = ask(&mut client, "CHANGES KEEP  position 0").replace(':', "");
    fill(&mut client);
    let mut pages = String::new();
    let has_ended = (0..5).any(|sequence| {
        let page = ask(&mut client, &format!("CHANGES READ 1 {sequence} {index}"));
        pages += &page;
        !page.starts_with("*1 ")
    });
    assert!(has_ended && has_all_values(&pages));
    assert_fetched(&mut client, KEYS);
}

mod slow {
    use super::*;

    #[test]
    fn every_keyed_command_fetches_its_values() {
        let (server, mut client) = start(&[]);
        let docs = Client::connect([server.address()], Options::default())
            .unwrap()
            .command(&["COMMAND", "DOCS"])
            .unwrap();
        let subcommands = pairs(&docs).iter().flat_map(|it| pairs(field(&it.1, "subcommands")));
        let (mut blocking, mut reads) = (Vec::new(), 0);
        for (name, docs) in pairs(&docs).iter().chain(subcommands) {
            for form in
                forms(docs).iter().filter(|it| it.contains("first") || it.contains("second"))
            {
                let words: Vec<_> = text(name).split('|').chain(form.split_whitespace()).collect();
                for creator in creators(text(field(docs, "group"))) {
                    ask(&mut client, "DEL first second");
                    for key in ["first", "second"] {
                        assert!(!ask(&mut client, &creator.replace('#', key)).starts_with('-'));
                    }
                    ask(&mut client, &words.join(" "));
                    let before =
                        std::mem::replace(&mut reads, info(&mut client, "cold_blocking_reads"));
                    blocking.extend(
                        (reads > before).then(|| format!("{creator}; {}", words.join(" "))),
                    );
                }
            }
        }
        assert_eq!(blocking, [""; 0]);
        assert_fetched(&mut client, 500);
    }

    #[test]
    fn a_slot_move_fetches_its_values() {
        let store = Store::start_with(&[1, 1], &COLD);
        store.move_key("k", 1);
        let mut source = store.root().cluster_client();
        let values: Vec<_> = (0..KEYS).map(value).chain([numbered('a', 300_000)]).collect();
        for (key, value) in values.iter().enumerate() {
            set_cold(&mut source, &format!("{{k}}{key}"), value);
        }
        store.move_key("k", 2);
        assert_fetched(&mut store.root().cluster_client(), KEYS);
        let mut target = store.group(2).cluster_client();
        for (key, value) in values.iter().enumerate() {
            assert!(ask(&mut target, &format!("GET {{k}}{key}")).ends_with(value), "{key}");
        }
    }

    #[test]
    fn a_move_fails_before_it_fills_the_floor_of_its_target() {
        let store = Store::start_with(&[1, 1], &["--resident-max=16mb", "--fsync=never"]);
        let fill = |tag: &str, group, count| {
            let mut client = store.group(group).cluster_client();
            (0..count).for_each(|key| {
                assert_eq!(ask(&mut client, &format!("SET {{{tag}}}{key:_>60000} v")), "+OK")
            });
        };
        for (tag, group) in [("a", 1), ("b", 2)] {
            store.move_key(tag, group);
            fill(tag, group, 160);
        }
        let (slot, mut command) = (kvorum_protocol::shards::hash_slot(b"a").to_string(), kvorum());
        command.args(["--servers", store.root().address(1), "shard", "move", &slot]);
        let output = command.args(["--to=2", "--yes", "--force"]).run();
        assert!(
            String::from_utf8_lossy(&output.stderr).contains("do not fit into its --resident-max"),
            "{output:?}"
        );
        fill("a", 1, 1);
        fill("b", 2, 1);
    }

    #[test]
    fn restore_and_recover_move_values_to_temporary_files() {
        let limit = "--resident-max=16mb";
        let (mut source, scratch) = (Server::start(&[limit]), tempfile::tempdir().unwrap());
        let mut client = Resp::connect(source.address());
        for key in 0..KEYS {
            ask(&mut client, &format!("SETRANGE k{key} 1000000 {key:02}"));
            if key == KEYS - 9 {
                assert_eq!(ask(&mut client, "SAVE"), "+OK");
            }
        }
        let point =
            ask(&mut client, &format!("VERSION k{}", KEYS - 1)).replace(':', "--to-version=");
        // The log records the commit of an entry with the next one.
        ask(&mut client, "SET last 1");
        source.terminate();
        let check = |server: &Server| {
            let mut client = Resp::connect(server.address());
            for key in 0..KEYS {
                assert_eq!(
                    ask(&mut client, &format!("GETRANGE k{key} 1000000 -1")),
                    format!("$2 {key:02}")
                );
            }
        };
        for (name, point) in [("stopped", None), ("point", Some(&point))] {
            let data = scratch.path().join(name);
            std::fs::create_dir_all(data.join("values")).unwrap();
            succeeds(
                kvorum()
                    .args(["restore", limit, "--data"])
                    .args([&data, source.data()])
                    .args(point),
            );
            check(&Server::start_in(&data, &[]));
        }

        let (target, mut recover) = (Server::start(&[]), kvorum());
        recover.args(["recover", limit, &point, "--servers", target.address()]).arg(source.data());
        let failed = recover.env("TMPDIR", scratch.path().join("missing")).output().unwrap();
        assert!(
            String::from_utf8_lossy(&failed.stderr).contains("cannot write the temporary file")
        );
        succeeds(recover.env("TMPDIR", scratch.path()));
        check(&target);
        assert_eq!(scratch.path().read_dir().unwrap().count(), 2);
    }

    #[test]
    fn a_long_reply_does_not_keep_the_pages_that_it_has_sent() {
        let server = Server::start(&["--resident-max=16mb"]);
        let (mut client, element) = (Resp::connect(server.address()), "x".repeat(60_000));
        (0..1600).for_each(|_| _ = ask(&mut client, &format!("RPUSH list {element}")));
        let mut reader = std::net::TcpStream::connect(server.address()).unwrap();
        reader
            .write_all(&crate::support::resp::encode(&[b"LRANGE", b"list", b"0", b"-1"]))
            .unwrap();
        reader.read_exact(&mut vec![0; 70 << 20]).unwrap();
        let is_small = |client: &mut Resp| info(client, "resident_bytes") < 24 << 20;
        crate::support::until("the pages are unloaded", || is_small(&mut client).then_some(()));
    }
}
