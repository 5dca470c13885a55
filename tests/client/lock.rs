//! `kvorum lock`: commands that run on one machine at a time.

use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;

use kvorum::client::{Client, Options, Value};
use rustix::process::{Pid, Signal, kill_process};

use crate::support::process::{Process, Run as _};
use crate::support::server::{Server, kvorum};
use crate::support::terminal::Terminal;
use crate::support::until;

/// Builds a command that runs a shell script under the lock `job`. `$1` is the kvorum binary, and
/// `$2` is the server's address.
fn locked(server: &Server, flags: &[&str], script: &str) -> Command {
    let mut command = kvorum();
    let binary = command.get_program().to_owned();
    command.args(["lock", "--servers", server.address()]).args(flags);
    command.args(["job", "--", "sh", "-c", script, "sh"]).arg(binary).arg(server.address());
    command
}

/// Starts a command, and waits for its first line.
fn start(mut command: Command) -> (Process, String) {
    let mut child = Process::start(&mut command);
    let line = child.line().trim().to_owned();
    (child, line)
}

#[test]
fn a_command_gets_its_lock_in_the_environment_and_excludes_others() {
    let server = Server::start(&[]);
    let script = "echo $KVORUM_LOCK_NAME $KVORUM_LOCK_TOKEN; read line; exit 3";
    let (mut child, line) = start(locked(&server, &[], script));
    let client = Client::connect([server.address()], Options::default()).unwrap();
    let holder = client.elected("job").unwrap().unwrap();
    assert_eq!(line, format!("job {}", holder.version));

    let refused = locked(&server, &["--wait", "0"], "echo no").run();
    let words = String::from_utf8(refused.stderr).unwrap();
    assert_eq!((refused.status.code(), refused.stdout), (Some(1), Vec::new()));
    assert_eq!(words, format!("LOCKED by {}\n", String::from_utf8(holder.value).unwrap()));

    child.send("go on\n");
    assert_eq!(child.wait().code(), Some(3));
    let next = locked(&server, &[], "\"$1\" set --servers \"$2\" --if-locked k v");
    let next = { next }.run();
    assert_eq!((next.status.code(), &next.stdout[..]), (Some(0), &b"OK\n"[..]), "{next:?}");
    assert!(client.elected("job").unwrap().is_none(), "it is released");
}

#[test]
fn signals_and_the_exit_code_are_forwarded() {
    let server = Server::start(&[]);
    let script = "trap 'echo trapped; exit 5' USR1; echo ready; while :; do sleep 0.05; done";
    let (mut child, _) = start(locked(&server, &[], script));
    child.signal(Signal::USR1);
    assert_eq!((child.line().as_str(), child.wait().code()), ("trapped", Some(5)));
    let (mut child, ..) = start(locked(&server, &[], "echo ready; exec sleep 60"));
    child.signal(Signal::TERM);
    assert_eq!(child.wait().code(), Some(128 + 15));
}

/// Later waiters must not have to wait for its lease to expire.
#[test]
fn a_terminated_waiter_leaves_the_queue() {
    let server = Server::start(&[]);
    let client = Client::connect([server.address()], Options::default()).unwrap();
    let first = client.lock("job").unwrap();
    let mut waiting = Process::start(&mut locked(&server, &["--ttl", "1h"], "echo no"));
    let waits = || {
        // Its lease is one of the next entries.
        let mut ids = first.token().0 + 1..first.token().0 + 20;
        let info = |id: u64| client.command(&["LEASE", "INFO", &id.to_string()]).unwrap();
        ids.any(|id| info(id) != Value::Null)
    };
    until("it waits", || waits().then_some(()));
    waiting.signal(Signal::TERM);
    assert_eq!(waiting.wait().signal(), Some(15));
    assert!(!waits());
}

#[test]
fn a_command_that_cannot_start_is_reported() {
    let server = Server::start(&[]);
    let mut command = kvorum();
    command.args(["lock", "--servers", server.address(), "job", "--", "/no/such/command"]);
    let output = command.run();
    let words = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{words}");
    assert!(words.contains("/no/such/command"), "{words}");
}

/// Starts a child that ignores SIGTERM and another one in a process group of its own, and prints
/// their ids. The shell itself exits with 0 on SIGTERM.
pub(super) const WITH_CHILDREN: &str = "
    trap '' TERM; sleep 600 & first=$!; trap 'exit 0' TERM
    timeout 600 sh -c \"echo $first \\$\\$; exec sleep 600\" & wait";

/// Whether any of the processes in a line of ids is running.
pub(super) fn any_runs(ids: &str) -> bool {
    assert!(!ids.is_empty());
    ids.split(' ').any(|id| {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", id.parse::<u32>().unwrap()));
        stat.is_ok_and(|stat| !stat.contains(") Z "))
    })
}

fn connect(server: &Server) -> Client {
    Client::connect([server.address()], Options::default()).unwrap()
}

#[track_caller]
fn assert_lost(mut child: Process, cause: &str) {
    let output = child.output();
    let words = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code().is_some_and(|code| code != 0), "{}: {words}", output.status);
    assert!(words.contains(&format!("the lock job is lost because {cause}")), "{words}");
}

#[test]
fn sigterm_ends_all_processes_before_the_lock_is_released() {
    let server = Server::start(&[]);
    let (mut child, ids) = start(locked(&server, &["--grace", "300ms"], WITH_CHILDREN));
    child.signal(Signal::TERM);
    let _next = connect(&server).lock("job").unwrap();
    assert!(!any_runs(&ids));
    assert_eq!(child.wait().code(), Some(0));
}

#[test]
fn the_lock_is_held_for_background_children_but_not_for_daemons() {
    let server = Server::start(&[]);
    // `cat` ends when the test closes its pipe.
    let script = "exec 3<&0; timeout 600 cat <&3 & echo $$ $!; exit 4";
    let (mut child, ids) = start(locked(&server, &[], script));
    until("the shell exits", || (!any_runs(ids.split(' ').next().unwrap())).then_some(()));
    assert!(connect(&server).try_lock("job").unwrap().is_none());
    child.close_stdin();
    assert_eq!(child.wait().code(), Some(4));

    let script = "exec 3<&0; setsid cat <&3 & echo $!";
    let (mut child, daemon) = start(locked(&server, &[], script));
    assert!(child.wait().success() && any_runs(&daemon));
}

#[test]
fn all_processes_die_when_kvorum_lock_or_its_supervisor_is_killed() {
    let server = Server::start(&[]);
    let script = format!("echo $PPID; {WITH_CHILDREN}");
    let (mut child, supervisor) = start(locked(&server, &[], &script));
    let ids = child.line();
    kill_process(Pid::from_raw(supervisor.parse().unwrap()).unwrap(), Signal::KILL).unwrap();
    assert_eq!((child.wait().code(), any_runs(&ids)), (Some(1), false));

    let (mut child, ids) = start(locked(&server, &["--ttl", "1h"], WITH_CHILDREN));
    child.signal(Signal::KILL);
    child.wait();
    until("the processes die", || (!any_runs(&ids)).then_some(()));
}

#[test]
fn a_lost_lock_kills_all_processes_and_fails() {
    let server = Server::start(&[]);
    let flags = ["--ttl", "3s", "--grace", "1h"];
    let (child, ids) = start(locked(&server, &flags, WITH_CHILDREN));
    server.pause();
    assert_lost(child, "it could not be renewed");
    assert!(!any_runs(&ids));
}

#[test]
fn a_lock_whose_key_is_removed_is_lost() {
    let server = Server::start(&[]);
    let flags = ["--ttl", "1h", "--grace", "1h"];
    let (child, ids) = start(locked(&server, &flags, WITH_CHILDREN));
    connect(&server).command(&["FLUSHALL"]).unwrap();
    assert_lost(child, "its key was removed");
    assert!(!any_runs(&ids));
}

#[test]
fn the_command_of_a_stopped_holder_is_killed() {
    let server = Server::start(&[]);
    let (child, ids) = start(locked(&server, &["--ttl", "3s"], WITH_CHILDREN));
    child.signal(Signal::STOP);
    until("the processes die", || (!any_runs(&ids)).then_some(()));
    child.signal(Signal::CONT);
    assert_lost(child, "it could not be renewed");
}

#[test]
fn a_stale_token_cannot_write() {
    let server = Server::start(&[]);
    let client = connect(&server);
    let stale = client.lock("job").unwrap().token();
    let _next = client.lock("job").unwrap();
    let mut late = kvorum();
    late.args(["set", "--servers", server.address(), "--if-locked", "k", "late"]);
    late.env("KVORUM_LOCK_NAME", "job").env("KVORUM_LOCK_TOKEN", stale.to_string());
    let output = late.run();
    assert_eq!((output.status.code(), &output.stderr[..]), (Some(1), &b"LOCKED\n"[..]));
}

#[test]
fn a_guarded_write_that_the_server_rejects_is_a_failure() {
    let server = Server::start(&[]);
    let program = kvorum().get_program().to_str().unwrap().to_owned();
    let address = server.address();
    let script = format!("{program} set --servers {address} --if-locked --ttl 106751991167d k v");
    let output = locked(&server, &[], &script).run();
    assert!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
    assert_eq!(server.text().ask("GET k"), "NOT_FOUND");
}

#[test]
fn hold_at_least_keeps_the_lock_after_the_command() {
    let server = Server::start(&[]);
    let (mut child, ids) =
        start(locked(&server, &["--hold-at-least", "1h"], "echo $$ $PPID; exit 3"));
    until("the command and its supervisor exit", || (!any_runs(&ids)).then_some(()));
    let second = locked(&server, &["--wait", "0"], "true").run();
    assert!(second.stderr.starts_with(b"LOCKED by"), "{second:?}");
    child.signal(Signal::TERM);
    assert_eq!(child.wait().code(), Some(3));
    let mut third = locked(&server, &["--wait", "0", "--hold-at-least", "50ms"], "true");
    assert!(third.run().status.success());
}

#[test]
fn a_lock_that_is_lost_after_the_command_but_within_hold_at_least_is_a_failure() {
    let server = Server::start(&[]);
    let (mut child, ids) =
        start(locked(&server, &["--ttl", "5s", "--hold-at-least", "8s"], "echo $$ $PPID"));
    until("the command and its supervisor exit", || (!any_runs(&ids)).then_some(()));
    assert_eq!(server.text().ask("DELETE job"), "OK");
    assert_eq!(child.wait().code(), Some(1));
}

#[test]
fn an_interactive_command_gets_the_terminal_and_job_control() {
    let server = Server::start(&[]);
    let mut shell = Command::new("setsid");
    shell.args(["--ctty", "--wait", "bash", "--norc", "--noediting", "+o", "history", "-i"]);
    shell.env("KV", kvorum().get_program()).env("KVORUM_SERVERS", server.address());
    shell.env("PS1", "prompt> ").env("LC_ALL", "C");
    let mut terminal = Terminal::start(&mut shell);
    let mut type_until = |keys: &str, expected: &str| {
        terminal.press(keys);
        terminal.expect(expected);
    };
    type_until("", "prompt> ");
    // In a pipeline the command gets the terminal only when it reads from it.
    for pipe in ["", "| cat"] {
        let script = "while read line; do echo got-$line; done";
        type_until(&format!("$KV lock --ttl 1h job -- sh -c '{script}' {pipe}\none\n"), "got-one");
        type_until("\x1a", "Stopped");
        type_until("fg\ntwo\n", "got-two");
        type_until("\x03", "prompt> ");
    }
    // A script without job control gets the terminal back.
    let script = "$KV lock job -- head -n 1; read line; echo then-$line";
    type_until(&format!("sh -c '{script}'\nthree\nfour\n"), "then-four");
}
