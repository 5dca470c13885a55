//! Produces the conditions of a member on one node of three, and checks each report.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};

use kvorum::core::conditions::{Condition, Conditions, Serves};

use crate::support::client::Raw;
use crate::support::cluster::{Cluster, Place};
use crate::support::disk::{self, SmallDisk};
use crate::support::http::{get, metric};
use crate::support::machines::Machines;
use crate::support::ports::free_address;
use crate::support::process::{Process, Run as _};
use crate::support::resp::{Resp, ask};
use crate::support::server::kvorum;
use crate::support::until;

/// Three nodes with the ports of all protocols. Node 1 is the one that gets a condition.
struct Ward {
    cluster: Cluster,
    http: String,
    memcached: String,
    consul: String,
}

impl Ward {
    /// Configures the nodes. `own` are further flags of node 1, and `others` those of the rest.
    fn prepare(own: &[&str], others: &[&str]) -> Ward {
        let mut places = Vec::from_iter((0..3).map(|_| Place::free()));
        let mut ports = Vec::new();
        for (place, flags) in places.iter_mut().zip([own, others, others]) {
            ports.push(["http", "memcached", "consul"].map(|port| {
                let address = free_address();
                place.arguments.push(format!("--{port}-listen={address}"));
                address
            }));
            place.arguments.extend(flags.iter().map(|flag| (*flag).to_owned()));
        }
        let [http, memcached, consul] = ports.swap_remove(0);
        let cluster = Cluster::prepare_at(places, 3, &["--quorum-timeout-ms=2000"]);
        Ward { cluster, http, memcached, consul }
    }

    /// Starts the nodes, and makes node 1 the leader.
    fn start(mut self) -> Ward {
        (1..=3).for_each(|id| self.cluster.start_node(id));
        until("node 1 is the leader", || {
            kvorum().args(["transfer", "--to=1", "-u", &self.cluster.servers()]).run();
            (self.cluster.leader() == 1).then_some(())
        });
        self
    }

    fn conditions(&self) -> Conditions {
        let line = self.cluster.text(1).ask("STATUS");
        Conditions::parse(
            line.split(' ').find_map(|it| it.strip_prefix("conditions=")).unwrap_or(""),
        )
    }

    /// Writes large values through node 2 until node 1 has a condition.
    fn write_until(&self, condition: Condition) {
        let (mut client, value, mut count) = (self.resp(2), "v".repeat(500_000), 0);
        until(condition.row().name, || {
            count += 1;
            ask(&mut client, &format!("SET large{} {value}", count % 100));
            self.conditions().has(condition).then_some(())
        });
    }

    fn resp(&self, id: usize) -> Resp {
        Resp::connect(self.cluster.address(id))
    }

    /// Returns the first line of a reply, or `None` if the Memcached port closes the connection.
    fn ask_memcached(&self, line: &str) -> Option<String> {
        let mut client = Raw::connect(&self.memcached);
        client.send_if_possible(format!("{line}\r\n").as_bytes());
        client.line()
    }

    /// Waits for a condition, and checks that each report and each protocol follows its row.
    fn check(&self, condition: Condition) {
        let row = condition.row();
        until(row.name, || self.conditions().has(condition).then_some(()));
        let gauge = format!("kvorum_condition{{condition=\"{}\"}}", row.name);
        until("the metric", || metric(&self.http, &gauge).filter(|value| *value == 1.0));
        let page = get(&self.http, "/status.json").body;
        assert!(page.contains(&row.problem[1..]), "{page}");
        let ready = get(&self.http, "/readyz?verbose").body;
        let mark = if row.serves < Serves::Reads { '-' } else { '+' };
        assert!(ready.contains(&format!("[{mark}] {}: {condition}", row.name)), "{ready}");

        let status = kvorum().args(["status", "--wide", "-u", self.cluster.address(1)]).run();
        assert!(String::from_utf8_lossy(&status.stdout).contains(row.name), "{status:?}");
        assert!(!status.stderr.is_empty(), "{status:?}");

        if row.serves < Serves::Reads {
            assert_eq!(self.ask_memcached("version"), None);
            assert!(ask(&mut self.resp(1), "GET key").starts_with('-'));
            assert_eq!(get(&self.consul, "/v1/kv/key").status, 500);
        }
        if row.serves == Serves::Nothing {
            let mut client = self.cluster.text(1);
            assert_eq!(client.ask("QUORUM r=1"), "OK");
            assert!(client.ask("GET key").starts_with("ERROR "));
            assert_eq!(get(&self.consul, "/v1/kv/key?stale").status, 500);
        }
    }

    /// Like `check`, for a leader that must step down.
    fn check_handover(&self, condition: Condition) {
        self.check(condition);
        self.cluster.leader_of(&[2, 3]);
        until("the others write", || (ask(&mut self.resp(2), "SET key 1") == "+OK").then_some(()));
        let status = kvorum().args(["status", "-u", &self.cluster.servers()]).run();
        let warning = format!("{}: {condition}", self.cluster.address(1));
        assert!(String::from_utf8_lossy(&status.stderr).contains(&warning), "{status:?}");
        assert_eq!(status.status.code(), Some(1));
    }

    /// Waits until the condition has ended, and checks the node's log.
    fn check_end(mut self, condition: Condition) {
        until("the node is healthy", || self.conditions().is_empty().then_some(()));
        until("it serves", || (ask(&mut self.resp(1), "SET key 2") == "+OK").then_some(()));
        assert!(self.ask_memcached("version").is_some());
        let (log, name) = (self.cluster.terminate(1).stderr, condition.row().name);
        assert!(log.contains(&format!("condition {name}: {condition}")), "{log}");
        assert!(log.contains(&format!("condition {name} has ended")), "{log}");
    }
}

/// Starts nodes whose first has its data on a small disk.
fn with_log_disk() -> Option<(Ward, SmallDisk)> {
    let disk = disk::is_allowed().then(|| SmallDisk::new(160))?;
    let mut ward = Ward::prepare(&[], &[]);
    ward.cluster.keep_data_in(1, disk.path().join("data"));
    Some((ward.start(), disk))
}

/// Starts nodes whose first has its value files on a small disk.
fn with_value_disk() -> Option<(Ward, SmallDisk)> {
    let disk = disk::is_allowed().then(|| SmallDisk::new(160))?;
    let ward = Ward::prepare(&["--resident-max=16mb"], &[]);
    fs::create_dir(ward.cluster.data(1)).unwrap();
    symlink(disk.path(), ward.cluster.data(1).join("values")).unwrap();
    Some((ward.start(), disk))
}

#[test]
fn a_leader_with_a_full_log_disk_steps_down_and_then_falls_behind() {
    let Some((ward, disk)) = with_log_disk() else { return };
    let ballast = disk.fill();
    ward.write_until(Condition::LogDiskFull);
    ward.check_handover(Condition::LogDiskFull);
    ward.write_until(Condition::Behind);
    ward.check(Condition::Behind);
    let refusal = ask(&mut ward.resp(1), "SET key 3");
    assert!(refusal.contains("not applied; use another node"), "{refusal}");
    drop(ballast);
    ward.check_end(Condition::LogDiskFull);
}

#[test]
fn a_leader_with_a_stalled_log_disk_steps_down() {
    let Some((ward, disk)) = with_log_disk() else { return };
    let frozen = disk.freeze();
    ward.write_until(Condition::LogDiskStalled);
    ward.check_handover(Condition::LogDiskStalled);
    drop(frozen);
    ward.check_end(Condition::LogDiskStalled);
}

#[test]
fn a_leader_with_a_full_value_disk_steps_down() {
    let Some((ward, disk)) = with_value_disk() else { return };
    let ballast = disk.fill_completely();
    ward.write_until(Condition::ValueDiskFull);
    ward.check_handover(Condition::ValueDiskFull);
    drop(ballast);
    ward.check_end(Condition::ValueDiskFull);
}

#[test]
fn a_leader_with_a_stalled_value_disk_steps_down() {
    let Some((ward, disk)) = with_value_disk() else { return };
    let frozen = disk.freeze();
    ward.write_until(Condition::ValueDiskStalled);
    ward.check_handover(Condition::ValueDiskStalled);
    drop(frozen);
    ward.check_end(Condition::ValueDiskStalled);
}

#[test]
fn a_leader_with_a_failing_archive_stays() {
    let directory = tempfile::tempdir().unwrap();
    let [archive, away] = ["archive", "away"].map(|name| directory.path().join(name));
    fs::create_dir(&archive).unwrap();
    let ward = Ward::prepare(&[&format!("--archive-dir={}", archive.display())], &[]).start();
    ward.cluster.node(1).wait_for_status("archived", |index| index > 0);
    fs::rename(&archive, &away).unwrap();
    ward.write_until(Condition::ArchiveFailing);
    ward.check(Condition::ArchiveFailing);
    fs::rename(&away, &archive).unwrap();
    ward.check_end(Condition::ArchiveFailing);
}

#[test]
fn a_member_at_a_memory_limit_reports_it() {
    for (flag, condition) in
        [("--memory-max=4mb", Condition::MemoryFull), ("--resident-max=16mb", Condition::FloorFull)]
    {
        let ward = Ward::prepare(&[flag], &[]).start();
        let (mut client, mut count) = (ward.resp(2), 0);
        until(condition.row().name, || {
            count += 1;
            let script = "for i = 1, 100 do redis.call('set', ARGV[1] .. i, 1) end";
            client.send(&["EVAL", script, "0", &format!("{count:010000}")]);
            client.next();
            ward.conditions().has(condition).then_some(())
        });
        ward.check(condition);
        assert_eq!(ask(&mut client, "FLUSHALL"), "+OK");
        ward.check_end(condition);
    }
}

#[test]
fn a_node_with_another_memcached_database_refuses_items() {
    let ward = Ward::prepare(&["--memcached-database=3"], &[]).start();
    ward.check(Condition::SettingsDiffer);
    for line in ["flush_all", "get key"] {
        let reply = ward.ask_memcached(line).unwrap();
        assert!(reply.contains("ERROR") && reply.contains("--memcached-database"), "{reply}");
    }
}

#[test]
fn a_node_with_another_secret_has_no_data_and_denies_no_key() {
    let directory = tempfile::tempdir().unwrap();
    let [own, others] = ["one", "two"].map(|name| {
        let path = directory.path().join(name);
        fs::write(&path, name.repeat(8)).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        format!("--cluster-secret-file={}", path.display())
    });
    let mut ward = Ward::prepare(&[&own], &[&others]);
    (1..=3).for_each(|id| ward.cluster.start_node(id));
    ward.check(Condition::SecretDiffers);
    ward.check(Condition::NoData);
}

#[test]
fn a_node_without_a_leader_closes_memcached_clients_and_reports_the_age_of_its_data() {
    let mut ward = Ward::prepare(&[], &[]).start();
    assert_eq!(ask(&mut ward.resp(1), "SET key 1"), "+OK");
    let mut client = Raw::connect(&ward.memcached);
    [2, 3].into_iter().for_each(|id| ward.cluster.kill(id));
    ward.check(Condition::NoLeader);
    assert_eq!(client.line(), None);

    let stale = get(&ward.consul, "/v1/kv/key?stale");
    let age = stale.head.lines().find_map(|line| line.strip_prefix("X-Consul-LastContact: "));
    assert_eq!(stale.status, 200);
    assert!(age.unwrap().parse::<u64>().unwrap() >= 2000, "{stale:?}");
    assert_eq!(get(&ward.consul, "/v1/kv/key?max_stale=1h").status, 200);
    assert_eq!(get(&ward.consul, "/v1/kv/key?stale&max_stale=1s").status, 500);
    assert_eq!(get(&ward.consul, "/v1/kv/key?max_stale=soon").status, 400);

    ward.cluster.start_node(2);
    ward.check_end(Condition::NoLeader);
}

#[test]
fn an_empty_cluster_serves_while_machines_adopt_it() {
    let mut machines = Machines::prepare(3, "");
    let start = |id| Process::start(kvorum().args(machines.arguments(id, "")));
    let mut nodes = [1, 2, 3].map(start);
    nodes.iter_mut().for_each(|node| _ = node.stdout.wait_for("kvorum ready"));
    let serves = |address: String| {
        let read = || ask(&mut Resp::connect(&address), "EXISTS key");
        until("the node serves", || (read() == ":0").then_some(()));
    };
    serves(machines.address(1, 1));
    nodes[0].kill();
    machines.run_machine(1, "--groups 1");
    serves(machines.address(1, 1));
}

#[test]
fn blank_machines_acknowledge_no_write_until_all_have_started() {
    let mut machines = Machines::prepare(3, "--groups 1 --quorum-timeout-ms 1000");
    (1..=2).for_each(|id| machines.run_machine(id, ""));
    let ask_at =
        |machines: &Machines, id, line| ask(&mut Resp::connect(&machines.address(id, 1)), line);
    until("the leader names the cause", || {
        let replies = [1, 2].map(|id| ask_at(&machines, id, "SET key 1"));
        assert!(replies.iter().all(|reply| reply.starts_with('-')), "{replies:?}");
        replies.iter().any(|reply| reply.contains("has not formed")).then_some(())
    });
    assert!(ask_at(&machines, 1, "GET key").starts_with('-'));
    machines.run_machine(3, "");
    machines.settle();
    until("a write succeeds", || (ask_at(&machines, 1, "SET key 2") == "+OK").then_some(()));
}
