//! `kvorum cli`, on a terminal and with piped input.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;

use kvorum_protocol::binary::encode_response;
use kvorum_protocol::{ErrorCode, Response};

use crate::support::cluster::Cluster;
use crate::support::mock::{MARK, greet};
use crate::support::ports::free_address;
use crate::support::process::Run as _;
use crate::support::resp::Resp;
use crate::support::server::{Server, kvorum};
use crate::support::terminal::Terminal;
use crate::support::until;

/// Builds the prompt's command, with a private state directory.
fn cli(servers: &str, state: &Path) -> Command {
    let mut command = kvorum();
    command.arg("cli").env("KVORUM_SERVERS", servers).env("XDG_STATE_HOME", state);
    command.env_remove("NO_COLOR");
    command
}

/// Pipes lines into the prompt, and returns its output.
fn script(servers: &str, lines: &[u8]) -> Output {
    script_with(servers, &[], lines)
}

fn script_with(servers: &str, arguments: &[&str], lines: &[u8]) -> Output {
    let state = tempfile::tempdir().unwrap();
    let output = cli(servers, state.path()).args(arguments).run_with_input(lines);
    assert!(!state.path().join("kvorum").exists(), "a script has no history");
    output
}

#[track_caller]
fn assert_prints(output: &Output, code: i32, stdout: &str) {
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    assert_eq!(String::from_utf8_lossy(&output.stdout), stdout, "{output:?}");
}

#[test]
fn piped_input_prints_only_one_reply_per_line() {
    let server = Server::start(&[]);
    let address = server.address();
    let lines = "SET k two  words \nget k\r\nDELETE k\nGET k\nPING\nWHO_IS_LEADER\nMEMBERS\n\
                 QUORUM w=1 r=1\nSET j x\nGET j\nHELP\nQUIT\nPING\n";
    let output = script(address, lines.as_bytes());
    let stdout = String::from_utf8(output.stdout.clone()).unwrap();
    let (replies, help) = stdout.split_once("HELP ").expect("HELP is answered");
    let (before, after) = replies.split_once(" cluster=").expect("MEMBERS names the cluster");
    let expected = format!(
        "OK\nVALUE two  words \nOK\nNOT_FOUND\nPONG\nLEADER {address}\n\
         MEMBERS id=1 leader=1 member=1={address}/ index=1"
    );
    assert_eq!(before, expected);
    assert_eq!(after.split_once('\n').expect("more lines").1, "OK\nOK\nVALUE x\n");
    assert!(help.ends_with("QUIT\n") && help.lines().count() == 1, "{help}");
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert!(output.stderr.is_empty(), "{output:?}");
}

#[test]
fn piped_output_escapes_values_that_would_break_a_line() {
    let server = Server::start(&[]);
    let mut set = kvorum();
    set.args(["set", "--servers", server.address(), "k", "a\nb"]);
    assert_eq!(set.run().stdout, b"OK\n");
    assert_prints(&script(server.address(), b"GET k\n"), 0, "VALUE_ESCAPED a\\nb\n");
}

#[test]
fn a_key_in_quotes_may_have_spaces() {
    let server = Server::start(&[]);
    let lines = b"SET \"my key\" \"my value\"\nGET 'my key'\nSET k \"as it is\"\nGET k\n\
                  DELETE \"my key\"\nGET \"my key\"\n";
    let expected = "OK\nVALUE my value\nOK\nVALUE \"as it is\"\nOK\nNOT_FOUND\n";
    assert_prints(&script(server.address(), lines), 0, expected);
    let mut set = kvorum();
    set.args(["set", "--servers", server.address(), "my key", "from the shell"]);
    assert_eq!(set.run().stdout, b"OK\n");
    let state = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::start(&mut cli(server.address(), state.path()));
    terminal.expect("> ");
    for (keys, expected) in [
        ("GET \"my key\"\r", "\x1b[2mVALUE\x1b[0m from the shell"),
        ("SET \"my key\r", "\x1b[31mERROR\x1b[0m BAD_REQUEST unbalanced quotes"),
    ] {
        terminal.press(keys);
        terminal.expect(expected);
        terminal.expect("> ");
    }
    terminal.press("QUIT\r");
    assert_eq!(terminal.end().0, Some(0));
}

#[test]
fn every_command_that_reads_or_changes_data_works_at_the_prompt() {
    let server = Server::start(&[]);
    let lines =
        b"SETEX \"my key\" 100 two words\nGET 'my key'\nINCR n 5\nVERSION nobody\nCAS n 0 x\n\
                  APPEND log 'a b'\nappend log c\nSTRLEN log\nGETRANGE log 0 1\nMGET log n nobody\n\
                  GETDEL log\nGETDEL log\nLEASE INFO 99\nOBJECT ENCODING n\n\
                  MSET a 1 b 2\nINCRBY a x\nAPPEND 'a\nMULTI\n";
    let output = script(server.address(), lines);
    let stdout = String::from_utf8_lossy(&output.stdout);
    let replies: Vec<&str> = stdout.lines().collect();
    let (expected, errors) = replies.split_at(15);
    let version = expected[4].strip_prefix("CONFLICT version=").expect("the key is there");
    assert!(version.parse::<u64>().is_ok_and(|version| version > 0), "{stdout}");
    let expected = [&expected[..4], &expected[5..]].concat();
    let all = [
        "OK",
        "VALUE two words",
        "VALUE 5",
        "VERSION 0",
        "VALUE 3",
        "VALUE 4",
        "VALUE 4",
        "VALUE a ",
        "VALUES \"a bc\" \"5\" nil",
        "VALUE a bc",
        "NOT_FOUND",
        "NOT_FOUND",
        "VALUE int",
        "OK",
    ];
    assert_eq!(expected, all);
    for (error, start) in errors.iter().zip([
        "ERROR BAD_REQUEST value is not an integer",
        "ERROR BAD_REQUEST unbalanced quotes",
        "ERROR UNKNOWN_COMMAND 'MULTI'",
    ]) {
        assert!(error.starts_with(start), "{error}");
    }
    assert_eq!((errors.len(), output.status.code()), (3, Some(1)));
}

#[test]
fn a_typed_line_is_parsed_as_by_redis_cli() {
    let server = Server::start(&[]);
    let state = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::start(cli(server.address(), state.path()).env("NO_COLOR", "1"));
    terminal.expect("> ");
    for (line, expected) in [
        ("SET session:1 abc EX 600", "OK"),
        ("SET lock \"me\" NX", "OK"),
        ("SET lock you NX", "NOT_SET"),
        ("SET lock two words", "ERROR BAD_REQUEST syntax error"),
        ("MULTI", "ERROR UNKNOWN_COMMAND 'MULTI'"),
        ("SELECT 1", "[1]"),
        ("SELECT 0", "OK"),
        ("info", "\nredis_version:"),
        ("help set", "KEEPTTL"),
        ("help transfer", "transfer leadership"),
    ] {
        terminal.press(&format!("{line}\r"));
        terminal.expect(expected);
        terminal.expect("> ");
    }
    terminal.press("exit\r");
    assert_eq!(terminal.end().0, Some(0));
    let mut text = server.text();
    assert_eq!([text.ask("GET session:1"), text.ask("GET lock")], ["VALUE abc", "VALUE me"]);
    assert_ne!(text.ask("TTL session:1"), "TTL none");
}

#[test]
fn piped_set_options_have_their_meaning_in_redis() {
    let server = Server::start(&[]);
    let lines = b"SET k abc EX 600\nSET k other NX\nGET k\nSET 'q' 'you NX'\nGET q\n";
    let output = script(server.address(), lines);
    assert_prints(&output, 0, "OK\nNOT_SET\nVALUE abc\nOK\nVALUE you NX\n");
    let refused = script(server.address(), b"SET k two words EX 5\nSETEX k 5 v NX\nGET k\n");
    let replies = String::from_utf8(refused.stdout).unwrap();
    assert!(
        replies.matches("ERROR ").count() == 2 && replies.ends_with("VALUE abc\n"),
        "{replies}"
    );
    assert_ne!(server.text().ask("TTL k"), "TTL none");
    assert!(output.stderr.is_empty(), "{output:?}");
}

#[test]
fn the_arguments_are_one_command() {
    let server = Server::start(&[]);
    let run = |arguments: &[&str]| script_with(server.address(), arguments, b"");
    assert_prints(&run(&["SET", "k", "a b", "EX", "600"]), 0, "OK\n");
    assert_prints(&run(&["GET", "k", "--timeout-ms", "30000"]), 0, "VALUE a b\n");
    assert_prints(&run(&["incrby", "n", "-5"]), 0, "VALUE -5\n");
    assert_prints(&run(&["--json", "MGET", "k", "absent"]), 0, "[\"a b\",null]\n");
    assert_prints(&run(&["--json", "TTL", "n"]), 0, "-1\n");
    let too_large = run(&["GET", &"k".repeat(70_000)]);
    assert!(too_large.stdout.starts_with(b"ERROR TOO_LARGE "), "{too_large:?}");
    let error = "BAD_REQUEST value is not an integer or out of range";
    assert_prints(&run(&["INCRBY", "k", "1"]), 1, &format!("ERROR {error}\n"));
    assert_prints(&run(&["--json", "INCR", "k"]), 1, &format!("{{\"error\":\"{error}\"}}\n"));
}

#[test]
fn a_script_with_a_request_that_failed_exits_with_1() {
    let server = Server::start(&[]);
    let output = script(server.address(), b"NONSENSE\nSET k\nQUORUM w=2\n\nGET\nPING\n");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let codes = ["UNKNOWN_COMMAND", "BAD_REQUEST", "BAD_REQUEST", "BAD_REQUEST"];
    let replies: Vec<&str> = stdout.lines().collect();
    assert_eq!(replies.len(), 5, "{stdout}");
    for (reply, code) in replies.iter().zip(codes) {
        assert!(reply.starts_with(&format!("ERROR {code} ")), "{reply}");
    }
    assert_eq!(replies[4], "PONG", "it continues after a failure");
    assert_eq!(output.stderr, b"kvorum: 4 requests failed\n");
}

#[test]
fn a_truncated_line_is_not_sent() {
    let server = Server::start(&[]);
    let output = script(server.address(), b"SET k whole\nSET k ha");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(stdout.starts_with("OK\nERROR BAD_REQUEST the last line"), "{stdout}");
    assert_eq!(server.text().ask("GET k"), "VALUE whole");
}

#[test]
fn unreachable_servers_are_reported_once_for_piped_input() {
    let dead = free_address();
    let mut command = cli(&dead, Path::new("/nowhere"));
    let output = command.args(["--timeout-ms", "200"]).run();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(output.stdout.is_empty(), "{output:?}");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.starts_with("kvorum: NO_SERVER ") && stderr.contains(&dead));
}

#[test]
fn the_prompt_stays_at_the_leader_after_a_write() {
    let cluster = Cluster::start(3);
    let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
    let (leads, follows) = (cluster.address(leader), cluster.address(follower));
    let output = script(follows, b"STATUS\nSET k v\nSTATUS\nGET k\n");
    let stdout = String::from_utf8(output.stdout).unwrap();
    let replies: Vec<&str> = stdout.lines().collect();
    let [before, set, after, get] = replies[..] else { panic!("{stdout}") };
    assert!(before.starts_with(&format!("STATUS id={follower} role=follower ")), "{before}");
    assert_eq!((set, get), ("OK", "VALUE v"));
    assert!(after.starts_with(&format!("STATUS id={leader} role=leader ")), "{after}");
    let news = format!("moved to {leads}: {follows} is not the leader\n");
    assert_eq!(String::from_utf8_lossy(&output.stderr), news);
    assert_eq!(output.status.code(), Some(0));
}

#[test]
fn a_terminal_gets_colours_completion_hints_and_help() {
    let server = Server::start(&[]);
    let prompt = format!("{}> ", server.address());
    let state = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::start(&mut cli(server.address(), state.path()));
    terminal.expect(&prompt);
    for (keys, expected) in [
        ("SET k 'a value'\r", "\x1b[32mOK\x1b[0m"),
        // Tab completes the verb and appends a space.
        ("ge\tk\r", "\x1b[2mVALUE\x1b[0m a value"),
        ("GET absent\r", "\x1b[33mNOT_FOUND\x1b[0m"),
        ("SET k\r", "\x1b[31mERROR\x1b[0m BAD_REQUEST wrong number of arguments for 'set'"),
        ("help\r", "delete a key"),
        // The only voter is already the leader.
        ("TRANSFER \t\r", "\x1b[32mOK\x1b[0m"),
        // Ctrl-C discards the line, and an empty line is ignored.
        ("SET k wrong\x03", "\n"),
        ("\r", "\n"),
        ("GET k\r", "\x1b[2mVALUE\x1b[0m a value"),
    ] {
        terminal.press(keys);
        terminal.expect(expected);
        terminal.expect(&prompt);
    }
    // The hint appears before Enter is pressed.
    terminal.press("SET x ");
    terminal.expect("\x1b[2mvalue [NX|XX] [EX seconds]\x1b[0m");
    terminal.press("y\r");
    terminal.expect("OK");
    terminal.expect(&prompt);
    terminal.press("\x04");
    assert_eq!(terminal.end().0, Some(0));
}

#[test]
fn values_cannot_inject_terminal_escapes() {
    let server = Server::start(&[]);
    assert_eq!(server.text().ask("SET k \x1b[2Jboo"), "OK");
    let state = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::start(&mut cli(server.address(), state.path()));
    terminal.expect("> ");
    terminal.press("GET k\r");
    terminal.expect("VALUE_ESCAPED\x1b[0m \\x1b[2Jboo");
    terminal.expect("> ");
    terminal.press("QUIT\r");
    assert_eq!(terminal.end().0, Some(0));
}

#[test]
fn no_color_is_respected() {
    let server = Server::start(&[]);
    let prompt = format!("{}> ", server.address());
    let state = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::start(cli(server.address(), state.path()).env("NO_COLOR", "1"));
    let mut printed = terminal.expect(&prompt);
    terminal.press("NONSENSE\r");
    printed += &terminal.expect("ERROR UNKNOWN_COMMAND");
    terminal.expect(&prompt);
    terminal.press("QUIT\r");
    let (code, rest) = terminal.end();
    printed += &rest;
    assert_eq!(code, Some(0));
    for colour in ["\x1b[2m", "\x1b[31m", "\x1b[32m", "\x1b[33m", "\x1b[36m"] {
        assert!(!printed.contains(colour), "{printed:?}");
    }
}

#[test]
fn the_history_is_persistent_and_private() {
    let server = Server::start(&[]);
    let state = tempfile::tempdir().unwrap();
    let mut first = Terminal::start(&mut cli(server.address(), state.path()));
    first.expect("> ");
    for line in ["SET k remembered\r", " SET secret forgotten\r", "acl setuser u >forgotten\r"] {
        first.press(line);
        first.expect("OK");
        first.expect("> ");
    }
    // The history is saved even if the prompt is killed.
    drop(first);
    let file = state.path().join("kvorum/history");
    let history = fs::read_to_string(&file).unwrap();
    assert!(history.contains("SET k remembered") && !history.contains("forgotten"), "{history}");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(fs::metadata(file.parent().unwrap()).unwrap().permissions().mode() & 0o777, 0o700);
    let mut second = Terminal::start(&mut cli(server.address(), state.path()));
    second.expect("> ");
    assert_eq!(server.text().ask("DELETE k"), "OK");
    // The up arrow.
    second.press("\x1b[A\r");
    second.expect("OK");
    second.expect("> ");
    assert_eq!(server.text().ask("GET k"), "VALUE remembered");
    second.press("\x04");
    assert_eq!(second.end().0, Some(0));
}

#[test]
fn the_prompt_works_without_a_history_directory() {
    let server = Server::start(&[]);
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut terminal = Terminal::start(&mut cli(server.address(), file.path()));
    terminal.expect("> ");
    terminal.press("SET k v\r");
    terminal.expect("OK");
    terminal.expect("> ");
    terminal.press("QUIT\r");
    assert_eq!(terminal.end().0, Some(0));
}

/// Starts a mock server that completes the greeting (a PING and a request for the members). It
/// counts all later requests, and gives each a fixed reply, or disconnects for `None`.
fn bad_server(answer: Option<Response<'static>>) -> (String, Arc<AtomicU32>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let asked = Arc::new(AtomicU32::new(0));
    let count = Arc::clone(&asked);
    thread::spawn(move || {
        let mut requests = 0;
        for mut stream in listener.incoming().flatten() {
            let _ = greet(&mut stream, MARK);
            while let Some(id) = request_id(&mut stream) {
                requests += 1;
                let response = match requests {
                    1 | 2 => Response::Ok,
                    _ => {
                        count.fetch_add(1, Ordering::Relaxed);
                        let Some(answer) = answer else { break };
                        answer
                    }
                };
                let mut out = Vec::new();
                encode_response(&mut out, id, &response);
                stream.write_all(&out).unwrap();
            }
        }
    });
    (address, asked)
}

/// Receives a request and returns its id, or `None` at EOF.
fn request_id(stream: &mut TcpStream) -> Option<u32> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).ok()?;
    let mut rest = vec![0; u32::from_le_bytes(length) as usize];
    stream.read_exact(&mut rest).ok()?;
    Some(u32::from_le_bytes(*rest.first_chunk()?))
}

#[test]
fn a_session_error_without_a_session_counts_as_a_refusal() {
    let answer = Response::Error { code: ErrorCode::SessionExpired, message: "gone" };
    let (address, _) = bad_server(Some(answer));
    assert_prints(&script(&address, b"SET k v\n"), 1, "ERROR SESSION_EXPIRED gone\n");
}

/// A retry would make the next leader transfer leadership again.
#[test]
fn a_transfer_without_a_target_is_not_retried() {
    let (address, asked) = bad_server(None);
    let output = script(&address, b"TRANSFER\n");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(stdout.starts_with("ERROR CONNECTION_LOST "), "{output:?}");
    assert_eq!(asked.load(Ordering::Relaxed), 1);
}

#[test]
fn an_interactive_prompt_reports_unreachable_servers_and_stays_open() {
    let mut server = Server::start(&[]);
    let state = tempfile::tempdir().unwrap();
    let address = server.address().to_owned();
    server.kill();
    let mut command = cli(&address, state.path());
    let mut terminal = Terminal::start(command.args(["--timeout-ms", "300"]));
    terminal.expect("NO_SERVER");
    terminal.expect("not connected> ");
    terminal.press("QUIT\r");
    assert_eq!(terminal.end().0, Some(0));
}

#[test]
fn the_prompt_fails_over_from_a_dead_server() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let state = tempfile::tempdir().unwrap();
    // The prompt discovers the other members from this one.
    let address = cluster.address(leader).to_owned();
    let mut command = cli(&address, state.path());
    let mut terminal = Terminal::start(command.args(["--timeout-ms", "30000"]));
    terminal.expect(&format!("{address}> "));
    terminal.press("SET k v\r");
    terminal.expect("OK");
    terminal.expect("> ");
    cluster.kill(leader);
    terminal.press("GET k\r");
    terminal.expect("\x1b[2mmoved to 127.0.0.1:");
    terminal.expect("VALUE\x1b[0m v");
    terminal.expect("> ");
    terminal.press("SET k w\r");
    terminal.expect("OK");
    terminal.expect("> ");
    terminal.press("QUIT\r");
    assert_eq!(terminal.end().0, Some(0));
    assert_eq!(cluster.text(cluster.leader()).ask("GET k"), "VALUE w");
}

#[test]
fn a_blocking_command_waits_beyond_the_timeout_of_the_prompt() {
    let server = Server::start(&[]);
    let output = script_with(server.address(), &["--timeout-ms", "2000"], b"BLPOP k 2.2\n");
    assert_prints(&output, 0, "NOT_FOUND\n");
}

#[test]
fn ctrl_c_ends_a_blocking_command_and_returns_to_the_prompt() {
    let server = Server::start(&[]);
    let state = tempfile::tempdir().unwrap();
    // Only a controlling terminal turns Ctrl-C into a signal.
    let mut command = Command::new("setsid");
    command.arg("--ctty").arg(kvorum().get_program()).args(["cli", "--servers", server.address()]);
    let mut terminal = Terminal::start(command.env("XDG_STATE_HOME", state.path()));
    let mut control = Resp::connect(server.address());
    let mut await_blocked = |count: usize| {
        let line = format!("blocked_clients:{count}\r");
        until(&line, || control.ask(&["INFO", "clients"])[0].contains(&line).then_some(()));
    };
    terminal.expect("> ");
    terminal.press("BLPOP k 0\r");
    await_blocked(1);
    terminal.press("\x03");
    terminal.expect("INTERRUPTED");
    await_blocked(0);
    terminal.expect("> ");
    terminal.press("PING\r");
    terminal.expect("PONG");
}
