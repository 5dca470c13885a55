//! Black-box tests of `kvorum watch`.

use std::io::{BufRead as _, BufReader};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::lock::{WITH_CHILDREN, any_runs};
use crate::support::child::end_of;
use crate::support::resp::Resp;
use crate::support::server::{Server, kvorum};
use crate::support::until;

/// A program that does not end by itself.
struct Killed(Child);

impl Drop for Killed {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn watch_prints_changes_and_hands_them_to_a_command() {
    let server = Server::start(&[]);
    let mut writer = server.text();
    writer.ask("SET a:1 before");
    let watch = |words: &[&str]| {
        let mut child = kvorum()
            .args(["watch", "--servers", server.address(), "--from", "0", "a:"])
            .args(words)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        (Killed(child), lines.map(Result::unwrap))
    };
    let (_printing, mut printed) = watch(&[]);
    let command = r#"echo "$WATCH_KIND $WATCH_KEY $WATCH_VALUE" "$(wc -c)"; exit 3"#;
    let (_running, mut told) = watch(&["--", "sh", "-c", command]);
    assert_eq!(printed.next().as_deref(), Some("RESET"));
    assert!(printed.next().unwrap().ends_with(" a:1 before"));
    assert_eq!(told.next().as_deref(), Some("reset   0"));
    assert_eq!(told.next().as_deref(), Some("set a:1 before 6"));
    writer.ask("SET a:1 two words");
    writer.ask("SET b:1 x");
    writer.ask("DELETE a:1");
    assert!(printed.next().unwrap().ends_with(" a:1 two words"));
    assert!(printed.next().unwrap().starts_with("DELETE "));
    assert_eq!(told.next().as_deref(), Some("set a:1 two words 9"));
    assert_eq!(told.next().as_deref(), Some("deleted a:1  0"));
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
        command.args(["a", "--", "sh", "-c", &script]).stdout(Stdio::piped());
        let mut watch = Killed(command.spawn().unwrap());
        let ids = BufReader::new(watch.0.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        kill_process(Pid::from_child(&watch.0), signal).unwrap();
        assert_eq!(end_of(&mut watch.0).signal(), Some(signal.as_raw()));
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
    let watch = |words: &[&str]| {
        let mut watch = kvorum();
        watch.args(["watch", "--servers", server.address(), "--from", "0", "a:"]).args(words);
        let mut child = watch.stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        // Leave out the versions.
        let lines = lines.map(|line| line.replace(|letter: char| letter.is_ascii_digit(), ""));
        (Killed(child), lines)
    };
    let (_strings, mut strings) = watch(&[]);
    let (_all, mut all) = watch(&["--all-types"]);
    let (_json, mut json) = watch(&["--all-types", "--json"]);
    let command = r#"echo "$WATCH_KIND $WATCH_KEY $WATCH_TYPE/$WATCH_VALUE""#;
    let (_running, mut told) = watch(&["--all-types", "--", "sh", "-c", command]);
    assert!(strings.by_ref().take(2).eq(["RESET", "SET  a:string one"]));
    assert!(all.by_ref().take(3).eq(["RESET", "CHANGED  a:hash hash", "SET  a:string one"]));
    assert!(json.nth(1).unwrap().contains(r#""type":"hash""#));
    assert_eq!(told.nth(1).unwrap(), "changed a:hash hash/");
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
