//! A job queue with several workers. Each job goes to one worker, also across a failover.
//!
//! Start `kvorum demo`, then run this with the addresses that it printed:
//! `KVORUM_SERVERS=... cargo run --example job_queue`

use std::thread;
use std::time::Duration;

use kvorum::client::{Client, Command, Error, ListEnd, Options};

const WORKERS: [&str; 3] = ["alpha", "beta", "gamma"];
const JOBS: u64 = 12;

/// A worker exits when the queue has been empty for this long.
const IDLE_MAX: Duration = Duration::from_secs(1);

fn work(client: &Client, worker: &str) -> Result<(), Error> {
    // A job stays in the worker's own list until it is done, so a crash of the worker loses no job.
    let active = format!("jobs:active:{worker}");
    while client.list_at(&active).move_to("jobs:waiting")?.is_some() {}

    while let Some(job) = client.list_at("jobs:waiting").blocking_move_to(&active, IDLE_MAX)? {
        let job = String::from_utf8_lossy(&job);
        println!("{worker} runs {job}");
        // Record the result and acknowledge the job atomically.
        let result = Command::new(&["HSET", "jobs:done", &job, worker]);
        client.transaction(&[], &[result, Command::new(&["LREM", &active, "1", &job])])?;
    }
    Ok(())
}

fn main() -> Result<(), Error> {
    let client = &Client::connect(servers(), Options::default())?;
    client.delete("jobs:done")?;
    for number in 1..=JOBS {
        client.list_at("jobs:waiting").push(ListEnd::Back, format!("job {number}"))?;
    }
    thread::scope(|scope| {
        let workers = WORKERS.map(|worker| scope.spawn(move || work(client, worker)));
        workers.into_iter().try_for_each(|worker| worker.join().expect("no worker panics"))
    })?;
    let done = client.hash_at("jobs:done").count()?;
    println!("{done} jobs are done");
    assert_eq!(done, JOBS);
    Ok(())
}

fn servers() -> Vec<String> {
    let servers = std::env::var("KVORUM_SERVERS").ok();
    let servers = servers.unwrap_or_else(|| "127.0.0.1:6381,127.0.0.1:6382,127.0.0.1:6383".into());
    servers.split(',').map(str::to_owned).collect()
}
