//! Authentication and permissions in each protocol.

use std::fs;
use std::path::Path;
use std::process::Command;

use kvorum::client::{Connection, Reply};
use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::command::{Call, Transaction, TransactionBuilder};
use kvorum_protocol::{
    Command as Write, ErrorCode, KeyList, Limits, LogIndex, Op, PairList, Password, Read, Request,
    SnapshotRead, Watch,
};

use crate::support::cluster::Cluster;
use crate::support::process::Run as _;
use crate::support::resp::Resp;
use crate::support::server::{Server, kvorum};
use crate::support::{deadline, until};

const SECRET: &str = "correct horse";

/// Starts a server whose only enabled user is an administrator.
fn guarded() -> Server {
    let server = Server::start(&[]);
    let mut admin = Resp::connect(server.address());
    let user = ["ACL", "SETUSER", "admin", "on", &format!(">{SECRET}"), "~*", "&*", "+@all"];
    assert_eq!(admin.ask(&user), ["+OK "]);
    assert_eq!(one(&mut admin, &["ACL", "SETUSER", "default", "off"]), "+OK ");
    server
}

/// The reply to one command.
fn one(resp: &mut Resp, words: &[&str]) -> String {
    resp.send(words);
    resp.next()
}

fn log_in(address: &str, user: &str) -> Resp {
    let mut resp = Resp::connect(address);
    assert_eq!(one(&mut resp, &["AUTH", user, SECRET]), "+OK ");
    resp
}

/// Adds a user with the shared test password.
fn add(server: &Server, name: &str, rules: &[&str]) {
    let mut admin = log_in(server.address(), "admin");
    let password = format!(">{SECRET}");
    let words = [&["ACL", "SETUSER", name, "reset", "on", &password], rules].concat();
    assert_eq!(one(&mut admin, &words), "+OK ");
}

fn binary(server: &Server, user: &str) -> Connection {
    let mut connection = server.binary();
    let password = Password(SECRET.as_bytes());
    let auth = Request::Auth { user: user.as_bytes(), password };
    assert_eq!(call(&mut connection, &auth), Reply::Ok);
    connection
}

fn call(connection: &mut Connection, request: &Request<'_>) -> Reply {
    connection.call(RequestHead::default(), request, deadline()).expect("an answer")
}

fn code(reply: &Reply) -> Option<ErrorCode> {
    match reply {
        Reply::Error { code, .. } => Some(*code),
        _ => None,
    }
}

/// Requests after an AUTH wait for its result.
#[test]
fn requests_can_be_pipelined_after_auth() {
    let server = guarded();
    let mut text = server.text();
    text.raw().send(format!("AUTH admin {SECRET}\nSET k v\nGET k\n").as_bytes());
    assert_eq!([text.reply(), text.reply(), text.reply()], ["OK", "OK", "VALUE v"]);
}

#[test]
fn unauthenticated_input_is_limited() {
    let server = guarded();
    let mut raw = server.raw();
    raw.send(b"*2\r\n$4\r\nAUTH\r\n$20000\r\n");
    assert!(raw.line().unwrap().starts_with("-ERR Protocol error: unauthenticated"));
    assert_eq!(raw.line(), None);
    let mut raw = server.raw();
    raw.send(&[b'x'; 20_000]);
    assert!(raw.line().unwrap().starts_with("ERROR LOGIN_REQUIRED "));
    assert_eq!(raw.line(), None);
}

/// Every command of the table with some arguments, as many as it needs.
fn all_commands(admin: &mut Resp) -> Vec<Vec<String>> {
    let reply = one(admin, &["COMMAND", "LIST"]);
    let names: Vec<&str> =
        reply.split(' ').filter(|word| word.starts_with(char::is_alphabetic)).collect();
    assert!(names.len() > 150, "{reply}");
    let mut commands = Vec::new();
    for name in names {
        let info = one(admin, &["COMMAND", "INFO", name]);
        let arity = info.split(' ').find_map(|word| word.strip_prefix(':')?.parse::<i64>().ok());
        let arity = usize::try_from(arity.expect("an arity").abs()).unwrap();
        let mut words: Vec<String> = name.split('|').map(Into::into).collect();
        while words.len() < arity {
            words.push("1".into());
        }
        commands.push(words);
    }
    commands
}

/// The commands that need no permission.
const FOR_ALL: [&str; 4] = ["auth", "hello", "quit", "reset"];

/// Whether any file below a directory has these bytes.
fn holds(directory: &Path, bytes: &[u8]) -> bool {
    fs::read_dir(directory).unwrap().any(|entry| {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => holds(&path, bytes),
            false => fs::read(&path).unwrap().windows(bytes.len()).any(|found| found == bytes),
        }
    })
}

#[test]
fn a_node_can_require_its_own_password() {
    let temporary = tempfile::tempdir().unwrap();
    let file = temporary.path().join("password");
    let write = |text: &str| {
        fs::write(&file, text).unwrap();
        crate::support::tool("chmod", &["600", file.to_str().unwrap()]);
    };
    write("first\n");
    let server = Server::start(&["--require-login", "--password-file", file.to_str().unwrap()]);
    let mut resp = Resp::connect(server.address());
    assert_eq!(one(&mut resp, &["GET", "k"]), "-NOAUTH Authentication required. ");
    assert_eq!(one(&mut resp, &["AUTH", "first"]), "+OK ");
    assert_eq!(one(&mut resp, &["GET", "k"]), "$-1 ");
    write("second\n");
    crate::support::tool("kill", &["-HUP", &server.pid().to_string()]);
    until("the new password", || {
        let mut resp = Resp::connect(server.address());
        (one(&mut resp, &["AUTH", "second"]) == "+OK ").then_some(())
    });
    let mut resp = Resp::connect(server.address());
    assert!(one(&mut resp, &["AUTH", "first"]).starts_with("-WRONGPASS "));
}

#[test]
fn the_command_line_creates_users() {
    let server = Server::start(&[]);
    let temporary = tempfile::tempdir().unwrap();
    let file = temporary.path().join("password");
    fs::write(&file, SECRET).unwrap();
    let run = |arguments: &[&str]| {
        let servers = ["--servers", server.address()];
        let mut command = kvorum();
        command.args(&arguments[..2]).args(servers).args(&arguments[2..]);
        let output = command.run();
        let printed = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8(printed).unwrap())
    };
    let file = file.to_str().unwrap();
    let add = ["user", "add", "ada", "--read", "a*", "--new-password-file", file];
    assert_eq!(run(&add), (Some(0), "ada can log in\n".into()));
    assert_eq!(run(&add).0, Some(1));
    let mut ada = log_in(server.address(), "ada");
    assert_eq!(one(&mut ada, &["GET", "a1"]), "$-1 ");
    assert!(one(&mut ada, &["SET", "a1", "x"]).starts_with("-NOPERM "));
    assert_eq!(run(&["user", "set", "ada", "+set", "~b"]).0, Some(0));
    assert_eq!(one(&mut ada, &["SET", "b", "x"]), "+OK ");
    // Otherwise the command would send unintended rules to the default servers.
    let (code, printed) = run(&["user", "set", "ada", "-get", "--servers", "127.0.0.1:1"]);
    assert!(
        code == Some(2) && printed.contains("--servers: flags must come before the user name"),
        "{printed}"
    );
    let (_, listed) = run(&["user", "list"]);
    assert!(listed.contains("ada on #... %R~a* ~b resetchannels +@all -@write"), "{listed}");
    assert_eq!(run(&["user", "remove", "ada"]).0, Some(0));
    assert_eq!(run(&["user", "remove", "ada"]), (Some(1), "NOT_FOUND\n".into()));
}

#[test]
fn redis_cli_authenticates() {
    let server = guarded();
    let port = server.address().rsplit_once(':').unwrap().1;
    let ask = |password: &str| {
        let mut command = Command::new("redis-cli");
        let output = command
            .args(["-h", "127.0.0.1", "-p", port, "--user", "admin", "--pass", password])
            .args(["--no-auth-warning", "ACL", "WHOAMI"])
            .run();
        String::from_utf8(output.stdout).unwrap()
    };
    assert_eq!(ask(SECRET), "admin\n");
    assert!(ask("wrong").contains("NOAUTH"));
}

#[test]
fn a_change_of_permissions_applies_to_the_rest_of_its_pipeline() {
    let cluster = Cluster::start_with(1, 1, &[]);
    for id in [1, 2] {
        let mut client = Resp::connect(cluster.address(id));
        let user = format!("user{id}");
        one(&mut client, &["ACL", "SETUSER", &user, "on", "nopass", "~*", "+@all"]);
        assert_eq!(one(&mut client, &["AUTH", &user, "any"]), "+OK ");
        for (rule, reply) in [("-set", "-NOPERM "), ("+set", "+OK ")] {
            client.send(&["ACL", "SETUSER", &user, rule]);
            client.send(&["SET", "k", "v"]);
            assert_eq!(client.next(), "+OK ");
            assert!(client.next().starts_with(reply), "after {rule} at node {id}");
        }
    }
}

#[test]
fn each_command_after_a_write_in_a_pipeline_is_authorized() {
    let cluster = Cluster::start_with(1, 0, &[]);
    let mut client = Resp::connect(cluster.address(1));
    one(&mut client, &["ACL", "SETUSER", "u", "on", "nopass", "~a*", "+@all", "-incr"]);
    assert_eq!(one(&mut client, &["AUTH", "u", "any"]), "+OK ");
    for denied in ["SET b 1", "GET b", "INCR a", "MSET a 2 b 2"] {
        let replies = client.pipeline(&["SET a 0", "SET a 1", denied, "SET aa 1", "GET a"]);
        assert!(replies[2].starts_with("-NOPERM "), "{denied}: {replies:?}");
        assert_eq!(replies[3..], ["+OK ", "$1 1 "], "{denied}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn authentication_is_required_when_the_default_user_is_off() {
        let server = guarded();
        let mut resp = Resp::connect(server.address());
        for words in [&["GET", "k"][..], &["PING"], &["MULTI"], &["ACL", "WHOAMI"], &["INFO"]] {
            assert_eq!(one(&mut resp, words), "-NOAUTH Authentication required. ", "{words:?}");
        }
        assert!(one(&mut resp, &["HELLO", "3"]).starts_with("-NOAUTH HELLO must be called"));
        let wrong = "-WRONGPASS invalid username-password pair or user is disabled. ";
        assert_eq!(one(&mut resp, &["AUTH", "admin", "wrong"]), wrong);
        assert_eq!(one(&mut resp, &["AUTH", "nobody", SECRET]), wrong);
        assert_eq!(one(&mut resp, &["AUTH", "default", ""]), wrong);
        assert_eq!(one(&mut resp, &["HELLO", "3", "AUTH", "admin", "wrong"]), wrong);
        assert!(one(&mut resp, &["HELLO", "3", "AUTH", "admin", SECRET]).starts_with("%7 "));
        assert_eq!(one(&mut resp, &["ACL", "WHOAMI"]), "$5 admin ");
        assert_eq!(one(&mut resp, &["RESET"]), "+RESET ");
        assert_eq!(one(&mut resp, &["GET", "k"]), "-NOAUTH Authentication required. ");

        let mut text = server.text();
        for line in ["GET k", "PING", "STATUS", "HELP", "MEMBERS", "LIST"] {
            assert!(text.ask(line).starts_with("ERROR LOGIN_REQUIRED "), "{line}");
        }
        assert!(text.ask("AUTH admin wrong").starts_with("ERROR DENIED "));
        assert_eq!(text.ask(&format!("auth admin {SECRET}")), "OK");
        assert_eq!(text.ask("PING"), "PONG");

        let mut connection = server.binary();
        let ping = call(&mut connection, &Request::Ping);
        assert_eq!(code(&ping), Some(ErrorCode::LoginRequired));
        let auth = Request::Auth { user: b"admin", password: Password(b"wrong") };
        assert_eq!(code(&call(&mut connection, &auth)), Some(ErrorCode::Denied));
        assert_eq!(call(&mut binary(&server, "admin"), &Request::Ping), Reply::Ok);
    }

    #[test]
    fn every_redis_command_requires_its_permission() {
        let server = guarded();
        add(&server, "nobody", &[]);
        add(
            &server,
            "caller",
            &["~*", "&*", "+multi", "+exec", "+discard", "+eval", "+eval_ro", "+fcall"],
        );
        let mut admin = log_in(server.address(), "admin");
        let library = "#!lua name=lib\nredis.register_function('pass', function(_, args) \
                       return redis.pcall(unpack(args)) end)";
        assert_eq!(one(&mut admin, &["FUNCTION", "LOAD", library]), "$3 lib ");
        let commands = all_commands(&mut admin);
        let (mut unprivileged, mut caller) =
            (log_in(server.address(), "nobody"), log_in(server.address(), "caller"));
        let mut passed = Vec::new();
        for words in &commands {
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            let finds_groups = matches!(words[..], ["shard", "map" | "slots" | "aware", ..]);
            if FOR_ALL.contains(&words[0]) || finds_groups {
                continue;
            }
            let is_refused = |reply: &str| {
                reply.starts_with("-NOPERM ")
                    || reply.starts_with("-ERR wrong number of arguments")
                    || reply.starts_with("-ERR unknown subcommand")
            };
            let reply = one(&mut unprivileged, &words);
            if !is_refused(&reply) {
                passed.push(format!("{words:?}: {reply}"));
            }
            if ["multi", "exec", "discard", "eval", "eval_ro", "fcall"].contains(&words[0]) {
                continue;
            }
            one(&mut caller, &["MULTI"]);
            let queued = one(&mut caller, &words);
            let done = one(&mut caller, &["EXEC"]);
            if !is_refused(&queued) || !done.starts_with("-EXECABORT ") {
                passed.push(format!("in MULTI: {words:?}: {queued} {done}"));
            }
            for call in
                [&["EVAL", "return redis.pcall(unpack(ARGV))", "0"][..], &["FCALL", "pass", "0"]]
            {
                let reply = one(&mut caller, &[call, &words].concat());
                let is_refused = reply.starts_with("-ERR The user executing the script can't")
                    || reply.starts_with("-ERR This Redis command is not allowed from script")
                    || reply.starts_with("-ERR Wrong number of args")
                    || reply.starts_with("-ERR Unknown Redis command called from script");
                if !is_refused {
                    passed.push(format!("in {}: {words:?}: {reply}", call[0]));
                }
            }
        }
        assert!(passed.is_empty(), "{}", passed.join("\n"));
    }

    #[test]
    fn every_text_and_binary_request_requires_its_permission() {
        let server = guarded();
        add(&server, "nobody", &[]);
        let mut text = server.text();
        assert_eq!(text.ask(&format!("AUTH nobody {SECRET}")), "OK");
        for line in [
            "GET k",
            "SET k v",
            "DELETE k",
            "SETEX k 5 v",
            "EXPIRE k 5",
            "PERSIST k",
            "TTL k",
            "INCR k",
            "VERSION k",
            "CAS k 0 v",
            "LIST k",
            "WATCH k",
            "TRANSFER",
            "MEMBER remove 9",
            "STATUS",
            "SNAPSHOT",
            "PING",
        ] {
            assert!(text.ask(line).starts_with("ERROR DENIED "), "{line}");
        }
        let mut scratch = [const { Vec::new() }; 6];
        let [keys, pairs, call_, look, transaction, checks] = &mut scratch;
        let limits = Limits::default();
        let keys = KeyList::encode([&b"k"[..]].into_iter(), &limits, keys).unwrap();
        let pairs = PairList::encode([(&b"k"[..], &b"v"[..])].into_iter(), &limits, pairs).unwrap();
        Call::encode(0, [&b"INCR"[..], b"k"].into_iter(), call_);
        Call::encode(0, [&b"INFO"[..]].into_iter(), look);
        let mut builder = TransactionBuilder::default();
        builder.otherwise(0, [&b"GET"[..], b"k"].into_iter());
        builder.encode(transaction);
        let mut builder = TransactionBuilder::default();
        let expected = kvorum_protocol::command::Expected::Exists(true);
        builder.check(&kvorum_protocol::command::Check { database: 0, key: b"k", expected });
        builder.encode(checks);
        let transaction = Transaction::decode(transaction).unwrap();
        let checks = Transaction::decode(checks).unwrap();
        let write = |op| Request::Write(Write::new(op));
        let whole = Watch { database: 0, prefix: b"k", is_whole_key: true, from: None };
        let part = SnapshotRead { index: LogIndex(0), offset: 0, bytes_max: 1 };
        let mut connection = binary(&server, "nobody");
        for request in [
            write(Op::Set { key: b"k", value: b"v" }),
            write(Op::Delete { key: b"k" }),
            write(Op::SetMany(pairs)),
            write(Op::DeleteMany(keys)),
            write(Op::Call(Call::written(call_))),
            write(Op::Transaction(transaction)),
            Request::Read(Read::Get(b"k")),
            Request::Read(Read::GetMany(keys)),
            Request::Read(Read::Exists(keys)),
            Request::Read(Read::Length(b"k")),
            Request::Read(Read::Call(Call::written(look))),
            Request::Read(Read::Transaction(checks)),
            Request::Ping,
            Request::Status,
            Request::Transfer { to: None },
            Request::Snapshot,
            Request::SnapshotRead(part),
            Request::ChangeMembers { change: "remove 9", base: None },
            Request::Watch(whole),
            Request::Watch(Watch { is_whole_key: false, ..whole }),
        ] {
            let reply = call(&mut connection, &request);
            assert_eq!(code(&reply), Some(ErrorCode::Denied), "{request:?}: {reply:?}");
        }
        // Every authenticated client must be able to find the leader.
        std::assert_matches!(call(&mut connection, &Request::Members), Reply::Members(_));
    }

    #[test]
    fn a_script_has_the_permissions_of_its_caller() {
        let server = guarded();
        add(&server, "ada", &["~a*", "+@all", "-del"]);
        let mut ada = log_in(server.address(), "ada");
        let script = "return redis.call(unpack(ARGV))";
        assert_eq!(one(&mut ada, &["EVAL", script, "0", "SET", "a1", "x"]), "+OK ");
        assert_eq!(one(&mut ada, &["EVAL_RO", script, "0", "GET", "a1"]), "$1 x ");
        for call in [["GET", "b"], ["DEL", "a1"]] {
            for eval in ["EVAL", "EVAL_RO"] {
                let reply = one(&mut ada, &[&[eval, script, "0"], &call[..]].concat());
                assert!(reply.starts_with("-ERR The user executing the script can't"), "{reply}");
            }
        }
        one(&mut ada, &["MULTI"]);
        one(&mut ada, &["EVAL", script, "0", "GET", "b"]);
        one(&mut ada, &["EVAL", script, "0", "GET", "a1"]);
        let reply = one(&mut ada, &["EXEC"]);
        assert!(reply.starts_with("*2 -ERR The user") && reply.ends_with("$1 x "), "{reply}");
    }

    #[test]
    fn user_changes_apply_to_open_connections() {
        let server = guarded();
        add(&server, "ada", &["~*", "+@all"]);
        let (mut admin, mut ada) =
            (log_in(server.address(), "admin"), log_in(server.address(), "ada"));
        assert_eq!(one(&mut ada, &["GET", "k"]), "$-1 ");
        one(&mut admin, &["ACL", "SETUSER", "ada", "-get"]);
        assert!(one(&mut ada, &["GET", "k"]).starts_with("-NOPERM "));
        one(&mut admin, &["ACL", "SETUSER", "ada", "off"]);
        assert_eq!(ada.try_next(), None, "a user that is off loses its connections");
        one(&mut admin, &["ACL", "SETUSER", "ada", "on"]);
        let mut ada = log_in(server.address(), "ada");
        assert_eq!(one(&mut admin, &["ACL", "DELUSER", "ada"]), ":1 ");
        assert_eq!(ada.try_next(), None);
        let reply = one(&mut admin, &["ACL", "SETUSER", "admin", "off"]);
        assert!(reply.starts_with("-ERR nobody could change users any more"), "{reply}");
        let reply = one(&mut admin, &["ACL", "DELUSER", "admin"]);
        assert!(reply.starts_with("-ERR nobody could change users any more"), "{reply}");
    }

    #[test]
    fn users_outlive_restarts_and_no_file_has_a_password() {
        let mut server = guarded();
        add(&server, "ada", &["~*", "+@all"]);
        let mut admin = log_in(server.address(), "admin");
        one(&mut admin, &["CONFIG", "SET", "slowlog-log-slower-than", "0"]);
        one(&mut admin, &["ACL", "DRYRUN", "ada", "GET", "k"]);
        let before = one(&mut admin, &["ACL", "LIST"]);
        assert!(before.contains("#$argon2id$v=19$") && !before.contains(SECRET), "{before}");
        assert!(!one(&mut admin, &["SLOWLOG", "GET"]).contains(SECRET));
        assert_eq!(one(&mut admin, &["DBSIZE"]), ":0 ");
        assert_eq!(server.text().ask("STATUS").split(' ').next(), Some("ERROR"));
        let mut text = server.text();
        text.ask(&format!("AUTH admin {SECRET}"));
        assert!(text.ask("SNAPSHOT").starts_with("SNAPSHOT index="));
        assert!(holds(server.data(), b"$argon2id$") && !holds(server.data(), SECRET.as_bytes()));
        server.kill();
        server.start_again();
        assert_eq!(one(&mut log_in(server.address(), "admin"), &["ACL", "LIST"]), before);
    }

    #[test]
    fn a_user_change_applies_on_all_members() {
        let mut cluster = Cluster::start(3);
        let leader = cluster.leader();
        let mut admin = Resp::connect(cluster.address(leader));
        let password = format!(">{SECRET}");
        let user = ["ACL", "SETUSER", "ada", "on", &password, "~a", "+get", "+eval"];
        assert_eq!(one(&mut admin, &user), "+OK ");
        for id in 1..=3 {
            let mut ada = log_in(cluster.address(id), "ada");
            assert!(one(&mut ada, &["GET", "b"]).starts_with("-NOPERM "), "node {id}");
        }
        cluster.kill(leader);
        let leader = cluster.leader();
        let mut ada = log_in(cluster.address(leader), "ada");
        let reply = one(&mut ada, &["EVAL", "return redis.call('get', 'b')", "0"]);
        assert!(reply.starts_with("-ERR The user executing the script can't"), "{reply}");
    }
}
