//! Mistakes of the operator: each is refused with its cause, and changes nothing.

use std::fs;
use std::io::Read as _;
use std::net::TcpListener;
use std::process::Command;

use super::{assert_divided, assert_filled, column, counts, fill};
use crate::support::certificates::Certificates;
use crate::support::client::Text;
use crate::support::machines::Machines;
use crate::support::process::{Process, Run as _};
use crate::support::server::kvorum;
use crate::support::{PATIENCE, until};

#[track_caller]
fn assert_refused(command: &mut Command, code: i32, cause: &str) {
    let output = command.run();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.lines().last().is_some_and(|line| line.contains(cause)), "{error}");
    assert_eq!(output.status.code(), Some(code), "{error}");
}

#[test]
fn invalid_settings_create_no_data() {
    let places = Machines::prepare(1, "");
    let (first, third) = (places.address(1, 1), places.address(1, 3));
    let _taken = TcpListener::bind(&third).unwrap();
    for (flags, code, cause) in [
        ("--groups 0".to_owned(), 2, "--groups: '0' is not"),
        (format!("--groups 3 --listen {first}"), 1, &format!("cannot listen on {third}")),
        (
            format!("--groups 3 --listen {first} --resp-listen {third}"),
            2,
            "one port for each group",
        ),
        ("--groups 3 --listen 127.0.0.1:65534".to_owned(), 2, "exceeds 65535"),
        ("--groups 2 --listen 127.0.0.1:0".to_owned(), 2, "replace port 0"),
        (format!("--voters 3 --listen {first}"), 2, "--voters 3 needs as many machines"),
        (format!("--groups 2 --join {first}"), 2, "need a shared secret"),
    ] {
        assert_refused(
            kvorum().args(flags.split(' ')).arg("--data").arg(places.data(1)),
            code,
            cause,
        );
        assert!(!places.data(1).exists(), "{flags}");
    }
}

#[test]
fn peer_tls_keeps_the_password_of_the_machines_encrypted() {
    let certificates = Certificates::new();
    let mut machines = Machines::prepare(2, "--groups 1 --peer-tls required");
    machines.flags.extend(certificates.flags("node"));
    assert_refused(kvorum().args(machines.arguments(1, "--tls off")), 2, "set --tls to optional");

    let second = TcpListener::bind(machines.address(2, 1)).unwrap();
    second.set_nonblocking(true).unwrap();
    machines.launch(1, "");
    // A failed handshake must not lead to plaintext.
    for _ in 0..3 {
        let (mut stream, _) = until("machine 1 connects", || second.accept().ok());
        let mut head = [0; 2];
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.read_exact(&mut head).unwrap();
        assert_eq!(head, [0x16, 3], "expected a TLS handshake");
    }
}

#[test]
fn a_certificate_that_other_machines_would_reject_is_refused() {
    let (own, other) = (Certificates::new(), Certificates::new());
    own.renew_until("node", kvorum_tls::days_from_now(90).end);
    let trusting = |it: &Certificates| format!("--tls-ca-cert-file {}", it.word("ca.crt"));
    let mut machines = Machines::prepare(2, "--groups 2");
    machines.flags.extend(own.flags("node").into_iter().take(4));
    for (flags, cause) in [
        (String::new(), "to --tls-ca-cert-file"),
        (trusting(&own), "is not valid for 127.0.0.1"),
        (trusting(&other) + " --tls-require-client-cert", "also applies to this machine"),
    ] {
        assert_refused(kvorum().args(machines.arguments(1, &flags)), 2, cause);
        assert!(!machines.data(1).exists(), "{flags}");
    }
}

#[test]
fn a_single_machine_may_listen_on_a_host_name() {
    let places = Machines::prepare(1, "");
    let listen = places.address(1, 1).replace("127.0.0.1", "localhost");
    let flags = ["--groups", "2", "--listen", listen.as_str(), "--data"];
    Process::start(kvorum().args(flags).arg(places.data(1))).stdout.wait_for("kvorum ready");
}

mod slow {
    use super::*;

    #[test]
    fn a_data_directory_keeps_its_machine_and_its_groups() {
        let mut machines = Machines::prepare(1, "");
        machines.run_machine(1, "--groups 3");
        fill(&machines);
        machines.terminate(1);
        assert_refused(kvorum().args(machines.arguments(1, "--groups 2")), 2, "cannot be lowered");
        assert_refused(kvorum().args(machines.arguments(1, "")), 2, "set --groups 3");
        fs::rename(machines.data(1), machines.data(2)).unwrap();
        assert_refused(kvorum().args(machines.arguments(2, "--groups 3")), 2, "data of machine 1");
        fs::rename(machines.data(2), machines.data(1)).unwrap();
        machines.run_machine(1, "--groups 3");
        assert_filled(&machines);
    }

    #[test]
    fn a_first_machine_that_has_lost_its_root_founds_no_second_store() {
        let mut machines = Machines::start(1, "--groups 2");
        machines.launch(2, "");
        machines.run(&format!("machine add {}", machines.entry(2)));
        machines.kill(1);
        fs::rename(machines.data(1), machines.data(3)).unwrap();
        assert_refused(kvorum().args(machines.arguments(1, "")), 2, "expects this machine");

        fs::create_dir(machines.data(1)).unwrap();
        fs::rename(machines.data(3).join("group-2"), machines.data(1).join("group-2")).unwrap();
        assert_refused(kvorum().args(machines.arguments(1, "")), 2, "but not that of group 1");
    }

    #[test]
    fn a_majority_without_its_data_founds_no_group_and_serves_no_key() {
        let mut machines = Machines::start(3, "--groups 2 --quorum-timeout-ms 1000");
        fill(&machines);
        (1..=3).for_each(|id| machines.kill(id));
        for id in [1, 2] {
            fs::remove_dir_all(machines.data(id).join("group-2")).unwrap();
            machines.launch(id, "");
        }
        for id in [1, 2] {
            machines.process(id).stderr.wait_for("has lost the member of group 2");
            assert_eq!(machines.member(id, 2), None);
        }

        for id in [1, 2] {
            machines.kill(id);
            fs::remove_dir_all(machines.data(id)).unwrap();
        }
        (1..=2).for_each(|id| machines.launch(id, ""));
        (1..=2).for_each(|id| _ = machines.process(id).stdout.wait_for("kvorum ready"));
        let ask = |id, line| Text::connect(&machines.address(id, 1)).ask(line);
        let leader = until("the empty root has a leader", || {
            (1..=2).find(|id| ask(*id, "STATUS").contains(&format!(" leader={id} ")))
        });
        for line in ["GET key:0", "SET key:0 new"] {
            let reply = ask(leader, line);
            assert!(reply.starts_with("ERROR "), "{line}: {reply}");
        }
        assert!((1..=2).all(|id| !machines.data(id).join("group-2").exists()));
    }

    #[test]
    fn no_group_is_created_until_the_first_machines_agree() {
        let mut machines = Machines::prepare(3, "");
        for (id, groups) in [(1, 2), (2, 2), (3, 4)] {
            machines.launch(id, &format!("--groups {groups}"));
        }
        machines.process(3).stderr.wait_for("(2 on machines 1, 2; 4 on machine 3)");
        assert_refused(&mut machines.command("machine drain 1"), 2, "--groups differs");
        machines.terminate(3);
        machines.launch(3, "--groups 2");
        assert_eq!(counts(&machines.settle(), "voters"), [2, 2, 2]);
    }

    #[test]
    fn a_mistyped_memory_limit_does_not_reach_the_other_machines() {
        let mut machines = Machines::start(2, "--groups 2 --evict lru --memory-max 1gb");
        fill(&machines);
        machines.set_flags("--groups 2 --evict lru");
        machines.command(&format!("machine add {} --wait-ms 1", machines.entry(3))).run();
        assert_refused(kvorum().args(machines.arguments(3, "--memory-max 1kb")), 2, "also limit");
        machines.terminate(2);
        assert_refused(kvorum().args(machines.arguments(2, "--memory-max 1kb")), 2, "also limit");
        machines.run_machine(2, "--memory-max 256mb");
        assert_filled(&machines);
    }

    #[test]
    fn a_machine_that_is_needed_stays() {
        let mut machines = Machines::start(3, "--groups 2");
        let reused = machines.entry(3).replacen('3', "4", 1);
        let alias = reused.replace(':', "]:").replace("127.", "[::ffff:127.");
        for (line, cause) in [
            ("machine remove 3", "--voters is 3, but only 2"),
            ("machine remove 9", "the store has no machine 9"),
            ("machine replace 3", "machine 3 is running with data"),
            (&format!("machine add {reused}"), "is the address of machine 3"),
            (&format!("machine add {alias} --dry-run"), "overlap those of machine 3"),
            (
                &format!("machine add {} --zone a,b --dry-run", machines.entry(4)),
                "spaces and commas",
            ),
        ] {
            assert_refused(&mut machines.command(line), 2, cause);
        }
        machines.run("machine drain 1");
        assert_refused(
            &mut machines.command("machine drain 2"),
            2,
            "resume those that are drained",
        );
        machines.run("machine resume 1");
        machines.kill(3);
        assert_eq!(column(&machines.settle(), "can_stop"), [false, false, true]);
        assert_refused(&mut machines.command("machine drain 1"), 2, "needed for a majority");
        assert_eq!(column(&machines.settle(), "state"), ["active"; 3]);
    }

    #[test]
    fn a_single_machine_works_with_a_certificate_that_it_cannot_verify() {
        let (own, other) = (Certificates::new(), Certificates::new());
        // This certificate does not name 127.0.0.1 either.
        own.expire_node();
        let trusting = |it: &Certificates| format!("--tls-ca-cert-file {}", it.word("ca.crt"));
        for authority in [String::new(), trusting(&own), trusting(&other)] {
            let mut machines = Machines::prepare(1, "--groups 2");
            machines.flags.extend(own.flags("node").into_iter().take(4));
            machines.run_machine(1, &authority);
            assert_divided(&machines, 2);
            fill(&machines);
        }
    }
}
