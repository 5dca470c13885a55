//! Black-box tests of `kvorum watch`.

use std::os::unix::process::ExitStatusExt as _;

use rustix::process::Signal;

use crate::lock::{WITH_CHILDREN, any_runs};
use crate::support::process::Process;
use crate::support::resp::Resp;
use crate::support::server::{Server, kvorum};
use crate::support::until;

/// Watches the prefix `a:` from the start of the history.
fn watch(server: &Server, arguments: &[&str]) -> Process {
    let watch = ["watch", "--servers", server.address(), "--from", "0", "a:"];
    Process::start(kvorum().args(watch).args(arguments))
}

fn without_versions(watch: &mut Process) -> impl Iterator<Item = String> {
    watch.stdout.by_ref().map(|line| line.replace(|letter: char| letter.is_ascii_digit(), ""))
}

#[test]
fn watch_prints_changes_and_hands_them_to_a_command() {
    let server = Server::start(&[]);
    let mut writer = server.text();
    writer.ask("SET a:1 before");
    let mut printed = watch(&server, &[]);
    let command = r#"echo "$WATCH_KIND $WATCH_KEY $WATCH_VALUE" "$(wc -c)"; exit 3"#;
    let mut echoed = watch(&server, &["--", "sh", "-c", command]);
    assert_eq!(printed.line(), "RESET");
    assert!(printed.line().ends_with(" a:1 before"));
    assert_eq!(echoed.line(), "reset   0");
    assert_eq!(echoed.line(), "set a:1 before 6");
    writer.ask("SET a:1 two words");
    writer.ask("SET b:1 x");
    writer.ask("DELETE a:1");
    assert!(printed.line().ends_with(" a:1 two words"));
    assert!(printed.line().starts_with("DELETE "));
    assert_eq!(echoed.line(), "set a:1 two words 9");
    assert_eq!(echoed.line(), "deleted a:1  0");
}

#[test]
fn no_process_of_a_command_outlives_the_watch() {
    let server = Server::start(&[]);
    server.text().ask("SET a 1");
    // The first run leaves a child behind, which does not delay the second run.
    let script = format!(
        "if [ $WATCH_KIND = reset ]; then sleep 600 & printf '%s ' $!; exit; fi; {WITH_CHILDREN}"
    );
    for signal in [Signal::TERM, Signal::KILL] {
        let mut command = kvorum();
        command.args(["watch", "--servers", server.address(), "--from", "0", "--grace", "300ms"]);
        let mut watch = Process::start(command.args(["a", "--", "sh", "-c", &script]));
        let ids = watch.line();
        assert_eq!(watch.stop(signal).signal(), Some(signal.as_raw()));
        assert!(signal == Signal::KILL || !any_runs(&ids));
        until("the processes die", || (!any_runs(&ids)).then_some(()));
    }
}

#[test]
fn watch_reports_collections_only_with_all_types() {
    let server = Server::start(&[]);
    let mut writer = Resp::connect(server.address());
    writer.ask(&["HSET", "a:hash", "field", "1"]);
    writer.ask(&["SET", "a:string", "one"]);
    let command = r#"echo "$WATCH_KIND $WATCH_KEY $WATCH_TYPE/$WATCH_VALUE""#;
    let flags: [&[&str]; 4] = [
        &[],
        &["--all-types"],
        &["--all-types", "--json"],
        &["--all-types", "--", "sh", "-c", command],
    ];
    let mut watches = flags.map(|flags| watch(&server, flags));
    let [mut strings, mut all, mut json, mut echoed] = watches.each_mut().map(without_versions);
    assert!(strings.by_ref().take(2).eq(["RESET", "SET  a:string one"]));
    assert!(all.by_ref().take(3).eq(["RESET", "CHANGED  a:hash hash", "SET  a:string one"]));
    assert!(json.nth(1).unwrap().contains(r#""type":"hash""#));
    assert_eq!(echoed.nth(1).unwrap(), "changed a:hash hash/");
    let script = "redis.call('SET', 'a:string', 'two') redis.call('RPUSH', 'a:list', 'x')";
    writer.ask(&["EVAL", script, "0"]);
    assert_eq!(strings.next().unwrap(), "SET  a:string two");
    writer.ask(&["LPOP", "a:list"]);
    writer.ask(&["DEL", "a:string"]);
    assert_eq!(strings.next().unwrap(), "DELETE  a:string");
    let changes =
        ["CHANGED  a:list list", "SET  a:string two", "DELETE  a:list", "DELETE  a:string"];
    assert!(all.take(4).eq(changes));
}
