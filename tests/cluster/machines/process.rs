//! A machine looks like one server.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

use rustix::process::{Signal, kill_process};
use serde_json::Value as Json;

use super::{assert_divided, assert_filled, counts, fill};
use crate::support::machines::Machines;
use crate::support::process::{Process, output_of};
use crate::support::production::Production;
use crate::support::resp::{Resp, ask};
use crate::support::server::kvorum;
use crate::support::{PATIENCE, poll, until};

#[test]
fn one_flag_gives_a_sharded_store_with_one_log_and_one_service() {
    let places = Machines::prepare(1, "");
    let (first, data) = (places.address(1, 1), places.data(1));
    let manager = UnixDatagram::bind(data.with_extension("sock")).unwrap();
    manager.set_read_timeout(Some(PATIENCE)).unwrap();
    let expect = |message: &str| {
        let mut bytes = [0; 512];
        while !bytes.starts_with(message.as_bytes()) {
            manager.recv(&mut bytes).expect(message);
        }
    };
    let mut command = kvorum();
    command.args(["--groups=3", "--log-format=json", "--listen", &first, "--data"]).arg(&data);
    let mut machine = Process::start(command.env("NOTIFY_SOCKET", data.with_extension("sock")));
    assert_eq!(machine.line(), format!("kvorum ready id=1 listen={first}"));
    expect("READY=1");

    let moved = ask(&mut Resp::connect(&first), "GET a");
    assert!(moved.contains(&format!("MOVED 15495 {}", places.address(1, 3))), "{moved}");
    let set = ["-c", "-u", &format!("redis://{first}"), "SET", "a", "1"];
    assert_eq!(output_of(Command::new("redis-cli").args(set)), "OK");

    machine.signal(Signal::HUP);
    expect("RELOADING=1");
    expect("READY=1");
    machine.signal(Signal::TERM);
    expect("STOPPING=1");
    let output = machine.output();
    assert_eq!(output.status.code(), Some(0));
    let log = String::from_utf8(output.stderr).unwrap();
    let events = log.lines().map(|line| serde_json::from_str::<Json>(line).expect(line));
    let reloads = events.filter(|it| it["message"].to_string().contains("SIGHUP"));
    let mut groups: Vec<u64> = reloads.map(|it| it["group"].as_u64().unwrap()).collect();
    groups.sort_unstable();
    assert_eq!(groups, [1, 2, 3]);
}

mod slow {
    use super::*;

    #[test]
    fn one_thread_checks_all_other_groups_although_one_is_silent() {
        let mut machines = Machines::start(1, "--groups 4");
        let [silent, member] = [2, 3].map(|group| machines.member(1, group).unwrap());
        kill_process(silent, Signal::STOP).unwrap();
        kill_process(member, Signal::KILL).unwrap();
        until("the member runs again", || machines.member(1, 3).filter(|it| *it != member));
        until("it listens", || TcpStream::connect(machines.address(1, 3)).ok());
        let mut client = Resp::connect(&machines.address(1, 3));
        until("it redirects", || ask(&mut client, "GET a").contains("MOVED").then_some(()));

        let checker = machines.member(1, 1).unwrap();
        let threads = fs::read_dir(format!("/proc/{}/task", checker.as_raw_nonzero())).unwrap();
        let names =
            threads.flatten().filter_map(|it| fs::read_to_string(it.path().join("comm")).ok());
        assert_eq!(names.filter(|name| name == "kvorum-verifier\n").count(), 1);

        // Without its directory, the owner of the key cannot start again. It is stopped first,
        // because it would otherwise exit by itself.
        let owner = machines.member(1, 4).unwrap();
        kill_process(owner, Signal::STOP).unwrap();
        let directory = machines.data(1).join("group-4");
        fs::rename(&directory, machines.data(1).with_extension("moved")).unwrap();
        fs::write(directory, "").unwrap();
        kill_process(owner, Signal::KILL).unwrap();
        until("it finds the owner down", || {
            (!ask(&mut client, "GET a").contains("MOVED")).then_some(())
        });
        kill_process(silent, Signal::CONT).unwrap();
    }

    #[test]
    fn a_member_is_restarted_alone_and_starts_while_the_root_is_down() {
        let mut machines = Machines::start(1, "--groups 2");
        fill(&machines);
        let [root, other] = [1, 2].map(|group| machines.member(1, group).unwrap());
        kill_process(other, Signal::KILL).unwrap();
        until("the member runs again", || machines.member(1, 2).filter(|pid| *pid != other));
        assert_filled(&machines);
        assert_eq!(machines.member(1, 1), Some(root));

        kill_process(root, Signal::TERM).unwrap();
        until("the root runs again", || machines.member(1, 1).filter(|pid| *pid != root));

        machines.client().set("a", "kept").unwrap();
        machines.kill(1);
        fs::write(machines.data(1).join("outvoted"), "a test").unwrap();
        machines.run_machine(1, "");
        assert!(ask(&mut Resp::connect(&machines.address(1, 2)), "GET a").contains("kept"));

        Resp::connect(&machines.address(1, 2)).send(&["SHUTDOWN"]);
        machines.process(1).wait();
    }

    #[test]
    fn three_machines_spread_slots_and_leaders_and_follow_new_addresses() {
        let mut machines = Machines::start(3, "--groups 3");
        let list = machines.settle();
        assert_eq!((counts(&list, "voters"), counts(&list, "leaders")), (vec![3; 3], vec![1; 3]));
        assert_divided(&machines, 3);
        fill(&machines);

        (1..=3).for_each(|id| machines.kill(id));
        machines.change_addresses();
        (1..=3).for_each(|id| machines.launch(id, ""));
        machines.settle();
        assert_filled(&machines);
    }

    #[test]
    fn machines_need_no_user_in_a_production_setup() {
        let (production, mut machines) =
            (Production::default(), Machines::prepare(1, "--groups 2"));
        machines.flags.extend(production.node_flags());
        machines.run_machine(1, "");
        production.create_users(&machines.address(1, 1));
        let admin = production.command("admin");
        let variables =
            admin.get_envs().filter_map(|(name, value)| name.to_str().zip(value?.to_str()));
        machines.environment = variables.map(|(name, value)| (name.into(), value.into())).collect();

        machines.launch(2, "");
        machines.run(&format!("machine add {}", machines.entry(2)));
        assert_eq!(counts(&machines.settle(), "voters"), [2, 2]);
        let address = machines.address(2, 1);
        assert_eq!(production.redis_cli("app", &address, "INCR app:{a}"), "1");
        assert!(production.redis_cli("app", &address, "SHARD PLACE a b").contains("NOPERM"));
    }
}

mod long {
    use super::*;

    #[test]
    fn changed_secrets_take_effect_without_a_signal_and_in_any_order() {
        let machines = Machines::prepare(3, "--groups=1");
        let directory = machines.data(1).with_file_name("");
        let file = |name: &str, id: usize| directory.join(format!("{name}-{id}"));
        // Like the kubelet, this replaces the files.
        let write = |id, word: &str| {
            for name in ["secret", "password"] {
                let mut new = tempfile::NamedTempFile::new_in(&directory).unwrap();
                new.write_all(word.repeat(8).as_bytes()).unwrap();
                new.persist(file(name, id)).unwrap();
            }
        };
        let launch = |machines: &Machines, id| {
            let mut arguments = machines.arguments(id, "");
            arguments.retain(|it| !it.starts_with("--cluster-secret-file"));
            let mut command = kvorum();
            command.args(arguments).arg("--cluster-secret-file").arg(file("secret", id));
            Process::start(command.arg("--password-file").arg(file("password", id)))
        };
        let await_write = |machines: &Machines, id, words: &[&str]| {
            poll(Duration::from_millis(100), "the machine takes a write", || {
                TcpStream::connect(machines.address(id, 1)).ok()?;
                let mut client = Resp::connect(&machines.address(id, 1));
                words
                    .iter()
                    .find(|it| ask(&mut client, &format!("AUTH {}", it.repeat(8))) == "+OK")?;
                (ask(&mut client, "SET key 1") == "+OK").then_some(())
            });
        };
        (1..=3).for_each(|id| write(id, "old"));
        let [mut first, mut second, mut third] = [1, 2, 3].map(|id| launch(&machines, id));
        (1..=3).for_each(|id| await_write(&machines, id, &["old"]));

        write(2, "new");
        second.stderr.wait_for("reloaded the cluster secret");
        (1..=3).for_each(|id| await_write(&machines, id, &["old"]));
        // A restarted machine can reach only those that have the new secret.
        third.stop(Signal::TERM);
        write(3, "new");
        let _third = launch(&machines, 3);
        // The password changes once the leader has the record of that machine.
        (1..=2).for_each(|id| await_write(&machines, id, &["old", "new"]));
        write(1, "new");
        first.stderr.wait_for("reloaded the cluster secret");
        second.stop(Signal::TERM);
        [1, 3].into_iter().for_each(|id| await_write(&machines, id, &["new"]));
    }
}
