//! A node under the memory limit of a control group, as in a container.

use std::fs;
use std::path::PathBuf;

use crate::support::resp::Resp;
use crate::support::server::Server;
use crate::support::skipped;

/// A child of this process's control group, with a memory limit.
struct Cgroup(PathBuf);

impl Cgroup {
    fn new(limit_bytes: u64) -> std::io::Result<Cgroup> {
        let groups = fs::read_to_string("/proc/self/cgroup")?;
        let own = |hierarchy| groups.lines().find_map(|line| Some(line.split_once(hierarchy)?.1));
        let (parent, limit, swap) = match own(":memory:") {
            Some(own) => (format!("memory{own}"), "limit_in_bytes", "swappiness"),
            None => (own("0::").unwrap_or_default().to_owned(), "max", "swap.max"),
        };
        let path =
            format!("/sys/fs/cgroup/{parent}/kvorum-test-{}-{limit_bytes}", std::process::id());
        fs::create_dir(&path)?;
        let cgroup = Cgroup(path.into());
        let set = |name, value: &str| {
            let path = cgroup.0.join(format!("memory.{name}"));
            // Only a control group has this file.
            fs::metadata(&path).and_then(|_| fs::write(path, value))
        };
        set(limit, &limit_bytes.to_string())?;
        // A kernel without swap may not have this one.
        let _ = set(swap, "0");
        Ok(cgroup)
    }

    /// A prefix for a command line that runs the command in this group.
    fn enter(&self) -> Vec<String> {
        let script = r#"echo $$ >"$0/cgroup.procs" && exec "$@""#;
        ["sh", "-c", script, self.0.to_str().expect("UTF-8")].map(str::to_owned).into()
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_cache_that_fills_most_of_its_container_survives_a_snapshot_and_a_restart() {
        let cgroup = match Cgroup::new(256 << 20) {
            Ok(cgroup) => cgroup,
            Err(error) => return skipped("a memory limit", &error.to_string()),
        };
        let data = tempfile::tempdir().unwrap();
        let flags = ["--memory-max", "204mb", "--evict", "lru"];
        // With its key, the second size is just over a size class of the allocator.
        for (round, value_bytes) in [10_000, 8192].into_iter().enumerate() {
            let mut server = Server::try_start_under(&cgroup.enter(), data.path(), &flags).unwrap();
            let (mut client, value) = (Resp::connect(server.address()), "x".repeat(value_bytes));
            for batch in 0..300 {
                (0..100)
                    .for_each(|n| client.send(&["SET", &format!("{round}:{batch}:{n}"), &value]));
                (0..100).for_each(|_| assert_eq!(client.next(), "+OK "));
                if batch == 250 {
                    assert!(server.text().ask("SNAPSHOT").starts_with("SNAPSHOT index="));
                }
            }
            let exit = server.terminate();
            assert_eq!(exit.code, Some(0), "{exit:?}");
            assert!(exit.stderr.contains("memory limit (cgroup) is 256 MiB"), "{exit:?}");
        }
    }

    /// Most of each batch is deleted, and the next one has another size, so it cannot fill the
    /// holes.
    #[test]
    fn a_busy_node_stays_near_its_memory_limit_while_sizes_drift() {
        const LIMIT_MIB: u64 = 48;
        let cgroup = match Cgroup::new((LIMIT_MIB * 13 / 10 + 60) << 20) {
            Ok(cgroup) => cgroup,
            Err(error) => return skipped("a memory limit", &error.to_string()),
        };
        for (add, remove) in [
            ("SET # V", "DEL #"),
            ("HSET h # V", "HDEL h #"),
            ("SADD s #V", "SREM s #V"),
            ("ZADD z 0 #V", "ZREM z #V"),
            ("RPUSH # V", "DEL #"),
            ("XADD x # f V", "XDEL x #"),
            ("JSON.SET # $ \"V\"", "DEL #"),
        ] {
            let data = tempfile::tempdir().unwrap();
            let flags = [&*format!("--memory-max={LIMIT_MIB}mb")];
            let server = Server::try_start_under(&cgroup.enter(), data.path(), &flags).unwrap();
            let mut client = Resp::connect(server.address());
            for (batch, size) in
                (1..).zip([300, 420, 600, 840, 1200, 1700, 2400, 3400, 9000, 13_000])
            {
                let count = 20_000_000 / (size + 100) / if add.starts_with('Z') { 2 } else { 1 };
                let mut run = |line: &str, keeps: fn(&usize) -> bool| {
                    let line = line.replace('V', &"v".repeat(size));
                    let ids = (0..count).filter(keeps).map(|id| format!("{batch}-{id}"));
                    for ids in Vec::from_iter(ids).chunks(200_000 / size) {
                        let lines = Vec::from_iter(ids.iter().map(|id| line.replace('#', id)));
                        let replies =
                            client.pipeline(&Vec::from_iter(lines.iter().map(|it| &**it)));
                        assert!(
                            replies.iter().all(|it| !it.starts_with('-')),
                            "{add}: {}",
                            replies[0]
                        );
                    }
                };
                run(add, |_| true);
                run(remove, |id| id % 12 > 0);
            }
        }
    }
}
