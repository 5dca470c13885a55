//! The loss of all machines of a store under load.

use std::process::Output;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;
use std::{fs, thread};

use kvorum_client::{Client, Options};

use super::*;
use crate::support::bucket::Fault;
use crate::support::client::Text;
use crate::support::machines::Machines;
use crate::support::{SetOnDrop, until};

/// With the default settings, an acknowledged write is in the bucket after this time.
const PROMISE: Duration = Duration::from_secs(5);

/// Returns the number of keys in all groups of a dry run.
fn keys(output: &Output) -> usize {
    let lines = String::from_utf8_lossy(&output.stdout);
    let counts = lines.split(' ').filter_map(|word| word.strip_prefix("keys="));
    counts.map(|count| count.parse::<usize>().unwrap()).sum()
}

/// Returns the cluster ID of group 2.
fn second_cluster(bucket: &Bucket) -> String {
    let lines = verified(bucket);
    let line = lines.lines().find(|line| line.ends_with("group=2")).unwrap();
    line.split("cluster=").nth(1).unwrap()[..16].to_owned()
}

fn leader_of(machines: &Machines, group: u16) -> usize {
    let leads = |id: &usize| {
        Text::connect(&machines.address(*id, group)).ask("STATUS").contains(" role=leader ")
    };
    until("the group has a leader", || machines.running().find(leads))
}

/// Writes to both groups, and kills the leader of each, and then all machines. Returns how many
/// writes were acknowledged early enough.
fn write_until_the_end(machines: &mut Machines, bucket: &Bucket) -> usize {
    let (times, is_over) = (Mutex::new(Vec::new()), AtomicBool::new(false));
    let client = Client::new(machines.servers(), Options::default()).unwrap();
    let write_for = |time: Duration| {
        let start = Instant::now();
        until("the load has lasted", || {
            times.lock().unwrap().last().filter(|it| **it > start + time).copied()
        });
    };
    let end = thread::scope(|scope| {
        let _stop = SetOnDrop(&is_over);
        scope.spawn(|| {
            while !is_over.load(Ordering::SeqCst) {
                let at = times.lock().unwrap().len();
                if client.set(format!("key:{at}"), at.to_string()).is_ok() {
                    times.lock().unwrap().push(Instant::now());
                }
            }
        });
        let faults = [Fault::Error(503, "SlowDown"), Fault::Cut(0), Fault::Delay(PROMISE / 5)];
        let mut faults = faults.into_iter().flat_map(|it| [Some(it), None]).cycle();
        bucket.set_faults(move |_| faults.next().unwrap());
        for group in 1..=2 {
            write_for(PROMISE / 2);
            let leader = leader_of(machines, group);
            machines.kill(leader);
            write_for(PROMISE / 2);
            machines.run_machine(leader, "");
            machines.settle();
        }
        bucket.heal();
        write_for(PROMISE * 3 / 2);
        let end = Instant::now();
        (1..=3).for_each(|id| machines.kill(id));
        end
    });
    times.into_inner().unwrap().partition_point(|time| *time + PROMISE < end)
}

fn survives_the_loss_of_all_machines(bucket: &Bucket) {
    let mut machines = Machines::prepare(3, &format!("--groups=2 --archive-dir={ARCHIVE}"));
    machines.own_environment = bucket.environment();
    (1..=3).for_each(|id| machines.launch(id, ""));
    machines.settle();
    let count = write_until_the_end(&mut machines, bucket);
    assert!(count > 100, "{count} writes");
    assert_eq!(verified(bucket).matches("verified: ").count(), 2);

    for id in 1..=3 {
        fs::remove_dir_all(machines.data(id)).unwrap();
        let members = (1..=3).map(|id| format!("--member={}", machines.entry(id)));
        let flags = machines.arguments(id, "").into_iter().take(2).chain(members);
        succeeds(bucket.command(&format!("restore {ARCHIVE} --groups=2")).args(flags));
    }
    (1..=3).for_each(|id| machines.launch(id, ""));
    until("the groups have joined", || {
        machines.command("shard list").run().status.success().then_some(())
    });
    machines.settle();
    let client = machines.client();
    for at in 0..count {
        let value = client.get(format!("key:{at}")).unwrap().map(|it| it.value.to_vec());
        assert_eq!(value, Some(at.to_string().into_bytes()), "of {count}");
    }

    // The new store archives to the same prefix, and the next restore offers it.
    (0..20).for_each(|at| _ = client.set(format!("new:{at}"), "").unwrap());
    let check = |flags: &str| bucket.command(&format!("restore {ARCHIVE} --dry-run {flags}")).run();
    poll(Duration::from_millis(500), "the new store is restorable", || {
        let refusal = String::from_utf8(check("").stderr).unwrap();
        let newest = &refusal.split("is that of cluster ").nth(1)?[..16];
        (keys(&check(&format!("--cluster {newest}"))) >= count + 20).then_some(())
    });
}

mod programs {
    use super::*;

    #[test]
    fn real_seaweedfs_returns_a_store() {
        Bucket::on_seaweedfs().iter().for_each(survives_the_loss_of_all_machines);
    }

    #[test]
    fn real_minio_returns_a_store() {
        Bucket::on_minio().iter().for_each(survives_the_loss_of_all_machines);
    }

    #[test]
    fn real_moto_returns_a_store() {
        Bucket::on_moto().iter().for_each(survives_the_loss_of_all_machines);
    }
}

mod slow {
    use super::*;

    #[test]
    fn keys_that_have_moved_to_a_group_with_a_failing_archive_are_not_lost_silently() {
        let bucket = Bucket::in_memory();
        let mut machines = Machines::prepare(1, &format!("--groups=2 --archive-dir={ARCHIVE}"));
        machines.own_environment = bucket.environment();
        machines.launch(1, "");
        machines.settle();
        let client = machines.client();
        (0..40).for_each(|at| _ = client.set(format!("key:{at}"), "").unwrap());
        let check = || bucket.command(&format!("restore {ARCHIVE} --dry-run")).run();
        let await_check = |what, is_done: &dyn Fn(&Output) -> bool| {
            poll(Duration::from_millis(200), what, || Some(check()).filter(is_done))
        };
        await_check("all keys are archived", &|output| keys(output) == 40);
        let cluster = second_cluster(&bucket);
        bucket.set_faults(move |it| {
            (it.method == "PUT" && it.path.contains(&cluster))
                .then_some(Fault::Error(403, "AccessDenied"))
        });
        machines.run("shard move 0-4000 --to 2");
        // At first, the restore goes back to a time before the move.
        let has = |output: &Output, text| String::from_utf8_lossy(&output.stderr).contains(text);
        assert_eq!(keys(&await_check("it goes back", &|it| has(it, "slots were moving"))), 40);
        let refusal = await_check("that is too far", &|output| {
            (0..40).for_each(|at| _ = client.set(format!("key:{at}"), "").unwrap());
            !output.status.success()
        });
        assert!(has(&refusal, "such as --to-time"), "{refusal:?}");
    }

    #[test]
    fn a_group_whose_archive_ends_much_earlier_is_named() {
        let bucket = Bucket::in_memory();
        let mut machines = Machines::prepare(1, &format!("--groups=2 --archive-dir={ARCHIVE}"));
        machines.own_environment = bucket.environment();
        machines.launch(1, "");
        machines.settle();
        let client = machines.client();
        let write_and_check = || {
            (0..40).for_each(|at| _ = client.set(format!("key:{at}"), "").unwrap());
            bucket.command(&format!("restore {ARCHIVE} --dry-run")).run()
        };
        let pause = Duration::from_millis(500);
        poll(pause, "all keys are archived", || (keys(&write_and_check()) == 40).then_some(()));
        let cluster = second_cluster(&bucket);
        bucket.set_faults(move |it| {
            (it.method == "PUT" && it.path.contains(&cluster))
                .then_some(Fault::Error(403, "AccessDenied"))
        });
        poll(pause, "the restore warns", || {
            String::from_utf8_lossy(&write_and_check().stderr).find("archive of group 2 ends at")
        });
    }

    #[test]
    fn a_store_is_told_apart_from_the_empty_one_that_has_started_in_its_place() {
        let bucket = Bucket::in_memory();
        let mut machines = Machines::prepare(3, &format!("--groups=2 --archive-dir={ARCHIVE}"));
        machines.own_environment = bucket.environment();
        let check = |flags: &str| bucket.command(&format!("restore {ARCHIVE} --dry-run {flags}"));
        (1..=3).for_each(|id| machines.launch(id, ""));
        machines.settle();
        let client = machines.client();
        (0..40).for_each(|at| _ = client.set(format!("key:{at}"), "").unwrap());
        let is_whole = |output: &Output| keys(output) == 40;
        poll(Duration::from_millis(200), "it is archived", || {
            Some(check("").run()).filter(is_whole)
        });
        let cluster = second_cluster(&bucket);
        (1..=3).for_each(|id| machines.kill(id));
        (1..=3).for_each(|id| fs::remove_dir_all(machines.data(id)).unwrap());

        let bases = bucket.keys("snapshot-").len();
        (1..=3).for_each(|id| machines.launch(id, ""));
        machines.settle();
        until("it is archived too", || (bucket.keys("snapshot-").len() >= bases + 2).then_some(()));
        assert_has(&error_of(&mut check("")), "choose one with --cluster");
        assert!(is_whole(&check(&format!("--cluster {cluster}")).run()));
        (1..=3).for_each(|id| machines.process(id).kill());
        let logs = [1, 2, 3].map(|id| machines.take(id).output().stderr).concat();
        assert_has(&String::from_utf8_lossy(&logs), "the backup of an earlier store");
    }

    #[test]
    fn a_store_returns_from_its_bucket() {
        survives_the_loss_of_all_machines(&Bucket::in_memory());
    }
}
