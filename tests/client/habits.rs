//! What users of redis-cli and etcdctl expect: aliases, patterns, `--json` and short help.

use std::fs;
use std::process::Output;

use serde_json::{Value, json};

use crate::support::cluster::Cluster;
use crate::support::process::{Process, Run as _};
use crate::support::server::{Server, kvorum};
use crate::support::terminal::Terminal;

fn run(server: &str, line: &str) -> Output {
    kvorum().args(line.split(' ')).env("KVORUM_SERVERS", server).run()
}

#[track_caller]
fn stdout(server: &str, line: &str) -> String {
    let output = run(server, line);
    assert!(output.status.success() && output.stderr.is_empty(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_commands_of_redis_and_etcd_work() {
    let server = Server::start(&[]);
    let stdout = |line: &str| stdout(server.address(), line);
    for key in ["greeting", "greet*", "grit", "other"] {
        assert_eq!(stdout(&format!("put {key} v")), "OK\n");
    }
    assert_eq!(stdout("ping"), "PONG\n");
    assert_eq!(stdout("keys"), "greet*\ngreeting\ngrit\nother\n");
    assert_eq!(stdout("keys gr[ei]*t*g"), "greeting\n");
    assert_eq!(stdout(r"keys *\*"), "greet*\n");
    assert_eq!(stdout("list greet*"), "greet*\n");
    assert_eq!(stdout("del greet*"), "OK\n");
    let output = run(server.address(), "list greet*");
    assert!(output.status.success() && output.stdout.is_empty(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("list takes a prefix"), "{output:?}");
    assert_eq!(stdout("expire other 1000"), "OK\n");
    let ttl: f64 = stdout("ttl other").trim().parse().unwrap();
    assert!((500.0..=1000.0).contains(&ttl), "{ttl}");
}

#[test]
fn delete_with_a_prefix_takes_several_batches_and_nothing_else() {
    let server = Server::start(&[]);
    let pairs: String = (0..2500).map(|n| format!(" a:{n} v")).collect();
    assert_eq!(stdout(server.address(), &format!("cli MSET a v b:1 v{pairs}")), "OK\n");
    assert_eq!(run(server.address(), "del --prefix ").status.code(), Some(2));
    assert_eq!(stdout(server.address(), "del --prefix a:"), "OK 2500\n");
    assert_eq!(run(server.address(), "del --prefix a:").stderr, b"NOT_FOUND\n");
    assert_eq!(stdout(server.address(), "list"), "a\nb:1\n");
}

#[test]
fn commands_that_print_data_print_json() {
    let server = Server::start(&[]);
    let address = server.address();
    let lines = |line: &str| -> Vec<Value> {
        let text = stdout(address, &format!("{line} --json"));
        text.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
    };
    let one = |line: &str| <[Value; 1]>::try_from(lines(line)).unwrap()[0].clone();
    assert_eq!(one("incr n"), json!({ "key": "n", "value": 1 }));
    let version = one("cli VERSION n");
    assert_eq!(one("get n"), json!({ "key": "n", "value": "1", "version": version }));
    assert_eq!(one("ttl n"), json!({ "key": "n", "ttl_ms": null }));
    assert_eq!([one("list"), one("keys n*")], [json!({ "key": "n" }), json!({ "key": "n" })]);
    assert_eq!(one("member list")[0]["client"], address);
    assert_eq!(one("user list")[0]["name"], "default");
    assert_eq!(one("top")[0]["status"]["keys"], 1);
    assert_eq!(one("snapshot")["server"], address);
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup");
    let summary = one(&format!("backup {}", backup.display()));
    assert_eq!(summary["keys"], 1);
    assert_eq!(one(&format!("snapshot verify {}", backup.display())), summary);

    let mut watch = kvorum();
    let mut watch =
        Process::start(watch.args(["watch", "n", "--from", "0", "--json", "-u", address]));
    let mut events =
        watch.stdout.by_ref().map(|line| serde_json::from_str::<Value>(&line).unwrap());
    let set = events.find(|event| event["kind"] != "reset").unwrap();
    assert_eq!(set, json!({ "kind": "set", "key": "n", "value": "1", "version": version }));
    watch.kill();

    assert_eq!(server.text().ask("SET k v"), "OK");
    assert_eq!(one("del k"), json!({ "deleted": 1 }));
    let data = server.data().display();
    assert_eq!(one(&format!("wal verify {data}"))["type"], "summary");
    let dump = lines(&format!("wal dump {data}"));
    assert!(dump.iter().any(|line| line["type"] == "batch" && line["term"] == 1), "{dump:?}");
    assert!(dump.iter().any(|line| line["entry"] == "SET k v"), "{dump:?}");
}

#[test]
fn restore_reads_the_configuration_file() {
    let server = Server::start(&[]);
    assert_eq!(server.text().ask("SET k v"), "OK");
    let directory = tempfile::tempdir().unwrap();
    let [backup, config, data] = ["backup", "node.toml", "new"].map(|it| directory.path().join(it));
    fs::write(&config, format!("id = 7\ndata = '{}'\nfsync = 10\n", data.display())).unwrap();
    stdout(server.address(), &format!("backup {}", backup.display()));
    let line = format!("restore {} --config {}", backup.display(), config.display());
    let printed = stdout(server.address(), &line);
    assert!(printed.contains(&format!("serve --config {} --id 7 ", config.display())), "{printed}");
    assert_eq!(Server::start_in(&data, &["--id", "7"]).text().ask("GET k"), "VALUE v");
}

#[test]
fn help_fits_the_screen() {
    let help = |line: &str| {
        let output = kvorum().args(line.split(' ')).env("COLUMNS", "80").run();
        let help = String::from_utf8(output.stdout).unwrap();
        assert!(help.lines().all(|line| line.chars().count() <= 80), "{help}");
        help
    };
    let overview = help("--help");
    assert!(overview.lines().count() < 24 && overview.contains(" get, set, "), "{overview}");
    assert!(!overview.contains("--listen") && !help("help").contains("--listen"), "{overview}");
    let serve = help("serve --help");
    let (_, cluster) = serve.split_once("\nCluster:\n").expect(&serve);
    assert!(cluster.trim_start().starts_with("--member "), "{serve}");
    assert!(help("get --help").contains("\nConnection:\n"));
}

#[test]
fn status_fits_80_columns_on_a_terminal() {
    let cluster = Cluster::start_with(3, 0, &["--write-quorum", "1", "--fsync", "never"]);
    let address = cluster.address(cluster.leader());
    let (code, table) = Terminal::start(kvorum().args(["status", "-u", address])).end();
    assert_eq!(code, Some(0));
    assert!(table.lines().all(|line| line.len() <= 80) && table.contains("leader"), "{table}");
    assert!(stdout(address, "status").lines().any(|line| line.len() > 80));
}

#[test]
fn a_cluster_that_is_starting_gets_no_disaster_advice() {
    let mut cluster = Cluster::prepare(3, 0, &[]);
    cluster.start_node(1);
    let stderr = |line| String::from_utf8(run(cluster.address(1), line).stderr).unwrap();
    let status = stderr("status");
    assert!(status.contains("1 of 3 voters reachable") && !status.contains("restore"), "{status}");
    let get = stderr("get k --timeout-ms 1000");
    assert!(get.matches("applied").count() == 1 && !get.contains("restore"), "{get}");
    let export = stderr("export - --timeout-ms 500");
    assert!(export.contains("cannot read the data") && !export.contains("restore"), "{export}");
}

#[test]
fn a_common_mistake_is_answered_with_its_remedy() {
    let server = Server::start(&[]);
    let address = server.address();
    stdout(address, "cli HSET hash name Ada");
    for (line, code, remedy) in [
        (format!("import redis://{address}"), 2, "use --from URL"),
        (format!("export redis://{address}"), 2, "use --to URL"),
        (format!("verify redis://{address}"), 2, "use --against URL"),
        ("get hash".into(), 2, "use `kvorum cli`"),
        ("get k --tls".into(), 1, "connect with --tls=false"),
        ("get k -u ./missing.sock --timeout-ms 200".into(), 1, "check --servers"),
    ] {
        let output = run(address, &line);
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(code) && error.contains(remedy), "{line}: {error}");
    }
}

#[test]
fn only_the_long_help_has_examples() {
    let help = |flag| String::from_utf8(kvorum().args(["lock", flag]).run().stdout).unwrap();
    assert!(help("--help").contains("\nExample:\n  kvorum lock "));
    assert!(!help("-h").contains("Example"));
}
