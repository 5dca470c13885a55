//! Black-box tests of the command line: sources of settings, exit codes, errors and the one-shot
//! commands.

use std::fs;
use std::path::Path;
use std::process::{Output, Stdio};

use rustix::process::Signal;

use crate::support::cluster::Cluster;
use crate::support::ports::free_address;
use crate::support::process::{Process, Run as _};
use crate::support::server::{Server, kvorum};
use crate::support::until;

fn run(arguments: &[&str]) -> Output {
    kvorum().args(arguments).run()
}

#[track_caller]
fn refuses(output: &Output, code: i32, expected: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{stderr}");
    assert!(output.stdout.is_empty(), "{output:?}");
    assert_eq!(stderr.lines().count(), 1, "not one line: {stderr}");
    assert!(stderr.starts_with("kvorum: ") && stderr.contains(expected), "{stderr}");
}

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

#[test]
fn wrong_usage_and_configuration_exit_with_2() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("node.toml");
    fs::write(&file, "id = 1\nlissen = '127.0.0.1:0'\n").unwrap();
    for (arguments, expected) in [
        (&["serve", "--nonsense"][..], "--nonsense"),
        (&["--nonsense"], "--nonsense"),
        (&["nonsense"], "nonsense"),
        (&["get"], "<KEY>"),
        (&["get", "k", "--timeout-ms", "0"], "--timeout-ms"),
        (&["serve", "--id", "0"], "--id: '0'"),
        (&["serve", "--fsync", "often"], "--fsync: 'often'"),
        (
            &["serve", "--member", "2=a:1/a:2"],
            "--member: no member or learner has this node's id 1",
        ),
        (&["serve", "--data", text(directory.path()), "--write-quorum", "2"], "write_quorum 2"),
        (
            &["serve", "--member", "1=127.0.0.1:0/127.0.0.1:1", "--member", "2=a:1/a:2"],
            "--member: '1=127.0.0.1:0/127.0.0.1:1'",
        ),
        (
            &["serve", "--config", text(&file)],
            "node.toml:2: lissen is not a setting; did you mean listen?",
        ),
        (&["serve", "--config", "/does/not/exist"], "/does/not/exist"),
    ] {
        refuses(&run(arguments), 2, expected);
    }
    let output = kvorum().env("KVORUM_LISSEN", "a:1").run();
    refuses(&output, 2, "KVORUM_LISSEN is not a setting; did you mean KVORUM_LISTEN?");
    let output = kvorum().env("KVORUM_CONNECTIONS_MAX", "none").run();
    refuses(&output, 2, "KVORUM_CONNECTIONS_MAX: 'none'");
}

#[test]
fn a_peer_port_beyond_loopback_requires_a_secret() {
    let members =
        ["--member", "1=127.0.0.1:6381/127.0.0.1:7381", "--member", "2=[::1]:6382/[::1]:7382"];
    let open = ["serve", "--peer-listen", "0.0.0.0:7381"];
    let output = run(&[&open[..], &members[..]].concat());
    refuses(&output, 2, "--peer-listen: the peer address 0.0.0.0:7381 is reachable");
    let more = ["serve", "--member", "3=10.0.0.1:6381/10.0.0.1:7381", "--id", "3"];
    let output = run(&[&more[..], &members[..]].concat());
    refuses(&output, 2, "give all nodes the same --cluster-secret-file");
    let missing = ["serve", "--cluster-secret-file", "does/not/exist"];
    let output = run(&[&missing[..], &members[..]].concat());
    refuses(&output, 1, "cannot read the cluster secret from does/not/exist");
}

#[test]
fn help_and_version_go_to_standard_output() {
    for (arguments, expected) in [
        (&["--help"][..], "Usage: kvorum"),
        (&["serve", "--help"], "--election-timeout-ms"),
        (&["get", "--help"], "NOT_FOUND"),
        (&["--version"], "kvorum "),
    ] {
        let output = run(arguments);
        assert_eq!(output.status.code(), Some(0));
        assert!(String::from_utf8_lossy(&output.stdout).contains(expected), "{output:?}");
        assert!(output.stderr.is_empty());
    }
}

#[test]
fn a_flag_beats_the_environment_and_the_environment_beats_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    fs::write(
        path.join("node.toml"),
        "id = 3\nlisten = '127.0.0.1:0'\nkey_bytes_max = 10\nvalue_bytes_max = 10\n",
    )
    .unwrap();
    let mut child = Process::start(
        kvorum()
            .current_dir(path)
            .args(["--key-bytes-max", "30"])
            .env("KVORUM_CONFIG", "node.toml")
            .env("KVORUM_DATA", "from-environment")
            .env("KVORUM_KEY_BYTES_MAX", "20")
            .env("KVORUM_VALUE_BYTES_MAX", "20"),
    );
    let line = child.line();
    let address = line.trim_end().strip_prefix("kvorum ready id=3 listen=").expect(&line);
    let mut client = crate::support::client::Text::connect(address);
    assert_eq!(client.ask(&format!("SET {} v", "k".repeat(30))), "OK");
    assert!(client.ask(&format!("SET {} v", "k".repeat(31))).starts_with("ERROR TOO_LARGE "));
    assert_eq!(client.ask(&format!("SET k {}", "v".repeat(20))), "OK");
    assert!(client.ask(&format!("SET k {}", "v".repeat(21))).starts_with("ERROR TOO_LARGE "));
    assert!(path.join("from-environment").is_dir());
}

/// A user who starts in the wrong directory should not conclude that the data is lost.
#[test]
fn startup_logs_the_data_directory_and_whether_it_is_empty() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path().canonicalize().unwrap();
    let data = folder.join("kvorum-data");
    let start = || {
        let mut child =
            Process::start(kvorum().current_dir(&folder).args(["--listen", "127.0.0.1:0"]));
        let ready = child.line();
        let address = ready.trim_end().rsplit('=').next().unwrap().to_owned();
        assert_eq!(crate::support::client::Text::connect(&address).ask("SET k v"), "OK");
        child.signal(Signal::TERM);
        let output = child.output();
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    let place = format!("data directory {}: ", text(&data));
    let first = start();
    assert!(first.contains(&format!("{place}new and empty; ")), "{first}");
    let second = start();
    assert!(second.contains(&format!("{place}last log index ")), "{second}");
}

#[test]
fn the_ready_line_has_the_real_port() {
    let server = Server::start(&[]);
    let line = server.ready_line();
    let port = line.strip_prefix("kvorum ready id=1 listen=127.0.0.1:").expect(line);
    assert_ne!(port.parse::<u16>().unwrap(), 0);
}

#[test]
fn full_memory_is_logged_once_with_the_remedy() {
    let mut server = Server::start(&["--memory-max", "20000"]);
    let mut client = server.text();
    let value = "v".repeat(15_000);
    assert_eq!(client.ask(&format!("SET first {value}")), "OK");
    for _ in 0..3 {
        let reply = client.ask(&format!("SET k {value}"));
        assert!(reply.starts_with("ERROR MEMORY_LIMIT "), "{reply}");
    }
    until("the condition begins", || client.ask("STATUS").find("conditions=memory_full"));
    let log = server.terminate().stderr;
    let lines = Vec::from_iter(log.lines().filter(|line| line.contains("reached --memory-max")));
    assert!(lines.len() == 1 && lines[0].contains("delete keys, "), "{log}");
}

#[test]
fn termination_and_interruption_exit_with_0() {
    let mut server = Server::start(&[]);
    let idle = server.text();
    assert_eq!(server.terminate().code, Some(0));
    drop(idle);
    server.start_again();
    assert_eq!(server.interrupt().code, Some(0));
}

#[test]
fn a_port_in_use_is_reported() {
    let server = Server::start(&[]);
    let data = tempfile::tempdir().unwrap();
    let taken = ["--listen", server.address()];
    let exit = Server::try_start(&data.path().join("data"), &taken).err().expect("it is taken");
    assert_eq!(exit.code, Some(1), "{exit:?}");
    assert!(exit.error_line().contains(server.address()), "{}", exit.error_line());
}

#[test]
fn a_second_process_on_one_directory_is_refused() {
    let mut server = Server::start(&[]);
    let exit = Server::try_start(server.data(), &[]).err().expect("it is locked");
    assert_eq!(exit.code, Some(1), "{exit:?}");
    assert!(exit.error_line().contains(text(server.data())), "{}", exit.error_line());
    assert_eq!(server.text().ask("PING"), "PONG");
    // Killing a process releases its lock.
    server.kill();
    server.start_again();
}

#[test]
fn a_directory_of_another_node_is_refused() {
    let mut server = Server::start(&["--id", "3"]);
    assert_eq!(server.text().ask("SET k v"), "OK");
    server.terminate();
    let exit = Server::try_start(server.data(), &["--id", "4"]).err().expect("it is node 3's");
    assert_eq!(exit.code, Some(1), "{exit:?}");
    let words = exit.error_line();
    assert!(words.contains(text(server.data())) && words.contains('3'), "{words}");
    server.start_again();
    assert_eq!(server.text().ask("GET k"), "VALUE v");
}

#[test]
fn a_data_directory_that_is_a_file_is_refused() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let exit = Server::try_start(file.path(), &[]).err().expect("a file is no directory");
    assert_eq!(exit.code, Some(1), "{exit:?}");
    let words = exit.error_line();
    assert!(words.contains(text(file.path())) && words.contains("check the path"), "{words}");
}

#[test]
fn get_set_and_delete_talk_to_a_server() {
    let server = Server::start(&[]);
    let call =
        |arguments: &[&str]| kvorum().args(arguments).env("KVORUM_SERVERS", server.address()).run();
    let assert_prints = |output: &Output, stdout: &str| {
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stdout), stdout);
    };
    refuses_not_found(&call(&["get", "k"]));
    assert_prints(&call(&["set", "k", "a value"]), "OK\n");
    assert_prints(&call(&["get", "k"]), "a value\n");
    assert_prints(&call(&["set", "a key with spaces", ""]), "OK\n");
    assert_prints(&call(&["get", "a key with spaces"]), "\n");
    assert_prints(&call(&["set", "dashed", "-5"]), "OK\n");
    assert_prints(&call(&["get", "dashed"]), "-5\n");
    assert_prints(&call(&["delete", "dashed"]), "OK\n");
    refuses_not_found(&call(&["delete", "dashed"]));
    assert_prints(&call(&["delete", "k", "a key with spaces", "none"]), "OK 2 of 3\n");
    refuses_not_found(&call(&["get", "k"]));
    refuses(&call(&["get", &"k".repeat(65_536)]), 2, "over the limit");
}

fn refuses_not_found(output: &Output) {
    assert_eq!(output.status.code(), Some(1));
    assert!(output.stdout.is_empty());
    assert_eq!(output.stderr, b"NOT_FOUND\n");
}

#[test]
fn commands_support_ttls_counters_and_conditional_writes() {
    let server = Server::start(&[]);
    let run = |words: &str| {
        let words = words.split(' ').chain(["--servers", server.address()]);
        kvorum().args(words).run()
    };
    let assert_prints = |words: &str, stdout: &str| {
        let output = run(words);
        assert_eq!(output.status.code(), Some(0), "{words}: {output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stdout), stdout, "{words}");
    };
    let conflicts = |words: &str, version: &str| {
        let output = run(words);
        assert_eq!((output.status.code(), &output.stdout[..]), (Some(1), &b""[..]), "{words}");
        let line = format!("CONFLICT version={version}\n");
        assert_eq!(String::from_utf8_lossy(&output.stderr), line, "{words}");
    };
    for words in ["ttl k", "expire k 5s", "expire k never"] {
        refuses_not_found(&run(words));
    }
    assert_prints("set --ttl 10m k v", "OK\n");
    let output = run("ttl k");
    let left: f64 = String::from_utf8(output.stdout).unwrap().trim().parse().unwrap();
    assert!((500.0..=600.0).contains(&left), "{left}");
    assert_prints("expire k never", "OK\n");
    assert_prints("ttl k", "none\n");
    let output = run("get --version k");
    let line = String::from_utf8(output.stdout).unwrap();
    let version = line.strip_suffix(" v\n").expect("the version and the value");
    conflicts("set --if-absent k w", version);
    conflicts("set --if-version 1 k w", version);
    assert_prints(&format!("set --if-version {version} --ttl 500ms k w"), "OK\n");
    assert_prints("set --if-absent lock me", "OK\n");
    conflicts("set --if-version 7 nobody w", "0");
    assert_prints("incr n", "1\n");
    assert_prints("incr n 41", "42\n");
    assert_prints("incr n -50", "-8\n");
    refuses(&run("incr lock"), 1, "value is not an integer");
    for words in ["set --ttl 10 k v", "set --ttl 0s k v", "expire k soon", "incr n 1.5"] {
        refuses(&run(words), 2, "");
    }
}

#[test]
fn set_reads_a_value_from_standard_input() {
    let server = Server::start(&[]);
    let blob: Vec<u8> = (0..100_000_u32).map(|n| n.to_le_bytes()[0]).collect();
    let set =
        kvorum().args(["set", "--servers", server.address(), "blob", "-"]).run_with_input(&blob);
    assert_eq!(set.status.code(), Some(0));
    let output = run(&["get", "--servers", server.address(), "blob"]);
    assert_eq!(output.stdout, [&blob[..], b"\n"].concat());
}

#[test]
fn a_dead_server_in_the_list_is_skipped() {
    let server = Server::start(&[]);
    let dead = free_address();
    let servers = format!("{dead},{}", server.address());
    assert_eq!(run(&["set", "--servers", &servers, "k", "v"]).stdout, b"OK\n");
    let output = run(&["get", "--servers", &dead, "k"]);
    refuses(&output, 1, &dead);
}

#[test]
fn status_prints_a_table_and_marks_unreachable_nodes() {
    let server = Server::start(&["--id", "9"]);
    let output = run(&["status", "--servers", server.address()]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let table = String::from_utf8(output.stdout).unwrap();
    let [names, values] = table.lines().collect::<Vec<_>>()[..] else { panic!("{table}") };
    let column = names.find("role").unwrap();
    assert!(names.starts_with("server "), "{table}");
    assert!(values[column..].starts_with("leader "), "{table}");
    let dead = free_address();
    let output = run(&["status", "--servers", &format!("{dead},{}", server.address())]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let table = String::from_utf8(output.stdout).unwrap();
    let rows: Vec<&str> = table.lines().collect();
    assert!(rows[1].starts_with(&dead) && rows[1].contains(" silent "), "{table}");
    assert!(rows[2].starts_with(server.address()) && rows[2].contains(" leader "), "{table}");
    let refusal = format!("{dead}: cannot connect: connection refused");
    assert!(String::from_utf8_lossy(&output.stderr).contains(&refusal));
    let output = run(&["status", "--json", "--servers", server.address()]);
    let json: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!((&json[0]["id"], &json[0]["role"]), (&9.into(), &"leader".into()));
}

#[test]
fn status_shows_all_members_and_tolerates_removed_ones() {
    let mut cluster = Cluster::start(3);
    let (leader, removed) = (cluster.leader(), cluster.followers()[0]);
    let all = cluster.servers();
    let status = |servers: &str, flags: &[&str]| {
        let output = run(&[&["status", "--servers", servers], flags].concat());
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    // One address is enough to list all three nodes, and the table has only the main columns.
    let table = status(cluster.address(leader), &[]);
    assert!(table.lines().count() == 4 && table.lines().all(|line| line.len() <= 124), "{table}");
    assert!(table.contains(" disk_free ") && table.contains(" disk:0%"), "{table}");
    assert!(table.contains(" leader ") && !table.contains("quorum_timeout_ms"), "{table}");
    let wide = status(cluster.address(leader), &["--wide"]);
    assert!(wide.lines().count() == 4 && wide.contains("quorum_timeout_ms"), "{wide}");
    assert!(wide.contains(" release ") && wide.contains(" cluster_version "), "{wide}");
    let json: serde_json::Value =
        serde_json::from_str(&status(cluster.address(leader), &["--json"])).unwrap();
    assert_eq!((json.as_array().unwrap().len(), &json[0]["id"]), (3, &leader.into()));

    let output = run(&["member", "remove", &removed.to_string(), "--servers", &all]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    cluster.wait_for_end(removed);
    let table = status(&all, &[]);
    let row = table.lines().find(|line| line.contains(cluster.address(removed))).unwrap();
    assert!(table.lines().count() == 4 && row.contains(" removed"), "{table}");
}

#[test]
fn a_voter_without_its_data_reports_the_remedy_after_a_membership_change() {
    let mut cluster = Cluster::start(3);
    let [removed, wiped] = cluster.followers()[..] else { panic!("two follow") };
    let servers = cluster.servers();
    let output = run(&["member", "remove", &removed.to_string(), "--servers", &servers]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    cluster.wait_for_end(removed);
    cluster.kill(wiped);
    fs::remove_dir_all(cluster.data(wiped)).unwrap();
    let exit = cluster.start_and_fail(wiped);
    assert_eq!(exit.code, Some(1), "{exit:?}");
    let way = format!(
        "replace the node with a new id (kvorum member remove {wiped}, then kvorum member add)"
    );
    assert!(exit.error_line().contains(&way), "{}", exit.error_line());
}

#[test]
fn shell_completions_and_man_pages_are_generated() {
    for shell in ["bash", "zsh", "fish"] {
        let output = run(&["completions", shell]);
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        let script = String::from_utf8(output.stdout).unwrap();
        for word in ["transfer", "election-timeout-ms", "spread-reads"] {
            assert!(script.contains(word), "no {word} for {shell}");
        }
        assert!(!script.contains("demo-node"), "a command that is not for people");
    }
    let page = String::from_utf8(run(&["man"]).stdout).unwrap();
    assert!(page.contains(".TH kvorum 1") && page.contains("kvorum\\-transfer(1)"), "{page}");
    let directory = tempfile::tempdir().unwrap();
    let output = run(&["man", text(directory.path())]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let page = fs::read_to_string(directory.path().join("kvorum-transfer.1")).unwrap();
    assert!(page.contains("Transfer leadership"), "{page}");
    let file = directory.path().join("kvorum.1");
    refuses(&run(&["man", text(&file)]), 1, text(&file));
}

#[test]
fn a_transfer_without_a_candidate_keeps_the_leader() {
    let server = Server::start(&[]);
    let servers = ["--servers", server.address()];
    let output = run(&[&["transfer"][..], &servers].concat());
    refuses(&output, 2, "BAD_REQUEST there is no other voter");
    let output = run(&[&["transfer", "--to", "1"][..], &servers].concat());
    assert_eq!(output.stdout, b"node 1 leads in term 1\n", "{output:?}");
    refuses(&run(&["transfer", "--to", "0"]), 2, "--to");
}

#[test]
fn a_closed_output_pipe_is_not_an_error() {
    let server = Server::start(&[]);
    let value = "v".repeat(1 << 20);
    assert_eq!(server.text().ask(&format!("SET k {value}")), "OK");
    let (_, closed) = std::io::pipe().unwrap();
    let mut get = kvorum();
    get.args(["get", "--servers", server.address(), "k"]).stdout(closed).stderr(Stdio::piped());
    let output = Process::spawn(&mut get).output();
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
}

#[test]
fn a_closed_output_does_not_change_the_work_or_the_exit_code() {
    let mut server = Server::start(&[]);
    let (address, data) = (server.address().to_owned(), server.data().display().to_string());
    let code = |line: &str, input: &str| {
        let (stdin, mut writer) = std::io::pipe().unwrap();
        std::io::Write::write_all(&mut writer, input.as_bytes()).unwrap();
        drop(writer);
        let (_, closed) = std::io::pipe().unwrap();
        let mut command = kvorum();
        command.args(line.split(' ')).env("KVORUM_SERVERS", &address).stdin(stdin);
        command.stderr(closed.try_clone().unwrap()).stdout(closed);
        Process::spawn(&mut command).output().status.code().unwrap()
    };
    assert_eq!(code("set k v", ""), 0);
    assert_eq!(server.text().ask("GET k"), "VALUE v");
    for line in ["list k", "status", &format!("wal dump {data}")] {
        assert_eq!(code(line, ""), 0, "{line}");
    }
    assert_eq!(code("export -", ""), 1, "an import cannot detect an incomplete export");
    assert_eq!(code("cli", "SET a 1\nSET b 2\n"), 1);
    assert_eq!(server.text().ask("GET b"), "NOT_FOUND", "the second line is not sent");
    assert_eq!(code("cli NO-SUCH-COMMAND", ""), 1);
    server.terminate();
    assert_eq!(code("status --timeout-ms 100", ""), 1);
}

#[test]
fn the_demo_names_a_directory_that_it_cannot_use() {
    let output = kvorum().arg("demo").env("TMPDIR", "/proc/none").run();
    refuses(&output, 1, "cannot create a directory in /proc/none");
}

#[test]
fn bench_measures_a_server_in_every_protocol() {
    let server = Server::start(&[]);
    for protocol in ["binary", "text", "resp"] {
        let load = "--connections 2 --pipeline 4 --key-space 100 --requests 1000";
        let output = kvorum()
            .args(["bench", "--servers", server.address(), "--protocol", protocol])
            .args(load.split(' '))
            .args(["--warmup-seconds", "0", "--json", "--quiet"])
            .run();
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        let json: serde_json::Value = serde_json::from_slice(&output.stdout).expect("one object");
        assert!(json.is_object());
        assert!(output.stderr.is_empty(), "{output:?}");
    }
}

/// Returns a stopped server whose log has some writes.
fn closed_log() -> (tempfile::TempDir, std::path::PathBuf) {
    let temporary = tempfile::tempdir().unwrap();
    let data = temporary.path().join("data");
    let mut server = Server::start_in(&data, &[]);
    let mut client = server.text();
    for line in ["SET greeting hello world", "SET n 1", "DELETE n"] {
        assert_eq!(client.ask(line), "OK");
    }
    assert_eq!(server.terminate().code, Some(0));
    (temporary, data)
}

#[test]
fn wal_dump_prints_entries_as_text_commands() {
    let (_temporary, data) = closed_log();
    let output = run(&["wal", "dump", text(&data)]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let dump = String::from_utf8(output.stdout).unwrap();
    for expected in ["SET greeting hello world", "SET n 1", "DELETE n", "term="] {
        assert!(dump.contains(expected), "no {expected} in:\n{dump}");
    }
    let positions = ["SET greeting", "SET n", "DELETE n"].map(|words| dump.find(words).unwrap());
    assert!(positions.is_sorted(), "{dump}");
    let output = run(&["wal", "dump", "--brief", text(&data)]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let brief = String::from_utf8(output.stdout).unwrap();
    let expected: Vec<&str> = dump.lines().filter(|line| !line.starts_with("  ")).collect();
    assert_eq!(brief.lines().collect::<Vec<_>>(), expected, "the same without the entries");
}

#[test]
fn wal_verify_accepts_an_intact_log_even_while_it_is_in_use() {
    let server = Server::start(&[]);
    assert_eq!(server.text().ask("SET k v"), "OK");
    let output = run(&["wal", "verify", text(server.data())]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("entries="), "{output:?}");
    assert_eq!(server.text().ask("GET k"), "VALUE v");
}

#[test]
fn a_damaged_log_is_refused_by_verify_and_by_serve_and_left_as_it_is() {
    let (_temporary, data) = closed_log();
    let segment = data.join("segment-0000000000000001.log");
    let mut bytes = fs::read(&segment).unwrap();
    let at = bytes.windows(11).position(|window| window == b"hello world").unwrap();
    bytes[at] ^= 1;
    fs::write(&segment, &bytes).unwrap();
    let output = run(&["wal", "verify", text(&data)]);
    refuses(&output, 1, text(&segment));
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(stderr.contains("offset") && stderr.contains("index"), "{stderr}");
    let exit = Server::try_start(&data, &[]).err().expect("it is damaged");
    assert_eq!(exit.code, Some(1), "{exit:?}");
    let words = exit.error_line();
    for expected in [text(&segment), "offset", "index"] {
        assert!(words.contains(expected), "{words}");
    }
    assert!(fs::read(&segment).unwrap() == bytes, "the evidence was changed");
    let output = run(&["wal", "dump", text(&data)]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
}

#[test]
fn wal_commands_reject_a_path_without_a_log() {
    let empty = tempfile::tempdir().unwrap();
    let line = format!("{}: not a kvorum data directory", text(empty.path()));
    refuses(&run(&["wal", "verify", text(empty.path())]), 1, &line);
    refuses(&run(&["wal", "dump", text(empty.path())]), 1, &line);
    refuses(&run(&["wal", "verify", "/does/not/exist"]), 1, "/does/not/exist");
    refuses(&run(&["wal", "mend", text(empty.path())]), 2, "mend");
    refuses(&run(&["wal", "dump"]), 2, "<DIRECTORY>");
}

mod slow {
    use super::*;

    #[test]
    fn a_limit_that_was_raised_holds_for_the_first_write_after_the_restart() {
        let mut first = Server::start(&[]);
        assert_eq!(first.text().ask("SET k v"), "OK");
        assert_eq!(first.terminate().code, Some(0));
        // The spare segment was allocated for the old limit.
        let server = Server::start_in(first.data(), &["--value-bytes-max", "64mb"]);
        let set = kvorum()
            .args(["set", "--servers", server.address(), "--timeout-ms", "30000", "blob", "-"])
            .run_with_input(vec![b'v'; 30 << 20]);
        assert_eq!(set.status.code(), Some(0));
    }
}
