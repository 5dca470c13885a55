//! The threads, connections and messages between the groups of a machine.

use std::fs;

use rustix::process::{Signal, kill_process};

use crate::support::client::Text;
use crate::support::machines::Machines;
use crate::support::resp::{Resp, ask};
use crate::support::until;

mod long {
    use super::*;

    #[test]
    fn the_threads_and_sockets_of_an_idle_member_do_not_depend_on_the_groups() {
        let mut machines = Machines::start(1, "--groups 8");
        let mut small = Machines::start(1, "--groups 2");
        let [member, baseline] = [&mut machines, &mut small].map(|it| it.member(1, 2).unwrap());
        let count = |pid: rustix::process::Pid, name| {
            fs::read_dir(format!("/proc/{}/{name}", pid.as_raw_nonzero())).unwrap().count()
        };
        until("it has few threads", || (count(member, "task") <= 5).then_some(()));
        until("it has few sockets", || {
            (count(member, "fd") <= count(baseline, "fd")).then_some(())
        });
    }

    #[test]
    fn another_member_checks_the_groups_while_that_of_the_root_hangs() {
        let mut machines = Machines::start(1, "--groups 4");
        let mut client = Resp::connect(&machines.address(1, 3));
        assert!(ask(&mut client, "GET a").contains("MOVED"));
        machines.process(1).pause();
        kill_process(machines.member(1, 1).unwrap(), Signal::STOP).unwrap();
        kill_process(machines.member(1, 4).unwrap(), Signal::KILL).unwrap();
        until("it finds the owner down", || ask(&mut client, "GET a").find("its group is down"));
    }

    #[test]
    fn a_message_is_written_only_where_it_has_a_subscriber() {
        let machines = Machines::start(3, "--groups 3 --election-timeout-ms 1000");
        let mut publisher = Resp::connect(&machines.address(1, 2));
        let last_index = || {
            let status = Text::connect(&machines.address(1, 3)).ask("STATUS");
            status.split(' ').find(|it| it.starts_with("last=")).unwrap().to_owned()
        };
        for id in 1..=3 {
            until("group 3 writes nothing", || {
                let before = last_index();
                (0..50).for_each(|_| _ = ask(&mut publisher, "PUBLISH other early"));
                (last_index() == before).then_some(())
            });
            let mut subscriber = Resp::connect(&machines.address(id, 3));
            subscriber.send(&["SUBSCRIBE", "news"]);
            assert!(subscriber.next().contains("subscribe"));
            (0..20).for_each(|at| _ = ask(&mut publisher, &format!("PUBLISH news m{at}.")));
            (0..20).for_each(|at| assert!(subscriber.next().contains(&format!("m{at}."))));
        }
    }
}
