//! Authentication with outdated, new, overlong and newline-terminated passwords.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use crate::support::cluster::Cluster;
use crate::support::process::Run as _;
use crate::support::resp::Resp;
use crate::support::server::{Server, kvorum};

fn one(resp: &mut Resp, words: &[&str]) -> String {
    resp.send(words);
    resp.next()
}

#[test]
fn the_password_of_a_file_is_an_ordinary_password_of_the_default_user() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "leaked").unwrap();
    let mut server = Server::start(&["--password-file", file.path().to_str().unwrap()]);
    let accepted = |server: &Server| {
        let accepts =
            |it: &&str| one(&mut Resp::connect(server.address()), &["AUTH", it]) == "+OK ";
        Vec::from_iter(["leaked", "fresh", "next"].into_iter().filter(accepts))
    };
    let mut resp = Resp::connect(server.address());
    assert_eq!(one(&mut resp, &["AUTH", "leaked"]), "+OK ");
    assert_eq!(one(&mut resp, &["ACL", "SETUSER", "default", "resetpass", ">fresh"]), "+OK ");
    let refusal = one(&mut resp, &["ACL", "SETUSER", "default", "nopass"]);
    assert!(refusal.contains("restart the nodes without it"), "{refusal}");
    let listed = one(&mut resp, &["ACL", "LIST"]);
    assert_eq!(listed.matches("argon2id").count(), 1, "{listed}");
    server.kill();
    server.start_again();
    assert_eq!(accepted(&server), ["fresh"]);
    fs::write(&file, "next").unwrap();
    server.kill();
    server.start_again();
    assert_eq!(accepted(&server), ["fresh", "next"]);
    // A password that a command has set belongs to the file once the file has it.
    for password in ["fresh", "next"] {
        fs::write(&file, password).unwrap();
        server.kill();
        server.start_again();
        assert_eq!(accepted(&server), [password]);
    }
}

#[test]
fn removing_a_password_removes_all_its_hashes() {
    let server = Server::start(&[]);
    let mut resp = Resp::connect(server.address());
    let hash_of_x = "#2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881";
    for rules in [&["on", ">x", ">y"][..], &[hash_of_x], &["<x"]] {
        assert_eq!(one(&mut resp, &[&["ACL", "SETUSER", "app"], rules].concat()), "+OK ");
    }
    assert_eq!(one(&mut resp, &["AUTH", "app", "y"]), "+OK ");
    assert!(one(&mut resp, &["AUTH", "app", "x"]).starts_with("-WRONGPASS"));
}

mod slow {
    use super::*;

    #[test]
    fn an_outdated_password_is_checked_and_logged_once() {
        let mut server = Server::start(&[]);
        let mut resp = Resp::connect(server.address());
        assert_eq!(one(&mut resp, &["ACL", "SETUSER", "app", "on", ">new", "+@all"]), "+OK ");
        // Checked one by one, these would take a minute.
        let mut stale: Vec<Resp> = (0..25).map(|_| Resp::connect(server.address())).collect();
        stale.iter_mut().for_each(|resp| resp.send(&["AUTH", "app", "old"]));
        assert_eq!(one(&mut resp, &["AUTH", "app", "new"]), "+OK ");
        assert!(stale.iter_mut().all(|resp| resp.next().starts_with("-WRONGPASS ")));
        assert!(one(&mut resp, &["ACL", "LOG"]).contains(" count :25 "));
        assert_eq!(one(&mut resp, &["ACL", "SETUSER", "app", ">old"]), "+OK ");
        assert_eq!(one(&mut stale[0], &["AUTH", "app", "old"]), "+OK ");
        let log = server.terminate().stderr;
        assert_eq!(log.matches("authentication failed for user").count(), 1, "{log}");
    }

    #[test]
    fn a_new_user_logs_in_at_a_follower_that_lags() {
        let mut cluster = Cluster::start_with(3, 0, &["--election-timeout-ms", "2000"]);
        let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
        let mut admin = Resp::connect(cluster.address(leader));
        let mut client = Resp::connect(cluster.address(follower));
        assert_eq!(one(&mut client, &["PING"]), "+PONG ");
        let value = "x".repeat(4 << 20);
        for name in ["ada", "bob", "eve"] {
            cluster.pause(follower);
            (0..3).for_each(|_| assert_eq!(one(&mut admin, &["SET", "k", &value]), "+OK "));
            assert_eq!(one(&mut admin, &["ACL", "SETUSER", name, "on", ">secret"]), "+OK ");
            client.send(&["AUTH", name, "secret"]);
            cluster.resume(follower);
            assert_eq!(client.next(), "+OK ", "{name}");
        }
        assert!(one(&mut client, &["AUTH", "ada", "wrong"]).starts_with("-WRONGPASS "));
        // Without a leader, the node checks against its local state.
        let other = 6 - leader - follower;
        [leader, other].into_iter().for_each(|id| cluster.kill(id));
        assert!(one(&mut client, &["AUTH", "ada", "also wrong"]).starts_with("-TRYAGAIN "));
        assert_eq!(one(&mut client, &["AUTH", "ada", "secret"]), "+OK ");
    }

    #[test]
    fn a_password_that_cannot_log_in_is_refused() {
        let server = Server::start(&[]);
        let mut resp = Resp::connect(server.address());
        let longest = "p".repeat(4096);
        let slow = "#$argon2id$v=19$m=19456,t=99,p=1$c29tZXNhbHQ$RdescudvJCsgt3ub+b+dWRWJTmaaJObG";
        for (modifier, cause) in [
            (&*format!(">{longest}p"), "4096 bytes"),
            (slow, "argon2id"),
            ("#$argon2id$", "argon2id"),
            ("#$argon2id$v=19$m=19456,t=2,p=1$c29tZXNhbHQ", "argon2id"),
        ] {
            let reply = one(&mut resp, &["ACL", "SETUSER", "ada", "on", modifier]);
            assert!(reply.starts_with("-ERR ") && reply.contains(cause), "{reply}");
        }
        assert_eq!(one(&mut resp, &["ACL", "USERS"]), "*1 $7 default ");
        let usable = slow.replace("t=99", "t=2");
        let words = ["ACL", "SETUSER", "ada", "on", &usable, &format!(">{longest}")];
        assert_eq!(one(&mut resp, &words), "+OK ");
        assert_eq!(one(&mut resp, &["AUTH", "ada", &longest]), "+OK ");
    }

    #[test]
    fn a_trailing_newline_is_not_part_of_a_password() {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let path = directory.path().join(name);
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
            path.to_str().unwrap().to_owned()
        };
        let server = Server::start(&["--password-file", &file("server", "secret\r\n")]);
        let run = |variable: &str, value: &str, words: &[&str]| {
            let mut command = kvorum();
            command.args(words).args(["--servers", server.address()]).env(variable, value);
            let output = command.run();
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
        };
        for text in ["secret", "secret\n", "secret\r\n", "secret\r", "secret\n\n"] {
            let path = file("client", text);
            assert_eq!(run("KVORUM_PASSWORD", text, &["get", "k"]), "NOT_FOUND\n", "{text:?}");
            assert_eq!(
                run("KVORUM_PASSWORD_FILE", &path, &["get", "k"]),
                "NOT_FOUND\n",
                "{text:?}"
            );
        }
        let add = |text: &str| {
            let words = ["user", "add", "ada", "--new-password-file", &file("new", text)];
            run("KVORUM_PASSWORD", "secret", &words)
        };
        assert!(add(&"p".repeat(4097)).contains("longer than 4096 bytes"));
        assert_eq!(add("hers\r\n"), "ada can log in\n");
        let mut ada = Resp::connect(server.address());
        assert_eq!(one(&mut ada, &["AUTH", "ada", "hers"]), "+OK ");
        // Clients that follow a failover ask each node for its role.
        assert!(one(&mut ada, &["ROLE"]).contains("master"));
    }
}
