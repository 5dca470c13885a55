//! Every command in the table, with arbitrary arguments and connection states.

use redis::Value;

use super::assert_serves;
use crate::support::resp::{Resp, ask, encode_text};
use crate::support::server::Server;

/// The commands that produce each connection state.
const STATES: [&[&str]; 10] = [
    &[],
    &["HELLO 3"],
    &["READONLY"],
    &["HELLO 3", "CLIENT SETNAME a", "RESET"],
    // Commands that read or change the connection's state wait for these replies.
    &["SET k v", "DEL k", "GET k"],
    &["SET k v", "WAIT 1 0"],
    &["MULTI"],
    &["WATCH k", "MULTI", "SET k v"],
    &["SELECT 3", "MULTI", "SELECT 99"],
    &["QUIT"],
];

/// Returns all names from COMMAND, with subcommands in the form `client id`.
fn names(server: &Server) -> Vec<String> {
    let client = redis::Client::open(format!("redis://{}/", server.address())).expect("an address");
    let mut connection = client.get_connection().expect("the server accepts connections");
    let mut entries: Vec<Value> = redis::cmd("COMMAND").query(&mut connection).expect("an array");
    let mut names = Vec::new();
    while let Some(entry) = entries.pop() {
        let Value::Array(mut columns) = entry else { panic!("{entry:?}") };
        let Some(Value::Array(subcommands)) = columns.pop() else { panic!("{columns:?}") };
        let Value::BulkString(name) = &columns[0] else { panic!("{columns:?}") };
        names.push(String::from_utf8_lossy(name).replace('|', " "));
        entries.extend(subcommands);
    }
    names
}

/// Encodes a line as a RESP array.
fn command(line: &str) -> String {
    encode_text(&line.split(' ').collect::<Vec<_>>())
}

mod slow {
    use super::*;

    #[test]
    fn no_command_crashes_the_server_in_any_connection_state() {
        let server = Server::start(&[]);
        let names = names(&server);
        assert!(names.len() > 40 && names.iter().any(|name| name == "client id"), "{names:?}");
        // Ending the server is the purpose of SHUTDOWN.
        for name in names.iter().filter(|name| *name != "shutdown") {
            for arguments in ["", " 1", " 1 1", " 1 1 1", &" 1".repeat(9)] {
                for state in STATES {
                    let line = format!("{name}{arguments}");
                    // The final command would be queued after MULTI, and refused for a subscriber.
                    let lines = state.iter().copied().chain([&*line, "RESET", "ECHO the-end"]);
                    let mut client = server.raw();
                    client.send_if_possible(lines.map(command).collect::<String>().as_bytes());
                    client.finish();
                    let replies = client.rest();
                    // The end of the input ends the wait of a blocking command, and its connection.
                    let is_answered = replies.ends_with(b"\r\n$7\r\nthe-end\r\n");
                    let may_block =
                        ["bl", "br", "bz"].iter().any(|prefix| name.starts_with(prefix));
                    let is_over = name == "quit" || state == ["QUIT"] || may_block && !is_answered;
                    let replies = replies.escape_ascii();
                    assert!(is_answered != is_over, "{line} after {state:?}: {replies}");
                }
            }
        }
        assert_serves(&server);
    }

    #[test]
    fn no_command_crashes_the_server_on_a_document_or_a_filter() {
        let server = Server::start(&["--fsync=never"]);
        let (mut client, names) = (Resp::connect(server.address()), names(&server));
        let numbers = ["", " 0", " -9223372036854775808", " 9223372036854775807"];
        let creators = [r#"JSON.SET k $ [[],[[1]],{"a":""},true]"#, "JSON.SET k $ 1", "BF.ADD k 0"];
        for name in names.iter().filter(|name| name.contains('.')) {
            for first in numbers.into_iter().chain([" .", " $..*", " $[?(@)]", " $..[0,0,-1]"]) {
                for (rest, creator) in
                    numbers.iter().flat_map(|it| creators.map(|other| (it, other)))
                {
                    let call = format!("{name} k{first}{rest}");
                    let lines = ["DEL k", creator, &call, &format!("{call}{rest}"), "JSON.GET k"];
                    lines.iter().for_each(|line| client.send(&Vec::from_iter(line.split(' '))));
                    let [.., document] = lines.map(|_| client.next());
                    if let Some(text) =
                        document.strip_prefix('$').and_then(|it| it.split_whitespace().nth(1))
                    {
                        serde_json::from_str::<serde_json::Value>(text).expect(&call);
                    }
                }
            }
        }
        // This path recurses through all levels within each of its filters.
        ask(&mut client, &format!("JSON.SET deep $ {}1{}", "[".repeat(127), "]".repeat(127)));
        let path = format!("${}{}", "..[?@==1&&$".repeat(8), "]".repeat(8));
        assert!(ask(&mut client, &format!("JSON.DEL deep {path}")).starts_with(':'));
        assert_serves(&server);
    }
}
