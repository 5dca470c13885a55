//! No password reaches a log, even in a mistyped command.

use std::fs;
use std::path::Path;

use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::command::{Call, Transaction, TransactionBuilder};
use kvorum_protocol::{Command, Op, Read, Request};

use crate::support::deadline;
use crate::support::http::try_send;
use crate::support::ports::free_address;
use crate::support::resp::{Resp, ask};
use crate::support::server::Server;

const SECRET: &str = "hunter2";

/// Commands in which `#` stands for the password.
const COMMANDS: [&str; 28] = [
    "#",
    "AUTH #",
    "AUTH # ada",
    "AUTH ada #",
    "AUTH # # #",
    "AUHT ada #",
    "HELLO 2 AUTH # ada",
    "HELLO 2 AUTH ada # #",
    "HELLO 2 AUTH ada # SETNAME me",
    "HELLO 2 AUHT ada #",
    "HELLO 2 ada #",
    "ACL SETUSER ada on #",
    "ACL SETUSER ada >correct #",
    "ACL SETUSER ada (>#)",
    "ACL SETUSER ada (~a >#x",
    "ACL SETUSER ada !#",
    "ACL SETUSER ada <#",
    "ACL SETUSER ># on",
    "ACL SETUSER bob >#",
    "ACL SETUSR ada >#",
    "ACL DRYRUN ada AUTH ada #",
    "CONFIG SET requirepass #",
    "CONFIG SET # masterauth",
    "CONFIG SET requirpas #",
    "CONFIG SET requirepass correct # horse",
    "MIGRATE host 1 k 0 9 AUTH2 # ada",
    "MIGRATE host 1 k AUTH #",
    "SENTINEL SET mymaster auth-pass #",
];

fn read_all(directory: &Path) -> Vec<u8> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|it| if it.is_dir() { read_all(&it) } else { fs::read(it).unwrap() }).collect()
}

fn send_in_binary(server: &Server, line: &str) {
    let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
    let (mut call, mut all, mut builder) = (Vec::new(), Vec::new(), TransactionBuilder::default());
    Call::encode(0, words.iter().copied(), &mut call);
    builder.call(0, [&b"INCR"[..], b"n"].into_iter());
    builder.call(0, words.iter().copied());
    builder.encode(&mut all);
    let (call, all) = (Call::written(&call), Transaction::decode(&all).unwrap());
    let writes = [Op::Call(call), Op::Transaction(all)].map(|it| Request::Write(Command::new(it)));
    for request in writes.iter().chain([&Request::Read(Read::Call(call))]) {
        // The client itself refuses some of these.
        let _ = server.binary().call(RequestHead::default(), request, deadline());
    }
}

#[test]
fn no_password_reaches_a_log() {
    let directory = tempfile::tempdir().unwrap();
    let (audit, etcd) = (directory.path().join("audit"), free_address());
    let audit_flag = format!("--audit-log-file={}", audit.display());
    let mut server =
        Server::start(&[&audit_flag, "--audit-reads", "--log-level=trace", "--etcd-listen", &etcd]);
    let [mut admin, mut monitor, mut client] = [(); 3].map(|()| Resp::connect(server.address()));
    admin.pipeline(&[
        "ACL SETUSER ada on >other",
        "ACL SETUSER default resetetcd",
        "CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 4096",
        "CONFIG SET commandlog-request-larger-than 0 commandlog-large-request-max-len 4096",
        "CONFIG SET commandlog-reply-larger-than 0 commandlog-large-reply-max-len 4096",
    ]);
    ask(&mut monitor, "MONITOR");
    ask(&mut client, "GET ada");
    for line in COMMANDS.map(|line| line.replace('#', SECRET)) {
        ask(&mut client, &line);
        client.pipeline(&["MULTI", "INCR n", &line, "EXEC"]);
        // In a binary write, the arguments of an unknown command are data.
        if !line.starts_with(SECRET) && !line.starts_with("AUHT") {
            send_in_binary(&server, &line);
        }
        server.text().ask(&line);
    }
    let login = format!(r#"{{"name":"{SECRET}","password":"ada"}}"#);
    try_send(&etcd, &format!("POST /v3/auth/authenticate HTTP/1.1\r\nHost: {etcd}\r\n"), &login)
        .unwrap();
    let lines = ["ACL LOG 128", "SLOWLOG GET -1", "COMMANDLOG GET -1 large-request"];
    let mut logs = admin.pipeline(&lines);
    logs.push(ask(&mut admin, "COMMANDLOG GET -1 large-reply"));
    logs.push(monitor.received().concat());
    logs.push(server.terminate().stderr);
    logs.push(fs::read_to_string(audit).unwrap());
    logs.push(String::from_utf8_lossy(&read_all(server.data())).into_owned());
    for (number, log) in logs.iter().enumerate() {
        assert!(log.contains("ada"), "log {number} has no entries");
        let before = |at| &log[log.floor_char_boundary(usize::saturating_sub(at, 100))..at];
        assert_eq!(log.find(SECRET).map(before), None, "log {number}");
    }
}

#[test]
fn a_malformed_rule_has_the_error_of_redis() {
    let server = Server::start(&[]);
    let mut client = Resp::connect(server.address());
    assert_eq!(
        ask(&mut client, "ACL SETUSER ada on >pw typo"),
        "-ERR Error in ACL SETUSER modifier 'typo': Syntax error"
    );
    assert!(ask(&mut client, "ACL SETUSER >pw ada").contains("put the name before the rules"));
    assert_eq!(ask(&mut client, "ACL USERS"), "*1 $7 default");
}
