//! The one-shot commands and the prompt in other databases than 0.

use std::process::Command;

use crate::support::process::{Process, Run as _};
use crate::support::resp::Resp;
use crate::support::server::{Server, kvorum};
use crate::support::store::Store;

/// Returns standard output followed by standard error, after `[CODE] ` if the command fails.
fn text_of(command: &mut Command, input: &str) -> String {
    let output = command.run_with_input(input);
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    match output.status.code().unwrap() {
        0 => text.trim_end().to_owned(),
        code => format!("[{code}] {}", text.trim_end()),
    }
}

fn command(servers: &str, line: &str) -> Command {
    let mut command = kvorum();
    command.env("KVORUM_SERVERS", servers).args(line.split(' '));
    command
}

fn run(servers: &str, line: &str) -> String {
    text_of(&mut command(servers, line), "")
}

/// Runs every command on keys with `-n 3`.
fn use_database_3(servers: &str) {
    for (line, expected) in [
        ("set a one", "OK"),
        ("get a", "one"),
        ("get nobody", "[1] NOT_FOUND"),
        ("set --ttl 1h b two", "OK"),
        ("expire b never", "OK"),
        ("ttl b", "none"),
        ("incr c 5", "5"),
        ("list", "a\nb\nc"),
        ("keys [ab]", "a\nb"),
        ("list --values c", r#"{"key":"c","value":"5"}"#),
        ("cli RPUSH list x", "VALUE 1"),
        ("cli GET a", "VALUE one"),
        ("delete b", "OK"),
        ("delete b", "[1] NOT_FOUND"),
        ("delete --prefix c", "OK 1"),
        ("lock --wait 0 job -- echo held", "held"),
    ] {
        assert_eq!(run(servers, &format!("-n 3 {line}")), expected, "{line}");
    }
    let wrong_type = run(servers, "get -n 3 list");
    assert!(wrong_type.starts_with("[2] ") && wrong_type.contains("WRONGTYPE"), "{wrong_type}");
    let version = run(servers, "get -n 3 --version a");
    let version = version.strip_suffix(" one").unwrap();
    assert_eq!(run(servers, &format!("set -n 3 --if-version {version} a two")), "OK");
}

#[test]
fn a_user_of_one_database_can_run_every_command_on_keys() {
    let server = Server::start(&[]);
    let address = server.address();
    let mut admin = Resp::connect(address);
    admin.ask(&["ACL", "SETUSER", "app", "on", ">pw", "~*", "+@all", "db=3"]);
    let url = format!("redis://app:pw@{address}");
    use_database_3(&url);
    assert_eq!(run(address, "list"), "");
    assert!(run(&url, "get a").starts_with("[1] "));
    assert_eq!(run(&format!("{url}/3"), "get a"), "two");
    assert_eq!(text_of(command(&url, "get a").env("KVORUM_DATABASE", "3"), ""), "two");
    let mut named = command(&format!("redis://{address}/0"), "get a");
    assert_eq!(text_of(named.env("KVORUM_DATABASE", "3"), ""), "[1] NOT_FOUND");
    admin.ask(&["ACL", "SETUSER", "reader", "on", ">pw", "~*", "+get", "+@connection"]);
    let reader = format!("redis://reader:pw@{address}/3");
    assert_eq!([run(&reader, "get a"), run(&reader, "cli GET a")], ["two", "VALUE two"]);
    assert_eq!(run(&format!("redis://{address}/3"), "get -n 0 a"), "[1] NOT_FOUND");
    for (servers, line, reason) in [
        (address, "get -n 16 a", "from 0 to 15"),
        (&format!("{url}/x"), "get a", "from 0 to 15"),
        (&format!("{url}/3"), "import -", "cannot select a database"),
    ] {
        let text = run(servers, line);
        assert!(text.starts_with("[2] ") && text.contains(reason), "{text}");
    }
}

#[test]
fn a_database_covers_all_groups_of_a_store() {
    let store = Store::start(&[1, 1]);
    store.balance();
    use_database_3(&store.root().servers());
    assert_eq!(run(&store.root().servers(), "list"), "");
}

#[test]
fn the_prompt_selects_a_database() {
    let server = Server::start(&[]);
    let lines = "SET k zero\nSELECT 2\nGET k\nSET k two\nSETEX t 100 v\nPERSIST t\nLIST\n\
                 DELETE t\nSELECT 0\nGET k\nselect 2\nGET k\n";
    let replies = text_of(&mut command(server.address(), "cli"), lines);
    let replies = Vec::from_iter(replies.lines().filter(|line| !line.starts_with("KEYS")));
    let expected = "OK,OK,NOT_FOUND,OK,OK,OK,OK,OK,VALUE zero,OK,VALUE two";
    assert_eq!(replies.join(","), expected);
    assert!(run(server.address(), "cli SELECT 16").contains("from 0 to 15"));
}

#[test]
fn a_watch_and_a_lock_stay_in_their_database() {
    let server = Server::start(&[]);
    let address = server.address();
    let program = kvorum().get_program().to_str().unwrap().to_owned();
    run(address, "set -n 3 k before");
    let handler = format!("watch -n 3 --from 0 k -- {program} get k");
    let mut watch = Process::start(&mut command(address, &handler));
    assert_eq!([watch.line(), watch.line()], ["before", "before"]);
    run(address, "set k elsewhere");
    run(address, "set -n 3 k after");
    assert_eq!(watch.line(), "after");

    let locked = |line: &str| run(address, &format!("lock -n 3 job -- {program} {line}"));
    assert_eq!(locked("set -n 3 --if-locked x v"), "OK");
    assert!(locked("set --if-locked x v").contains("add --database 3"));
    assert_eq!(locked("lock --wait 0 job -- echo other"), "other");
    assert!(locked("lock -n 3 --wait 0 job -- true").contains("LOCKED"));
}
