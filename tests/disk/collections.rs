//! Collections in exports, imports, backups and the other command-line tools.

use std::fs;
use std::path::Path;
use std::process::{Output, Stdio};

use kvorum::client::{Client, ListEnd, Options};

use crate::support::cluster::Cluster;
use crate::support::process::Run as _;
use crate::support::resp::Resp;
use crate::support::server::{Server, kvorum};
use crate::support::{PATIENCE, until};

/// Sorted, and as `export` writes them. 4102444800000 is in the year 2100.
const LINES: [&str; 6] = [
    r#"{"key":"array","array":[[0,"a"],["18446744073709551614",{"base64":"/w=="}],{"cursor":1}]}"#,
    r#"{"key":"hash","hash":[["z","1",4102444800000],[{"base64":"/w=="},{"base64":"/g=="}]]}"#,
    r#"{"key":"list","list":["b","","b",{"base64":"/w=="}],"expires_at_ms":4102444800000}"#,
    r#"{"key":"set","set":["1","2"],"database":3}"#,
    r#"{"key":"string","value":"text"}"#,
    r#"{"key":"zset","zset":[["a","-inf"],["b",5e-324],["c",0.9999999999999999],["d","inf"]]}"#,
];

/// Runs a command line, whose words are separated by spaces, in `directory`.
fn run(directory: &Path, servers: &str, line: &str) -> Output {
    let mut command = kvorum();
    command.current_dir(directory).env("KVORUM_SERVERS", servers).stdin(Stdio::null());
    command.args(line.split(' ')).run()
}

/// A server and a working directory for the command line.
struct Setup {
    server: Server,
    directory: tempfile::TempDir,
}

impl Setup {
    fn new(flags: &[&str]) -> Setup {
        Setup { server: Server::start(flags), directory: tempfile::tempdir().unwrap() }
    }

    fn run(&self, line: &str) -> Output {
        run(self.directory.path(), self.server.address(), line)
    }

    #[track_caller]
    fn output(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn sorted(&self, line: &str) -> Vec<String> {
        let mut lines: Vec<_> = self.output(line).lines().map(str::to_owned).collect();
        lines.sort();
        lines
    }

    fn import(&self, text: &str) -> String {
        fs::write(self.directory.path().join("input"), text).unwrap();
        let output = self.run("import input");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        // A slow import reports its progress.
        text.split_inclusive('\n').filter(|line| !line.starts_with("import: ")).collect()
    }
}

fn connect(servers: &str) -> Client {
    Client::connect(servers.split(','), Options { timeout: PATIENCE, ..Options::default() })
        .unwrap()
}

/// Pushes 6 MB, which take several snapshot chunks, and returns the elements.
fn push_large_list(client: &Client) -> Vec<Vec<u8>> {
    let elements: Vec<_> = (0..1500).map(|n| format!("{n:04}").repeat(1000).into_bytes()).collect();
    for part in elements.chunks(100) {
        client.list_at("large").push_many(ListEnd::Back, part).unwrap();
    }
    elements
}

fn large_list(server: &Server) -> Vec<Vec<u8>> {
    connect(server.address()).list_at("large").range(0, -1).unwrap()
}

#[test]
fn every_type_survives_import_and_export_and_replaces_any_key() {
    let setup = Setup::new(&[]);
    setup.output("set list other --timeout-ms 30000");
    setup.output("cli HSET hash other 1");
    setup.output("cli RPUSH string other");
    for text in [LINES.join("\n"), format!("[{}]", LINES.join(","))] {
        assert_eq!(setup.import(&text), "imported 6 pairs\n");
        assert_eq!(setup.sorted("export --keys-only -"), LINES);
    }
    setup.output("backup backup");
    assert_eq!(setup.sorted("export --keys-only --from backup -"), LINES);
    let persistent = LINES.map(|line| {
        line.replace(",4102444800000", "").replace(r#","expires_at_ms":4102444800000"#, "")
    });
    assert_eq!(setup.sorted("export --keys-only --no-expiry -"), persistent);
}

#[test]
fn fields_that_expired_after_a_backup_are_not_exported_from_it() {
    let setup = Setup::new(&[]);
    setup.output("cli HSET hash short 1 long 2");
    setup.output("cli HPEXPIRE hash 1500 FIELDS 1 short");
    setup.output("backup backup");
    until("the field expires", || (setup.output("cli HLEN hash") == "VALUE 1\n").then_some(()));
    assert_eq!(
        setup.sorted("export --keys-only --from backup -"),
        [r#"{"key":"hash","hash":[["long","2"]]}"#]
    );
}

#[test]
fn a_stream_of_many_pieces_survives_backup_and_restore() {
    const FILL: &str =
        "for i = 1, 3000 do redis.call('XADD', 's', '*', 'f', ('v'):rep(i % 300)) end
        redis.call('XGROUP', 'CREATE', 's', 'g', 0)
        redis.call('XGROUP', 'CREATE', 'empty', 'g', 0, 'MKSTREAM')
        for i = 1, 40 do
            redis.call('XREADGROUP', 'GROUP', 'g', i, 'COUNT', 70, 'STREAMS', 's', '>')
        end
        return redis.call('XTRIM', 's', 'MAXLEN', 2990)";
    let setup = Setup::new(&[]);
    let filled = connect(setup.server.address()).command(&["EVAL", FILL, "0"]).unwrap();
    assert_eq!(filled.as_integer(), Some(10));
    setup.output("backup backup");
    setup.output("restore backup --data restored");
    let restored = Server::start_in(&setup.directory.path().join("restored"), &[]);
    for key in ["s", "empty"] {
        let info = ["XINFO", "STREAM", key, "FULL", "COUNT", "0"];
        let [before, after] =
            [&setup.server, &restored].map(|it| connect(it.address()).command(&info).unwrap());
        assert!(before == after, "{key}");
    }
}

#[test]
fn the_command_line_prints_the_replies_of_collections() {
    let setup = Setup::new(&[]);
    setup.output("cli ZADD z 1 a 1e300 b inf c");
    setup.output("cli HSET h f v");
    setup.output("cli SADD s m");
    for (command, line, json) in [
        ("ZSCORE z a", "VALUE 1", "1.0"),
        (
            "ZRANGE z 1 2 WITHSCORES",
            r#"VALUES ("b" 1e300) ("c" inf)"#,
            r#"[["b",1e+300],["c","inf"]]"#,
        ),
        ("HGETALL h", r#"VALUES "f" "v""#, r#"{"f":"v"}"#),
        ("SMEMBERS s", r#"VALUES "m""#, r#"["m"]"#),
    ] {
        assert_eq!(setup.output(&format!("cli {command}")).trim_end(), line);
        assert_eq!(setup.output(&format!("cli --json {command}")).trim_end(), json);
    }
    let get = setup.run("get h");
    assert!(!get.status.success() && get.stdout.is_empty(), "{get:?}");
    assert!(String::from_utf8_lossy(&get.stderr).contains("WRONGTYPE"), "{get:?}");
}

#[test]
fn large_arrays_are_changed_in_place_and_replayed() {
    let mut setup = Setup::new(&[]);
    let values: String = (0..200).map(|number| format!(" {number}")).collect();
    for (command, count) in [
        ("ARRING a 100 c", 100),
        ("ARRING a 300 c", 201),
        ("ARDELRANGE a 1 999", 1),
        ("ARDELRANGE a 0 999", 0),
        ("ARDEL a 0 1", 198),
        ("ARINSERT a b c", 200),
        ("ARMSET a 0 b 999 c", 201),
        ("ARSEEK a 0", 200),
    ] {
        for prefix in ["", "EVAL return(redis.call(unpack(ARGV))) 0 "] {
            let mut client = Resp::connect(setup.server.address());
            // The store changes a large collection in place from its third write on.
            let fill = format!("DEL a; ARRING a 200{values}; ARRING a 200 x; {prefix}{command}");
            for command in fill.split("; ") {
                client.send(&command.split(' ').collect::<Vec<_>>());
                assert!(client.next().starts_with(':'), "{command}");
            }
            client.send(&["ARCOUNT", "a"]);
            assert_eq!(client.next().trim_end(), format!(":{count}"), "{prefix}{command}");
        }
    }
    let before = setup.output("export --keys-only -");
    setup.server.kill();
    setup.server.start_again();
    assert_eq!(setup.output("export --keys-only -"), before);
}

#[test]
fn a_released_entry_has_no_consumer_after_an_import() {
    let line = concat!(
        r#"{"key":"s","offset":0,"total":4,"stream":["#,
        r#"{"last_id":"1-0","entries_added":1,"max_deleted_id":"0-0"},"#,
        r#"{"id":"1-0","fields":[["f","v"]]},{"group":"g","last_delivered_id":"1-0"},"#,
        r#"{"group":"g","pending":"1-0","deliveries":3}]}"#,
        "\n"
    );
    let setup = Setup::new(&[]);
    assert_eq!(setup.import(line), "imported 1 pairs\n");
    assert_eq!(setup.output("export --keys-only -"), line);
}

mod slow {
    use super::*;

    #[test]
    fn a_large_collection_takes_several_lines_and_may_exceed_the_value_limit() {
        let (source, target) = (Setup::new(&[]), Setup::new(&["--value-bytes-max", "4096"]));
        let elements = push_large_list(&connect(source.server.address()));
        let text = source.output("export --keys-only -");
        assert!(text.lines().count() > 2);
        let (_, without_first) = text.split_once('\n').unwrap();
        assert!(target.import(without_first).contains("does not continue the previous line"));
        for _ in 0..2 {
            assert_eq!(target.import(&text), "imported 1 pairs\n");
            assert!(large_list(&target.server) == elements);
        }
    }

    #[test]
    fn backup_restore_and_the_log_tools_handle_a_large_collection() {
        let mut setup = Setup::new(&[]);
        let client = connect(setup.server.address());
        let mut elements = push_large_list(&client);
        assert!(setup.output("backup backup").contains("keys=1 "));
        client.list_at("large").push(ListEnd::Back, "skipped").unwrap();
        let skipped = client.command(&["VERSION", "large"]).unwrap().as_integer().unwrap();
        client.list_at("large").push(ListEnd::Back, "kept").unwrap();
        setup.server.terminate();
        let data = setup.server.data().display();
        assert!(setup.output(&format!("wal dump {data}")).contains("skipped"));

        let restored =
            |name| large_list(&Server::start_in(&setup.directory.path().join(name), &[]));
        setup.output("restore backup --data first");
        assert!(restored("first") == elements);
        setup.output(&format!("restore {data} --data second --skip-entry {skipped}"));
        elements.push(b"kept".into());
        assert!(restored("second") == elements);
    }

    #[test]
    fn a_repaired_member_regains_a_large_collection() {
        let mut cluster = Cluster::start(3);
        let elements = push_large_list(&connect(&cluster.servers()));
        let (id, servers) = (cluster.followers()[0], cluster.servers());
        let data = cluster.data(id);
        cluster.wait_until_applied(&[1, 2, 3]);
        assert!(run(&data, &servers, "snapshot").status.success());
        cluster.terminate(id);
        // Damage both the snapshot and the log that it covers.
        for path in fs::read_dir(&data).unwrap().map(|entry| entry.unwrap().path()) {
            let mut bytes = fs::read(&path).unwrap();
            if let Some(byte) = bytes.get_mut(100_000).filter(|byte| **byte != 0) {
                *byte ^= 4;
                fs::write(path, bytes).unwrap();
            }
        }
        let output = run(&data, &servers, "repair --data .");
        assert!(output.status.success(), "{output:?}");
        cluster.start_node(id);
        cluster.wait_until_applied(&[1, 2, 3]);
        let export = run(&data, cluster.address(id), "export --keys-only -").stdout;
        let lines = serde_json::Deserializer::from_slice(&export).into_iter::<serde_json::Value>();
        let exported = lines.flat_map(|line| line.unwrap()["list"].as_array().unwrap().clone());
        assert!(exported.map(|element| element.as_str().unwrap().as_bytes().to_vec()).eq(elements));
    }
}
