//! Job queues, unmodified, on three nodes. Producers and workers use one follower while the leader
//! is killed, and every job runs. `tests/install --all` installs the libraries.

use std::process::{Command, Stdio};

use crate::support::cluster::Cluster;
use crate::support::process::{Process, Run as _};
use crate::support::resp::{Resp, ask};
use crate::support::server::Server;
use crate::support::until;

/// The number of jobs that each phase enqueues. A job adds its number to the set `done`.
const JOBS: usize = 10;

/// Returns a command that finds the application in this directory and its server at `address`.
fn command(line: &str, address: &str) -> Command {
    let mut words = line.split(' ');
    let mut command = Command::new(words.next().expect("a line names a program"));
    command.args(words).current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster"));
    command.env("REDIS_URL", format!("redis://{address}"));
    command.stdin(Stdio::null());
    command
}

/// `enqueue` takes the numbers of the first and the last job as its arguments.
fn jobs_survive_their_leader(enqueue: &str, work: &str) {
    let enqueue = |first: usize, address: &str| {
        let line = format!("{enqueue} {first} {}", first + JOBS - 1);
        let output = command(&line, address).run();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    };
    let mut cluster = Cluster::start(3);
    let address = &cluster.address(cluster.followers()[0]).to_owned();
    enqueue(0, address);

    let _worker = Process::start(&mut command(work, address));
    let mut client = Resp::connect(address);
    // The worker is in the middle of its jobs, or blocked in a pop.
    until("a job has run", || (client.ask(&["EXISTS", "done"]) == [":1 "]).then_some(()));
    cluster.kill(cluster.leader());
    enqueue(JOBS, address);
    let all = format!(":{} ", 2 * JOBS);
    until("all jobs have run", || (client.ask(&["SCARD", "done"]) == [&*all]).then_some(()));
}

/// Enqueues jobs of ten times `--resident-max`, restarts the server, and then starts a worker.
fn a_cold_backlog_drains(enqueue: &str, work: &str) {
    const BACKLOG: usize = 10 << 10;
    let mut server = Server::start(&["--resident-max=16mb", "--incremental-snapshots=true"]);
    let mut producer = command(&format!("{enqueue} 0 {}", BACKLOG - 1), server.address());
    let output = producer.env("PAYLOAD", "x".repeat(16 << 10)).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let info = ask(&mut Resp::connect(server.address()), "INFO tiering");
    let cold = info.lines().find_map(|it| it.strip_prefix("cold_bytes:")?.parse::<usize>().ok());
    assert!(cold > Some(140 << 20), "{info}");
    server.kill();
    server.start_again();

    let _worker = Process::start(&mut command(work, server.address()));
    let mut client = Resp::connect(server.address());
    for goal in (0..=BACKLOG).step_by(256) {
        let mut done = || ask(&mut client, "SCARD done")[1..].parse::<usize>().unwrap();
        until("more jobs have run", || (done() >= goal).then_some(()));
    }
}

mod programs {
    use super::*;

    #[test]
    fn celery_jobs_survive_a_failover() {
        let work =
            "python3 -m celery --quiet --app celery_jobs worker --pool solo --without-mingle";
        jobs_survive_their_leader("python3 celery_jobs.py", work);
    }

    #[test]
    fn sidekiq_jobs_survive_a_failover() {
        jobs_survive_their_leader("ruby sidekiq_jobs.rb", "sidekiq --require ./sidekiq_jobs.rb");
    }

    #[test]
    fn huey_jobs_survive_a_failover() {
        let work = "python3 -m huey.bin.huey_consumer huey_jobs.huey --quiet";
        jobs_survive_their_leader("python3 huey_jobs.py", work);
    }

    #[test]
    fn rq_jobs_survive_a_failover() {
        let work = "python3 -m rq.cli worker --config rq_jobs --quiet";
        jobs_survive_their_leader("python3 rq_jobs.py", work);
    }

    #[test]
    fn bullmq_jobs_survive_a_failover() {
        jobs_survive_their_leader("node bullmq_jobs.js", "node bullmq_jobs.js");
    }

    #[test]
    fn sidekiq_drains_a_cold_backlog() {
        a_cold_backlog_drains("ruby sidekiq_jobs.rb", "sidekiq --require ./sidekiq_jobs.rb");
    }

    #[test]
    fn bullmq_drains_a_cold_backlog() {
        let program = "env CONCURRENCY=16 node bullmq_jobs.js";
        a_cold_backlog_drains(program, program);
    }
}
