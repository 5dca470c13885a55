//! No control character of a key, a value or an error reaches a terminal.

use crate::support::process::succeeds;
use crate::support::resp::Resp;
use crate::support::server::{Server, kvorum};
use crate::support::terminal::Terminal;

/// Sets the title of the window, and clears the screen with a C1 control.
const HOSTILE: &str = "\x1b]0;title\x07\u{9b}2J\x7f";

#[track_caller]
fn assert_escaped(screen: &str) {
    assert!(screen.contains("0;title"), "{screen:?}");
    assert!(!screen.contains(['\x07', '\u{9b}', '\x7f']), "{screen:?}");
}

#[test]
fn a_terminal_gets_escapes_and_a_pipe_gets_the_bytes() {
    let server = Server::start(&[]);
    let command = |line: &str| {
        let mut command = kvorum();
        command.args(line.split(' ')).env("KVORUM_SERVERS", server.address());
        command
    };
    let mut client = Resp::connect(server.address());
    client.ask(&["MSET", "k", HOSTILE, HOSTILE, "v"]);
    client.ask(&["HSET", "h", HOSTILE, HOSTILE]);
    client.ask(&["ACL", "SETUSER", "ada", &format!("~{HOSTILE}")]);
    let data = server.data().display();
    for line in [
        "get k",
        "get k --json",
        "list k --values",
        "keys * --json",
        "user list",
        "export -",
        "cli HGETALL h",
        "cli --json HGETALL h",
        "cli EVAL return(redis.error_reply(redis.call('GET','k'))) 0",
        &format!("wal dump {data}"),
        &format!("wal find {data} --json"),
    ] {
        assert_escaped(&Terminal::start(&mut command(line)).end().1);
    }
    assert_eq!(succeeds(&mut command("get k")).trim_end_matches('\n'), HOSTILE);

    let mut watch = Terminal::start(&mut command("watch k --from 1"));
    assert_escaped(&watch.expect("\n"));

    let state = tempfile::tempdir().unwrap();
    let mut prompt = Terminal::start(command("cli").env("XDG_STATE_HOME", state.path()));
    prompt.expect("> ");
    prompt.press("EVAL \"return redis.error_reply(redis.call('GET', 'k') .. 'e' .. 'nd')\" 0\r");
    assert_escaped(&prompt.expect("end"));
}
