//! The contents and permissions of an export, and what an import restores.

use std::fs;
use std::process::{Output, Stdio};

use kvorum::client::{Client, Options, Reply};
use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::limits::EXPORTS_MAX;
use kvorum_protocol::{LogIndex, Quorum, Read, Request, SnapshotRead};

use crate::support::cluster::Cluster;
use crate::support::process::{Process, Run as _};
use crate::support::resp::Resp;
use crate::support::server::{Server, kvorum};
use crate::support::{deadline, until};

/// The year 2100.
const LATER: &str = "4102444800000";

/// Runs a command line, whose words are separated by spaces, against a server.
fn run(server: &Server, line: &str) -> Output {
    let mut command = kvorum();
    command.env("KVORUM_SERVERS", server.address()).stdin(Stdio::null());
    if line.contains("--user") {
        command.env("KVORUM_PASSWORD", "any");
    }
    command.args(line.split(' ')).run()
}

/// Returns the sorted lines of a command that succeeds, without the first and last of an export.
#[track_caller]
fn lines(server: &Server, line: &str) -> Vec<String> {
    let output = run(server, line);
    assert!(output.status.success(), "{line}: {output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines.retain(|line| !line.starts_with(r#"{"export":"#));
    lines.sort();
    lines
}

/// Sends commands, separated by semicolons, and returns the last reply.
#[track_caller]
fn ask(redis: &mut Resp, commands: &str) -> String {
    let replies = commands.split("; ").map(|command| {
        let reply = redis.ask(&command.split(' ').collect::<Vec<_>>()).concat();
        assert!(!reply.starts_with('-'), "{command}: {reply}");
        reply
    });
    replies.reduce(|_, last| last).unwrap()
}

fn file(directory: &tempfile::TempDir, name: &str) -> String {
    directory.path().join(name).to_str().unwrap().to_owned()
}

#[test]
fn an_export_equals_the_state_and_an_import_restores_it() {
    let (server, directory) = (Server::start(&[]), tempfile::tempdir().unwrap());
    let mut redis = Resp::connect(server.address());
    ask(&mut redis, &format!("SET moved 0 PXAT {LATER}; SELECT 3; SET plain 3; SWAPDB 0 3"));
    ask(&mut redis, "LOCK job 3600000 me; SCRIPT LOAD return; ACL SETUSER ada on nopass");
    ask(&mut redis, "SET expired 1 PX 1");
    until("the key expires", || (ask(&mut redis, "EXISTS expired") == ":0 ").then_some(()));
    let moved = format!(r#"{{"key":"moved","value":"0","database":3,"expires_at_ms":{LATER}}}"#);
    let expected = [&moved, r#"{"key":"plain","value":"3"}"#];

    let backup = file(&directory, "backup");
    lines(&server, &format!("backup {backup}"));
    for export in ["export".to_owned(), format!("export --from {backup}")] {
        let refused = run(&server, &format!("{export} -"));
        let error = String::from_utf8(refused.stderr).unwrap();
        assert!(!refused.status.success() && error.contains("omits 1 lock"), "{error}");
        let leased = lines(&server, &format!("{export} --include-leased -"));
        let export = format!("{export} --skip-unsupported");
        assert_eq!(lines(&server, &format!("{export} -")), expected);
        let without = lines(&server, &format!("{export} --no-expiry -"));
        assert_eq!(without[0], r#"{"key":"moved","value":"0","database":3}"#);
        let lock = r#"{"key":"job","value":"me","database":3,"expires_at_ms":"#;
        assert!(leased[0].starts_with(lock) && leased[1..] == expected, "{leased:?}");
    }

    let (other, exported) = (Server::start(&[]), file(&directory, "export"));
    lines(&server, &format!("export --skip-unsupported {exported}"));
    assert_eq!(lines(&other, &format!("import {exported}")), ["imported 2 pairs"]);
    assert_eq!(lines(&other, "export -"), expected);
}

#[test]
fn keys_that_expired_after_a_backup_are_not_exported_from_it() {
    let (server, directory) = (Server::start(&[]), tempfile::tempdir().unwrap());
    let (mut redis, backup) = (Resp::connect(server.address()), file(&directory, "backup"));
    ask(&mut redis, "SET short 1 PX 500");
    lines(&server, &format!("backup {backup}"));
    until("the key expires", || (ask(&mut redis, "EXISTS short") == ":0 ").then_some(()));
    assert_eq!(lines(&server, &format!("export --from {backup} -")), [""; 0]);
}

#[test]
fn an_import_sets_expiry_times_in_the_order_of_its_lines() {
    let (server, directory) = (Server::start(&[]), tempfile::tempdir().unwrap());
    let (mut redis, path) = (Resp::connect(server.address()), file(&directory, "import"));
    let text = r#"{"key":"past","value":"first"}
        {"key":"past","value":"second","expires_at":"2001-01-01T00:00:00Z"}
        {"key":"relative","value":"v","ttl":3600}
        {"key":"persistent","value":"first","ttl":3600}
        {"key":"persistent","value":"second"}
        {"key":"too late","value":"v","ttl":1e30}"#;
    fs::write(&path, text).unwrap();
    let error = String::from_utf8(run(&server, &format!("import {path}")).stderr).unwrap();
    assert!(error.contains("import:6: ") && error.contains("4 pairs are stored"), "{error}");
    assert_eq!(ask(&mut redis, "GET past"), "$5 first ");
    assert_eq!(ask(&mut redis, "TTL persistent"), ":-1 ");
    let ttl: u32 = ask(&mut redis, "TTL relative").trim_matches([':', ' ']).parse().unwrap();
    assert!((1..=3600).contains(&ttl));
}

#[test]
fn an_expired_pair_is_skipped() {
    let server = Server::start(&[]);
    ask(&mut Resp::connect(server.address()), "SET k live");
    for expired in [
        r#"{"key":"k","value":"v","expires_at":1000000000}"#,
        r#"{"key":"k","hash":[["f","v",1]]}"#,
        r#"{"key":"k","offset":0,"hash":[["f","",1]]} {"key":"k","offset":1,"hash":[["g","",1]]}"#,
        r#"{"key":"k","stream":[{"last_id":"1-0"}],"expires_at_ms":1}"#,
    ] {
        for (flags, verb) in [("", "imported"), (" --dry-run", "would import")] {
            let output = import(&server, flags, &expired.replace("} {", "}\n{"));
            assert_eq!(output, format!("{verb} 0 pairs; 1 pair had expired\n"));
        }
        assert_eq!(lines(&server, "export -"), [r#"{"key":"k","value":"live"}"#]);
    }
}

#[test]
fn an_export_that_lacks_any_line_needs_a_flag() {
    let server = Server::start(&[]);
    ask(&mut Resp::connect(server.address()), "MSET a 1 b 2");
    let text = String::from_utf8(run(&server, "export -").stdout).unwrap();
    assert_eq!(import(&server, "", &text.repeat(2)), "imported 4 pairs\n");
    let ends = Vec::from_iter(text.match_indices('\n').map(|(at, _)| at + 1));
    for (cut, pairs) in [
        (&text[..ends[0]], 0),
        (&text[..ends[1] + 5], 1),
        (&text[..ends[2]], 2),
        (&text[ends[1]..], 1),
        (&[&text[..ends[0]], &text[ends[1]..]].concat(), 1),
        (&[&text[..ends[1]], &text].concat(), 3),
    ] {
        assert!(import(&server, "", cut).contains("use --allow-truncated"), "{cut}");
        let output = import(&server, " --allow-truncated", cut);
        assert!(output.starts_with(&format!("imported {pairs} pairs")), "{cut}: {output}");
    }
    assert!(import(&server, "", &text[ends[0]..ends[2]]).starts_with("imported 2 pairs"));
    assert!(!run(&server, "import -").status.success());
    // Release 0.1.5 exports an empty store as an empty file.
    assert!(import(&server, "", "").starts_with("imported 0 pairs"));
}

#[test]
fn functions_and_indexes_are_exported_only_with_their_permissions() {
    let code = "#!lua name=secret\nredis.register_function('f', function() return 7 end)";
    for (create, permission) in [
        (&["FUNCTION", "LOAD", code][..], "function|list"),
        (&["FT.CREATE", "secret", "SCHEMA", "t", "TAG"], "ft._definitions"),
    ] {
        let server = Server::start(&[]);
        let mut redis = Resp::connect(server.address());
        ask(&mut redis, "ACL SETUSER ada on nopass ~* +@read -ft._definitions");
        assert!(lines(&server, "export --user ada -").is_empty());
        redis.ask(create);
        let refused = run(&server, "export --user ada -");
        assert!(!refused.status.success());
        assert!(String::from_utf8(refused.stderr).unwrap().contains(permission));
        for flag in ["--keys-only", "--skip-unsupported"] {
            assert!(lines(&server, &format!("export --user ada {flag} -")).is_empty());
        }
        ask(&mut redis, &format!("ACL SETUSER ada +{permission}"));
        assert!(lines(&server, "export --user ada -").concat().contains("secret"));
    }
}

#[test]
fn an_export_has_the_functions_and_names_the_users() {
    let (source, target) = (Server::start(&[]), Server::start(&[]));
    let mut redis = Resp::connect(source.address());
    let code = "#!lua name=l\nredis.register_function('f', function() return 7 end)";
    redis.ask(&["FUNCTION", "LOAD", code]);
    ask(&mut redis, "ACL SETUSER ada on nopass");
    let output = run(&source, "export -");
    assert!(String::from_utf8(output.stderr).unwrap().contains("omits users"));
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(import(&target, "", &text).starts_with("imported 0 pairs, 1 function library\n"));
    assert_eq!(ask(&mut Resp::connect(target.address()), "FCALL f 0"), ":7 ");
    assert!(import(&target, " --keep-existing", &text).contains("kept 1 existing function"));
}

#[test]
fn an_export_is_consistent_while_other_clients_write() {
    let server = Server::start(&[]);
    let (mut writer, mut reader) =
        (Resp::connect(server.address()), Resp::connect(server.address()));
    let value = "v".repeat(200_000);
    (0..20).for_each(|n| drop(ask(&mut writer, &format!("SET key{n} {value}"))));
    assert!(reader.ask(&["EXPORT", "NEXT"])[0].contains("has no export"));
    assert!(reader.ask(&["EXPORT", "BEGIN", "NOW"])[0].starts_with("-ERR syntax"));
    ask(&mut reader, "EXPORT BEGIN");
    // Only the two newest snapshots are kept.
    ask(&mut writer, "FLUSHALL; BACKUP; SET new 1; BACKUP; SET new 2; BACKUP");
    let parts = std::iter::from_fn(|| {
        let part = ask(&mut reader, "EXPORT NEXT");
        Some(part.split_once(' ')?.1.strip_suffix(' ')?.to_owned())
    });
    let text: String = parts.collect();
    assert_eq!(text.lines().filter(|line| line.contains(&value)).count(), 20);
    assert_eq!(text.lines().count(), 20);
    ask(&mut reader, "EXPORT BEGIN");
}

#[test]
fn exports_are_limited_and_end_with_their_connection() {
    let server = Server::start(&[]);
    let mut readers: Vec<Resp> =
        (0..EXPORTS_MAX).map(|_| Resp::connect(server.address())).collect();
    readers.iter_mut().for_each(|reader| drop(ask(reader, "SET k v; EXPORT BEGIN")));
    let mut late = Resp::connect(server.address());
    assert!(late.ask(&["EXPORT", "BEGIN"])[0].contains("exports are in progress"));
    readers.pop();
    until("an export ends", || late.ask(&["EXPORT", "BEGIN"])[0].starts_with(':').then_some(()));
}

#[test]
fn every_member_exports_all_acknowledged_writes() {
    let cluster = Cluster::start(3);
    let servers = cluster.servers();
    let client = Client::connect(servers.split(','), Options::default()).unwrap();
    for (count, address) in servers.split(',').enumerate() {
        client.set(address, "v").unwrap();
        let output = kvorum().args(["export", "--keys-only", "--servers", address, "-"]).run();
        assert_eq!(
            String::from_utf8_lossy(&output.stdout).lines().count(),
            count + 1,
            "{output:?}"
        );
    }
}

#[test]
fn exports_and_backups_have_their_own_permissions() {
    let (server, directory) = (Server::start(&[]), tempfile::tempdir().unwrap());
    let mut redis = Resp::connect(server.address());
    ask(&mut redis, "SET k v");
    let cases = [
        ("%R~* +@read", true, false),
        ("~* +@all -@admin -@dangerous", true, false),
        ("~app:* +@all -acl|setuser", false, false),
        ("%W~* +@all -@admin", false, false),
        ("~* +@all -@admin -export", false, false),
        ("~* +@all -backup", true, false),
        ("~* +@all -acl|setuser", true, true),
        // These two export from a backup, as from a server without EXPORT.
        ("+backup", true, true),
        ("+acl|setuser", true, true),
    ];
    for (n, (rules, may_export, may_back_up)) in cases.into_iter().enumerate() {
        ask(&mut redis, &format!("ACL SETUSER u{n} on nopass {rules}"));
        let export = run(&server, &format!("export --keys-only --user u{n} -"));
        let expected = if may_export { "{\"key\":\"k\",\"value\":\"v\"}\n" } else { "" };
        assert_eq!(String::from_utf8_lossy(&export.stdout), expected, "{rules}: {export:?}");
        let backup =
            run(&server, &format!("backup --user u{n} {}", file(&directory, &n.to_string())));
        for (output, is_allowed) in [(export, may_export), (backup, may_back_up)] {
            assert_eq!(output.status.success(), is_allowed, "{rules}: {output:?}");
            assert!(is_allowed || output.stderr.starts_with(b"kvorum: DENIED "), "{output:?}");
        }
    }
}

/// Sends the requests of the command line whose newest cluster version is 3.
#[test]
fn the_previous_command_line_receives_a_snapshot_that_it_can_parse() {
    /// After the chunk header, the format version and the cluster id.
    const CLUSTER_VERSION_AT: usize = 32 + 4 + 8;
    let (server, directory) = (Server::start(&[]), tempfile::tempdir().unwrap());
    let value = "v".repeat(1_500_000);
    let commands = format!("SET a {value}; SET b 1 PXAT {LATER}; SWAPDB 0 1; LOCK job 3600000 me");
    ask(&mut Resp::connect(server.address()), &commands);
    let mut connection = server.binary();
    let head = RequestHead { level: Some(Quorum::Majority), ..RequestHead::default() };
    let mut call = |request: Request<'_>| connection.call(head, &request, deadline()).unwrap();
    call(Request::Read(Read::Length(b"kvorum")));
    let Reply::Number(index) = call(Request::Snapshot) else { panic!("no snapshot") };
    let (mut snapshot, mut total) = (Vec::new(), u64::MAX);
    while (snapshot.len() as u64) < total {
        let (index, offset) = (LogIndex(index), snapshot.len() as u64);
        let reply = call(Request::SnapshotRead(SnapshotRead { index, offset, bytes_max: 1 << 18 }));
        let Reply::SnapshotPart { total_bytes, bytes, .. } = reply else { panic!("{reply:?}") };
        snapshot.extend(bytes);
        total = total_bytes;
    }
    assert_eq!(snapshot[CLUSTER_VERSION_AT..][..2], [3, 0]);
    let path = file(&directory, "backup");
    fs::write(&path, snapshot).unwrap();
    let export = "export --skip-unsupported -";
    assert!(lines(&server, &format!("{export} --from {path}")) == lines(&server, export));
}

#[test]
fn an_export_includes_the_earlier_writes_of_its_pipeline() {
    let server = Server::start(&[]);
    let mut client = server.raw();
    let commands = [&["SET", "fresh", "1"][..], &["EXPORT", "BEGIN"], &["VERSION", "fresh"]];
    client.send(commands.map(crate::support::resp::encode_text).concat().as_bytes());
    assert_eq!(client.line().unwrap().trim_end(), "+OK");
    let [export, version] =
        [(); 2].map(|()| client.line().unwrap()[1..].trim_end().parse::<u64>().unwrap());
    assert!(export >= version, "the export of index {export} lacks version {version}");
}

/// Imports `text`, and returns the output and the error messages without progress reports.
fn import(server: &Server, flags: &str, text: &str) -> String {
    let directory = tempfile::tempdir().unwrap();
    let path = file(&directory, "input");
    fs::write(&path, text).unwrap();
    let output = run(server, &format!("import{flags} {path}"));
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let has_summary = text.starts_with("imported ") || text.starts_with("would import ");
    assert_eq!(output.status.success(), has_summary, "{text}");
    text.split_inclusive('\n').filter(|line| !line.starts_with("import: ")).collect()
}

#[test]
fn a_failed_import_of_a_large_collection_leaves_the_key_as_it_was() {
    let server = Server::start(&["--value-bytes-max", "4096"]);
    ask(&mut Resp::connect(server.address()), "RPUSH k former");
    let before = lines(&server, "export -");
    let start = r#"{"key":"k","offset":0,"list":["a"]} {"key":"k","offset":1,"list":["b"]}"#;
    let entry = r#"{"id":"1-0","fields":[["a","b"]]}"#;
    let (many, too_long) = (r#""a","#.repeat(5000), "x".repeat(5000));
    for (text, error) in [
        (format!(r#"{start} {{"key":"k","offset":2,"li"#), "input:3: expected an object"),
        (format!(r#"{start} {{"key":"k","offset":3,"list":["d"]}}"#), "input:3: offset 3"),
        (format!(r#"{start} {{"key":"k","offset":2,"list":["{too_long}"]}}"#), "input:3: "),
        (format!(r#"{{"key":"k","list":[{many}"{too_long}"]}}"#), "input:1: "),
        (format!(r#"{{"key":"k","stream":[{entry},{entry}]}}"#), "input:1: "),
    ] {
        let output = import(&server, "", &text.replace("} {", "}\n{"));
        assert!(output.contains(error) && output.contains("; 0 pairs are stored"), "{output}");
        assert_eq!(lines(&server, "export -"), before, "{output}");
    }
}

#[test]
fn a_collection_with_fewer_or_more_elements_than_its_total_is_rejected() {
    let server = Server::start(&[]);
    let start = r#"{"key":"k","offset":0,"total":3,"set":["a"]}
        {"key":"k","offset":1,"total":3,"set":["b"]}"#;
    for (rest, error) in [
        ("", "input:2: the collection ends after 2 of 3 elements"),
        (r#"{"key":"k","value":"v"}"#, "input:2: the collection ends after 2 of 3"),
        (r#"{"key":"l","offset":0,"set":["a"]}"#, "input:2: the collection ends after 2 of 3"),
        (r#"{"key":"k","offset":2,"total":3,"set":["c","d"]}"#, "more elements than total"),
        (r#"{"key":"k","offset":2,"total":4,"set":["c","d"]}"#, "does not continue"),
    ] {
        let output = import(&server, "", &format!("{start}\n{rest}"));
        assert!(output.contains(error), "{output}");
        assert_eq!(lines(&server, "export -"), [""; 0]);
    }
}

/// Released exports have no `total`.
#[test]
fn collections_without_a_total_are_imported_in_the_order_of_their_lines() {
    let server = Server::start(&[]);
    ask(&mut Resp::connect(server.address()), "MSET expired 1 lapsed 1; SET list 1 EX 1000");
    let text = r#"{"key":"list","offset":0,"list":["a"]}
        {"key":"between","value":"v"}
        {"key":"list","offset":1,"list":["b"]}
        {"key":"expired","offset":0,"set":["a"],"expires_at_ms":1}
        {"key":"expired","offset":1,"set":["b"],"expires_at_ms":1}
        {"key":"lapsed","offset":0,"hash":[["a","1",1]]}
        {"key":"lapsed","offset":1,"hash":[["b","1",1]]}
        {"key":"replaced","offset":0,"set":["a"]}
        {"key":"replaced","offset":1,"set":["b"]}
        {"key":"replaced","value":"v"}
        {"key":"hash","offset":0,"hash":[["a","1",1]],"database":2,"expires_at_ms":4102444800000}
        {"key":"hash","offset":1,"hash":[["b","2"]],"database":2,"expires_at_ms":4102444800000}"#;
    let output = import(&server, "", text);
    assert!(output == "imported 5 pairs; 2 pairs had expired\n", "{output}");
    let expected = [
        r#"{"key":"between","value":"v"}"#,
        r#"{"key":"expired","value":"1"}"#,
        r#"{"key":"hash","hash":[["b","2"]],"database":2,"expires_at_ms":4102444800000}"#,
        r#"{"key":"lapsed","value":"1"}"#,
        r#"{"key":"list","list":["a","b"]}"#,
        r#"{"key":"replaced","value":"v"}"#,
    ];
    assert_eq!(lines(&server, "export -"), expected);
}

#[test]
fn a_user_who_may_not_rename_imports_in_place_and_leaves_no_part() {
    let server = Server::start(&[]);
    let mut redis = Resp::connect(server.address());
    let start = r#"{"key":"k","offset":0,"total":3,"list":["a"]}
        {"key":"k","offset":1,"total":3,"list":["b"]}"#;
    let whole = format!("{start}\n{}", r#"{"key":"k","offset":2,"total":3,"list":["c"]}"#);
    for rules in ["%W~* +del +rpush", "~k +@all"] {
        ask(&mut redis, &format!("ACL SETUSER ada reset on nopass {rules}"));
        let output = import(&server, " --user ada", &whole);
        assert!(
            output.starts_with("imported 1 pairs\n") && output.contains("in place"),
            "{output}"
        );
        assert_eq!(lines(&server, "export -"), [r#"{"key":"k","list":["a","b","c"]}"#]);
        assert!(import(&server, " --user ada", start).contains("2 of 3"));
        assert_eq!(lines(&server, "export -"), [""; 0]);
    }
    // An import that may write nothing deletes nothing.
    ask(&mut redis, "SET k kept; ACL SETUSER ada reset on nopass ~* +del");
    assert!(import(&server, " --user ada", &whole).contains("0 pairs are stored"));
    assert_eq!(lines(&server, "export -"), [r#"{"key":"k","value":"kept"}"#]);
}

#[test]
fn an_import_fails_if_its_temporary_key_disappears() {
    let server = Server::start(&[]);
    let mut redis = Resp::connect(server.address());
    let line = |n| format!("{{\"key\":\"k\",\"offset\":{n},\"total\":3,\"list\":[\"a\"]}}\n");
    let mut command = kvorum();
    command.args(["import", "--servers", server.address(), "-"]);
    let mut child = Process::start(&mut command);
    child.send(line(0) + &line(1));
    until("a part is stored", || (ask(&mut redis, "DBSIZE") == ":1 ").then_some(()));
    assert_eq!(ask(&mut redis, "EXISTS k"), ":0 ");
    assert!(lines(&server, "export -")[0].contains("expires_at_ms"));
    ask(&mut redis, "FLUSHALL");
    child.send(line(2));
    let error = String::from_utf8(child.output().stderr).unwrap();
    assert!(error.contains("temporary key"), "{error}");
    assert_eq!(ask(&mut redis, "DBSIZE"), ":0 ");
}

#[test]
fn streams_survive_an_export_and_an_import() {
    let (source, target) = (Server::start(&[]), Server::start(&[]));
    let mut redis = Resp::connect(source.address());
    ask(&mut redis, "XADD s 5-0 item tea item 2; XADD s 7-0 a b; XGROUP CREATE s g 0; XDEL s 7-0");
    ask(&mut redis, "XGROUP SETID s g 5-0 ENTRIESREAD 1; XGROUP CREATE s unread 0");
    ask(&mut redis, "XCLAIM s g c 0 5-0 TIME 1000 RETRYCOUNT 3 FORCE; XGROUP CREATECONSUMER s g d");
    ask(&mut redis, &format!("PEXPIREAT s {LATER}; XADD empty MAXLEN 0 3-1 a b"));
    ask(&mut redis, "XGROUP CREATE unused g 0 MKSTREAM; XGROUP DESTROY unused g");
    let text = lines(&source, "export -").join("\n");
    assert_eq!(import(&target, "", &text), "imported 3 pairs\n");
    let expected = serde_json::json!([
        [{"last_id": "3-1", "entries_added": 1, "max_deleted_id": "0-0"}],
        [
            {"last_id": "7-0", "entries_added": 2, "max_deleted_id": "7-0"},
            {"id": "5-0", "fields": [["item", "tea"], ["item", "2"]]},
            {"group": "g", "last_delivered_id": "5-0", "entries_read": 1},
            {"group": "unread", "last_delivered_id": "0-0"},
            {"group": "g", "consumer": "c"},
            {"group": "g", "consumer": "d"},
            {"group": "g", "consumer": "c", "pending": "5-0", "delivered_at_ms": 1000,
                "deliveries": 3},
        ],
        [{"last_id": "0-0", "entries_added": 0, "max_deleted_id": "0-0"}],
    ]);
    for server in [&source, &target] {
        let lines = lines(server, "export -");
        assert!(lines[1].ends_with(&format!(r#""expires_at_ms":{LATER}}}"#)), "{lines:?}");
        let streams = lines.iter().map(|line| {
            let mut stream = line.parse::<serde_json::Value>().unwrap()["stream"].take();
            for element in stream.as_array_mut().unwrap() {
                let element = element.as_object_mut().unwrap();
                element.retain(|name, _| name != "seen_at_ms" && name != "active_at_ms");
            }
            stream
        });
        assert_eq!(streams.collect::<serde_json::Value>(), expected);
    }
}

#[test]
fn a_stream_keeps_its_idempotent_ids() {
    let (source, target) = (Server::start(&[]), Server::start(&[]));
    let [mut redis, mut copy] = [&source, &target].map(|it| Resp::connect(it.address()));
    ask(&mut redis, "XGROUP CREATE s g 0 MKSTREAM; XCFGSET s IDMP-DURATION 900 IDMP-MAXSIZE 7");
    ask(&mut redis, "XADD s IDMP p i * f v; XADD s IDMPAUTO p MAXLEN 1 * f v");
    ask(&mut redis, "XREADGROUP GROUP g c CLAIM 0 STREAMS s >");
    let text = String::from_utf8(run(&source, "export -").stdout).unwrap();
    assert_eq!(import(&target, "", &text), "imported 1 pairs\n");
    for command in ["XADD s IDMP p i * f v", "XADD s IDMPAUTO p * f v", "XINFO STREAM s"] {
        assert_eq!(ask(&mut copy, command), ask(&mut redis, command));
    }
}

mod slow {
    use super::*;

    #[test]
    fn an_export_that_is_cut_off_within_a_collection_is_not_imported() {
        let (source, target) = (Server::start(&[]), Server::start(&[]));
        let (mut redis, value) = (Resp::connect(source.address()), "v".repeat(100_000));
        (0..40).for_each(|n| drop(ask(&mut redis, &format!("HSET large {n} {value}"))));
        let text = String::from_utf8(run(&source, "export --keys-only -").stdout).unwrap();
        assert!(text.lines().all(|line| line.contains(r#","total":40,"#)));
        let (cut, _) = text.trim_end().rsplit_once('\n').unwrap();
        assert!(import(&target, "", cut).contains(" of 40 elements"));
        assert_eq!(lines(&target, "export -"), [""; 0]);
        // A released command line does not ask for the field, and its import would reject it.
        let first = ask(&mut redis, "EXPORT BEGIN; EXPORT NEXT");
        assert!(first.contains(r#""offset":0,"hash""#));
    }

    #[test]
    fn a_large_stream_takes_several_lines_and_loses_only_pending_entries_that_were_deleted() {
        let (source, target) = (Server::start(&[]), Server::start(&[]));
        let (mut redis, value) = (Resp::connect(source.address()), "v".repeat(100_000));
        (1..=40).for_each(|n| drop(ask(&mut redis, &format!("XADD s {n}-0 f {value}"))));
        ask(
            &mut redis,
            "XGROUP CREATE s g 0; XREADGROUP GROUP g c COUNT 3 STREAMS s >; XDEL s 2-0",
        );
        let text = String::from_utf8(run(&source, "export -").stdout).unwrap();
        assert!(text.lines().count() > 3);
        let mut child = Process::start(kvorum().args(["import", "-u", target.address(), "-"]));
        child.send(text.clone());
        assert_eq!(child.output().status.code(), Some(1));
        assert!(import(&target, " --skip-unsupported", &text).contains("lost 1 pending entry"));
        let mut copy = Resp::connect(target.address());
        assert!(ask(&mut copy, "XRANGE s - +") == ask(&mut redis, "XRANGE s - +"));
        ask(&mut redis, "XACK s g 2-0");
        for command in ["XINFO GROUPS s", "XPENDING s g"] {
            assert_eq!(ask(&mut copy, command), ask(&mut redis, command));
        }
    }
}
