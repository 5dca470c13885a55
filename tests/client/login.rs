//! Authentication from the library and the command line, and its error messages.

use std::fs;
use std::process::Command;
use std::time::Instant;

use kvorum::client::{Cause, Client, ErrorKind, Login, Options, PipelineOptions};
use rustix::process::Signal;

use crate::support::client::Text;
use crate::support::cluster::Cluster;
use crate::support::process::{Process, Run as _};
use crate::support::server::{Server, kvorum};
use crate::support::terminal::Terminal;
use crate::support::{PATIENCE, until};

const PASSWORD: &str = "open sesame";

/// Returns a password file and its temporary directory.
fn password_file() -> (tempfile::TempDir, String) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("password");
    fs::write(&path, format!("{PASSWORD}\n")).unwrap();
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    fs::set_permissions(&path, mode).unwrap();
    let word = path.to_str().unwrap().to_owned();
    (directory, word)
}

fn options(password: &str) -> Options {
    let login = Some(Login::new("default", password));
    Options { timeout: PATIENCE, login, ..Options::default() }
}

#[test]
fn a_client_authenticates_at_each_new_leader() {
    let (_directory, file) = password_file();
    let mut cluster = Cluster::prepare(3, 0, &["--password-file", &file]);
    (1..=3).for_each(|id| cluster.start_node(id));
    let servers = cluster.servers();
    let client =
        until("a server answers", || Client::connect(servers.split(','), options(PASSWORD)).ok());
    let mut pipeline = client.pipeline(PipelineOptions::default()).unwrap();
    for round in 1..=3 {
        assert_eq!(client.incr("rounds", 1).unwrap(), round);
        let leader = until("there is a leader", || client.members().ok()?.leader);
        cluster.kill(leader.0.into());
        let ticket = pipeline.set(b"k", b"v").unwrap();
        pipeline.wait(ticket).unwrap();
        cluster.start_node(leader.0.into());
    }
}

#[test]
fn wrong_credentials_fail_immediately_without_retries() {
    let (_directory, file) = password_file();
    let mut server = Server::start(&["--password-file", &file]);
    let began = Instant::now();
    for (options, cause) in [
        (options("please"), Cause::Denied),
        (Options { login: None, ..options(PASSWORD) }, Cause::LoginRequired),
    ] {
        let client = Client::new([server.address()], options).unwrap();
        for _ in 0..5 {
            let error = client.set("k", "v").unwrap_err();
            assert_eq!((error.kind(), error.cause()), (ErrorKind::WrongUsage, &cause), "{error}");
            assert!(!error.to_string().contains("please"), "{error}");
        }
    }
    assert!(began.elapsed() < PATIENCE / 2, "it has tried on");
    let log = server.terminate().stderr;
    assert!(
        log.matches("authentication failed for user").count() <= 2 && !log.contains("please"),
        "{log}"
    );
}

#[test]
fn commands_take_the_password_from_a_file_a_variable_or_a_terminal() {
    let (_directory, file) = password_file();
    let server = Server::start(&["--password-file", &file]);
    let get = |variables: &[(&str, &str)]| {
        let mut command = kvorum();
        command.args(["get", "k", "--servers", server.address()]);
        let output = command.envs(variables.iter().copied()).run();
        String::from_utf8(output.stderr).unwrap()
    };
    assert!(get(&[]).contains("LOGIN_REQUIRED log in with --user"));
    assert_eq!(get(&[("KVORUM_PASSWORD", PASSWORD)]), "NOT_FOUND\n");
    assert_eq!(get(&[("KVORUM_PASSWORD_FILE", &file)]), "NOT_FOUND\n");
    assert_eq!(get(&[("KVORUM_CLIENT_PASSWORD_FILE", &file)]), "NOT_FOUND\n");
    let mut command = Command::new("setsid");
    command.args(["--ctty", "--wait"]).arg(kvorum().get_program());
    command.args(["get", "k", "--user", "default", "--servers", server.address()]);
    let mut terminal = Terminal::start(&mut command);
    terminal.expect("Password for default: ");
    // The time at the prompt does not count toward the command's timeout of 6 seconds.
    let prompted_at = Instant::now();
    until("the timeout has passed", || (prompted_at.elapsed().as_millis() > 6000).then_some(()));
    terminal.press(&format!("{PASSWORD}\r"));
    assert!(!terminal.expect("NOT_FOUND").contains(PASSWORD));
    assert_eq!(terminal.end().0, Some(1));
}

#[test]
fn only_the_shared_variables_set_the_password_of_a_server_and_that_is_logged() {
    let (directory, file) = password_file();
    for (variable, is_set) in [
        ("KVORUM_CLIENT_PASSWORD_FILE", false),
        ("KVORUM_PASSWORD_FILE", true),
        ("KVORUM_PASSWORD", true),
    ] {
        let mut serve = kvorum();
        serve.current_dir(&directory).args(["--listen", "127.0.0.1:0", "--data", variable]);
        serve.env(variable, &file);
        let mut child = Process::start(&mut serve);
        let ready = child.line();
        let reply = Text::connect(ready.trim_end().rsplit('=').next().unwrap()).ask("GET k");
        child.signal(Signal::TERM);
        let log = String::from_utf8(child.output().stderr).unwrap();
        assert_eq!(reply.starts_with("ERROR LOGIN_REQUIRED"), is_set, "{reply}");
        assert_eq!(log.contains(&format!("{variable} sets the password")), is_set, "{log}");
    }
}

#[test]
fn a_new_node_refuses_the_variables_of_a_user_that_it_would_not_have() {
    let directory = tempfile::tempdir().unwrap();
    let mut serve = kvorum();
    serve.current_dir(&directory).args(["--listen", "127.0.0.1:0"]);
    let output = serve.env("KVORUM_USER", "admin").env("KVORUM_PASSWORD", PASSWORD).run();
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("create no user"), "{output:?}");
}

#[test]
fn a_default_user_with_a_password_file_is_not_listed_as_nopass() {
    let (_directory, file) = password_file();
    for (flags, password) in [(&["--password-file", &file][..], "#..."), (&[], "nopass")] {
        let server = Server::start(flags);
        let output = kvorum().args(["user", "list", "-u", server.address()]).args(flags).run();
        let expected = format!("default on {password} ~* &* +@all");
        assert!(output.stdout.starts_with(expected.as_bytes()), "{output:?}");
    }
}
