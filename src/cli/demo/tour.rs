//! The script of `kvorum demo --shards`: it rebalances the groups and kills a leader's machine
//! while clients write, and then checks every acknowledged write.

use std::io::{self, BufRead as _, BufReader};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use kvorum_client::{self as client, Client, Options};
use kvorum_machine::Seeds;
use kvorum_machine::polling::{pause, pause_until};

use super::Event;
use super::node::own_program;
use crate::servers::ClientError;
use crate::{Error, machine};

/// The keys that are loaded first: profiles with their fields. A hash tag puts the fields of a
/// profile into one slot, so one request writes them.
const PROFILES: u32 = 200;
const FIELDS: u32 = 50;

/// The number of clients that write during the rebalance and the failover.
const WRITERS: u32 = 4;

/// The writes that are acknowledged before each step, and after the last.
const WRITES_PER_STEP: u64 = 100;

/// The timeout of each request, which covers an election on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The time limit for creating the groups.
const FORMING_MAX: Duration = Duration::from_secs(120);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The group whose leader is killed.
const VICTIM: u16 = 2;

struct Tour {
    /// The client addresses of each group, separated by commas.
    groups: Vec<String>,
    events: Sender<Event>,
    acknowledged: AtomicU64,
    is_over: AtomicBool,
}

/// Runs the script on its own thread, which ends with [`Event::Toured`].
pub(super) fn start(groups: Vec<String>, events: Sender<Event>) {
    thread::spawn(move || {
        let (acknowledged, is_over) = Default::default();
        let tour = Tour { groups, events, acknowledged, is_over };
        let _ = tour.events.send(Event::Toured(tour.run()));
    });
}

fn profile(number: u32) -> Vec<(String, String)> {
    let pair = |field| (format!("user:{{{number}}}:{field}"), format!("{number:050}{field:050}"));
    (0..FIELDS).map(pair).collect()
}

/// Returns the key and the value of a writer's write.
fn order(writer: u32, number: u64) -> (String, String) {
    (format!("order:{writer}:{number}"), number.to_string())
}

impl Tour {
    fn run(&self) -> Result<(), Error> {
        let options = Options { timeout: TIMEOUT, ..Options::default() };
        let client = Client::new(self.groups[0].split(','), options).map_err(ClientError::Call)?;
        self.await_groups()?;
        self.announce("moving all slots to group 1, to show a rebalance afterwards");
        self.shard(&["move", "0-16383", "--to", "1", "--force"])?;
        self.announce(&format!("loading {} keys into group 1", PROFILES * FIELDS));
        for number in 0..PROFILES {
            client.set_many(&profile(number)).map_err(ClientError::Call)?;
        }
        self.announce(&format!("{WRITERS} clients write new keys from now on"));
        let (shown, counts) = thread::scope(|scope| {
            let client = &client;
            let writers = (0..WRITERS).map(|id| scope.spawn(move || self.write(client, id)));
            let writers: Vec<_> = writers.collect();
            let shown = self.rebalance_and_fail_over();
            self.is_over.store(true, Ordering::Relaxed);
            let counts = writers.into_iter().map(|it| it.join().expect("a writer does not panic"));
            (shown, counts.collect::<Result<Vec<u64>, _>>())
        });
        shown?;
        self.verify(&client, &counts.map_err(ClientError::Call)?)?;
        self.shard(&["list"])
    }

    /// Waits until the machines have created the groups and divided the slots.
    fn await_groups(&self) -> Result<(), Error> {
        let root = self.groups[0].split(',').map(str::to_owned).collect();
        let seeds = Seeds { servers: root, options: Options::default() };
        let deadline = Instant::now() + FORMING_MAX;
        while !machine::is_formed(seeds.clone()) {
            if Instant::now() >= deadline {
                let cause = machine::warnings(seeds).0.into_iter().next();
                let cause = cause.unwrap_or_else(|| "check that the host is not overloaded".into());
                return Err(Error::Shard(format!("the groups have not formed: {cause}")));
            }
            pause_until(Instant::now() + POLL_INTERVAL);
        }
        for (number, servers) in (2..).zip(&self.groups[1..]) {
            self.announce(&format!("added group {number} ({servers})"));
        }
        Ok(())
    }

    fn rebalance_and_fail_over(&self) -> Result<(), Error> {
        self.await_writes();
        self.shard(&["balance", "--force"])?;
        self.await_writes();
        let (sender, killed) = channel();
        let _ = self.events.send(Event::KillLeader(VICTIM, sender));
        // An error means that the demo is stopping.
        let _ = killed.recv();
        self.await_writes();
        Ok(())
    }

    /// Writes new keys until the tour is over, and returns their number.
    fn write(&self, client: &Client, writer: u32) -> Result<u64, client::Error> {
        let mut count = 0;
        while !self.is_over.load(Ordering::Relaxed) {
            let (key, value) = order(writer, count);
            client.set(key, value).inspect_err(|_| self.is_over.store(true, Ordering::Relaxed))?;
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
            count += 1;
        }
        Ok(count)
    }

    fn await_writes(&self) {
        let acknowledged = || self.acknowledged.load(Ordering::Relaxed);
        let goal = acknowledged() + WRITES_PER_STEP;
        while acknowledged() < goal && !self.is_over.load(Ordering::Relaxed) {
            pause();
        }
    }

    /// Reads back the profiles, and the given number of writes of each writer.
    fn verify(&self, client: &Client, counts: &[u64]) -> Result<(), Error> {
        let orders =
            (0..).zip(counts).flat_map(|(id, count)| (0..*count).map(move |n| order(id, n)));
        let mut lost = 0;
        for pairs in (0..PROFILES).map(profile).chain(orders.map(|pair| vec![pair])) {
            let (keys, values): (Vec<String>, Vec<String>) = pairs.into_iter().unzip();
            let found = client.get_many(&keys).map_err(ClientError::Call)?;
            for (found, value) in found.into_iter().zip(values) {
                lost += u64::from(found.is_none_or(|found| found.value != value.as_bytes()));
            }
        }
        if lost > 0 {
            return Err(Error::Shard(format!(
                "{lost} acknowledged writes are lost; this is a bug"
            )));
        }
        self.announce(&format!(
            "read back {} loaded keys and {} acknowledged writes: none is lost, and no request \
             failed",
            PROFILES * FIELDS,
            counts.iter().sum::<u64>()
        ));
        Ok(())
    }

    /// Runs `kvorum shard` as an operator would, and prints the command and its output.
    fn shard(&self, arguments: &[&str]) -> Result<(), Error> {
        self.announce(&format!("$ kvorum shard {}", arguments.join(" ")));
        match self.run_shard(arguments).map_err(Error::system("run `kvorum shard`"))?.success() {
            true => Ok(()),
            false => Err(Error::Shard(format!("`kvorum shard {}` has failed", arguments[0]))),
        }
    }

    fn run_shard(&self, arguments: &[&str]) -> io::Result<std::process::ExitStatus> {
        let timeout_ms = TIMEOUT.as_millis().to_string();
        let mut command = own_program()?;
        command.args(["--servers", &self.groups[0], "--timeout-ms", &timeout_ms, "shard"]);
        let (output, input) = io::pipe()?;
        let mut child = command.args(arguments).stdout(input.try_clone()?).stderr(input).spawn()?;
        // The command holds the write end of the pipe.
        drop(command);
        BufReader::new(output).lines().map_while(Result::ok).for_each(|line| self.announce(&line));
        child.wait()
    }

    fn announce(&self, line: &str) {
        let _ = self.events.send(Event::Line(line.to_owned()));
    }
}
