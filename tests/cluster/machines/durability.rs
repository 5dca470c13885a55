//! The levels of `--fsync` below `always`, with groups, cold values and archives.

use std::fs;

use super::{assert_filled, fill};
use crate::durability::reboot;
use crate::support::client::Text;
use crate::support::machines::Machines;
use crate::support::resp::{Resp, ask};
use crate::support::until;

fn status(machines: &Machines, id: usize, group: u16, name: &str) -> Option<String> {
    let line = Text::connect(&machines.address(id, group)).ask("STATUS");
    line.split(' ').find_map(|it| it.strip_prefix(name)?.strip_prefix('=')).map(str::to_owned)
}

mod slow {
    use super::*;

    #[test]
    fn groups_with_cold_values_and_archives_recover_from_a_power_failure() {
        for (fsync, level) in [("replicated", "replicated"), ("never", "relaxed")] {
            let archive = tempfile::tempdir().unwrap();
            let path = archive.path().display();
            let flags =
                format!("--groups 2 --fsync {fsync} --resident-max 16mb --archive-dir {path}");
            let mut machines = Machines::start(3, &flags);
            let members = || (1..=3).flat_map(|id| [(id, 1), (id, 2)]);
            for (id, group) in members() {
                until(level, || {
                    status(&machines, id, group, "durability").filter(|it| it == level)
                });
            }
            let (client, value) = (machines.client(), |at: usize| at.to_string().repeat(100_000));
            (100..180).for_each(|at| _ = client.set(format!("large:{at}"), value(at)).unwrap());
            fill(&machines);
            for (id, group) in members() {
                let number = |name| status(&machines, id, group, name)?.parse::<u64>().ok();
                let commit = number("commit").unwrap();
                until("the archive has the writes", || {
                    number("archived").filter(|it| *it >= commit)
                });
            }
            assert!(members().any(|(id, group)| {
                let info = ask(&mut Resp::connect(&machines.address(id, group)), "INFO tiering");
                info.contains("cold_bytes:") && !info.contains("cold_bytes:0")
            }));

            (1..=3).for_each(|id| machines.kill(id));
            for id in 1..=3 {
                let groups = fs::read_dir(machines.data(id)).unwrap().map(|it| it.unwrap().path());
                let members = groups.chain([machines.data(id)]);
                let dirty = Vec::from_iter(members.filter(|it| it.join("dirty-cache").exists()));
                assert_eq!(dirty.len(), 2);
                dirty.iter().for_each(|member| reboot(member));
                machines.launch(id, "");
            }
            machines.settle();
            assert_filled(&machines);
            for at in 100..180 {
                let found = machines.client().get(format!("large:{at}")).unwrap().unwrap();
                assert!(found.value == value(at).as_bytes());
            }
        }
    }
}
