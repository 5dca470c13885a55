//! 100 machines in three zones, with 300 groups. `--nocapture` prints the figures.

use std::time::Duration;

use kvorum_placement::{Forecast, Request, Step, plan};
use kvorum_protocol::Change;
use kvorum_protocol::shards::ROOT;

use crate::checks;
use crate::world::{World, machine, policy};

#[derive(Debug, Default)]
struct Cost {
    changes: usize,
    transfers: usize,
    bytes: u64,
}

/// Returns the CPU time of this thread, or zero if the system does not report it.
fn cpu_time() -> Duration {
    // The scheduler updates the counter.
    std::thread::yield_now();
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    Duration::from_nanos(text.split(' ').next().unwrap().parse().unwrap_or(0))
}

fn print_times(world: &mut World) {
    let (placement, survey) = world.observe();
    let start = cpu_time();
    _ = plan(&placement, &survey);
    let planned = cpu_time();
    _ = Forecast::new(&placement, &survey);
    println!("plan: {:?}, forecast: {:?}", planned - start, cpu_time() - planned);
}

fn complete(world: &mut World, request: &Request) -> Cost {
    world.taken.clear();
    world.request(request).unwrap();
    print_times(world);
    world.settle();
    checks::settled(world);
    let mut cost = Cost::default();
    for (group, step) in &world.taken {
        match step {
            Step::Transfer(_) => cost.transfers += 1,
            Step::Change(change, _) => {
                cost.changes += 1;
                cost.bytes +=
                    u64::from(matches!(change, Change::Add(_))) * world.store.bytes[group];
            }
        }
    }
    cost
}

mod slow {
    use super::*;

    #[test]
    fn adding_a_machine_and_losing_a_zone_move_little_more_than_the_minimum() {
        let policy = policy(300, 3);
        let mut world = World::new(0, (1..=100).map(|id| machine(id, id % 3, &policy)));
        world.settle();
        checks::settled(&mut world);
        print_times(&mut world);
        let start = world.store.clone();
        let (root, total) = (start.bytes[&ROOT], start.bytes.values().sum::<u64>());

        // A zone has one copy of each group, and the new machine is the 34th of its zone. A move is
        // an addition, a promotion and a removal. The root only adds a learner.
        let cost = complete(&mut world, &Request::Add(machine(101, 2, &policy)));
        let least =
            Cost { changes: 299 / 34 * 3 + 1, transfers: 300 / 101, bytes: total / 34 + root };
        println!("add a machine: {cost:?}, for an equal share: {least:?}");
        assert!(cost.bytes <= least.bytes * 5 / 4 && cost.changes <= least.changes * 2);
        assert!(cost.transfers <= least.transfers * 3);
        let (placement, survey) = world.observe();
        assert!(checks::bytes_on(&placement, &survey, 101) >= least.bytes * 4 / 5);

        // The root promotes a learner and removes 33 members.
        world.store = start;
        let lost = Vec::from_iter((3..=100).step_by(3));
        lost.iter().for_each(|id| world.host(*id).is_up = false);
        let cost = complete(&mut world, &Request::Remove(lost));
        let least = Cost { changes: 299 * 3 + 1 + 33, transfers: 0, bytes: total - root };
        println!("lose a zone: {cost:?}, at least: {least:?}");
        assert!(cost.bytes <= least.bytes * 51 / 50 && cost.changes <= least.changes * 51 / 50);
        assert!(cost.transfers <= 50);
    }
}
