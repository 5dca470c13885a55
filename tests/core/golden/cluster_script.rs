//! The commands of the scripts for clusters. A command for one node has the node as its prefix.

use std::error::Error;
use std::str::FromStr;

use kvorum_core::Options;
use kvorum_crash::injected_bugs::Bug;
use kvorum_etcd::Write;
use kvorum_etcd::messages::PutRequest;
use kvorum_protocol::command::{Call, Check, Expected, Transaction, TransactionBuilder};
use kvorum_protocol::{
    Change, Command, KeyList, Limits, LogIndex, Lsn, NodeId, Op, Quorum, Read, Role,
};

use super::cluster::Cluster;
use super::machine::{Setup, member};
use super::network::Link;
use super::script::{Client, Next, bounds, command, options};
use super::words::{self, Name, Text};

#[derive(goldenscript::Command)]
pub enum Step {
    /// First boot of all nodes.
    Boot {
        #[arg(key)]
        voters: u16,
        #[arg(key)]
        learners: Option<u16>,
        #[arg(key)]
        sessions: Option<usize>,
        /// Milliseconds after which an unused session is over.
        #[arg(key)]
        idle: Option<u64>,
        /// State hashes are noted at the indexes that are a multiple of it.
        #[arg(key)]
        checkpoints: Option<u64>,
        /// Steps after which applying pauses until the next tick.
        #[arg(key)]
        slice: Option<u64>,
        /// How many bytes of a snapshot a message carries.
        #[arg(key)]
        part: Option<usize>,
        /// The cluster version that all programs know and say; with it they tell their clocks.
        #[arg(key)]
        knows: Option<u16>,
        /// The memory limit of node 1; the other nodes have none.
        #[arg(key)]
        memory_max: Option<u64>,
        /// Whether all requests are forwarded to the leader.
        #[arg(key)]
        forwards: Option<bool>,
    },

    // For one node
    Set {
        client: Client,
        key: Text,
        value: Text,
        #[arg(key)]
        w: Option<Quorum>,
        /// Milliseconds.
        #[arg(key)]
        timeout: Option<u64>,
        #[arg(key)]
        session: Option<Name>,
    },
    /// A SET that the node has authorized for a user.
    SetAs {
        client: Client,
        user: Text,
        key: Text,
        value: Text,
    },
    Delete {
        client: Client,
        keys: Vec<Text>,
        #[arg(key)]
        w: Option<Quorum>,
        #[arg(key)]
        session: Option<Name>,
    },
    /// Opens a session.
    Open {
        client: Client,
        #[arg(key)]
        window: u32,
        #[arg(key)]
        w: Option<Quorum>,
    },
    /// A command as Redis has it.
    Call {
        client: Client,
        words: Vec<Text>,
        #[arg(key)]
        session: Option<Name>,
    },
    /// Commands that take effect together, if a key has a version: `given=key/version`.
    Exec {
        client: Client,
        calls: Vec<String>,
        #[arg(key)]
        given: Option<Condition>,
    },
    Get {
        client: Client,
        key: Text,
        #[arg(key)]
        r: Option<Quorum>,
        #[arg(key)]
        timeout: Option<u64>,
    },
    /// Writes a key of the etcd keyspace.
    EtcdPut {
        client: Client,
        key: Text,
        value: Text,
    },
    /// Starts a linearizable read of the etcd keyspace.
    EtcdBarrier {
        client: Client,
    },
    /// Prints the changes of the etcd keyspace from this revision on.
    EtcdWatch(i64),
    /// Until so many others hold the client's last write.
    Wait {
        client: Client,
        others: usize,
        #[arg(key)]
        timeout: Option<u64>,
    },
    /// A node becomes a learner.
    Add {
        client: Client,
        id: u16,
        #[arg(key)]
        base: Option<u64>,
    },
    Remove {
        client: Client,
        id: u16,
        #[arg(key)]
        base: Option<u64>,
    },
    Promote {
        client: Client,
        id: u16,
    },
    Demote {
        client: Client,
        id: u16,
    },
    /// Leadership goes to a node, or to the best one.
    Transfer(Option<u16>),
    /// Its disk has synced up to this position, or all that it was given.
    Durable(Option<u64>),
    /// Its disk syncs only by `durable` from now on.
    Stall,
    Unstall,
    /// The power fails: what is not durable, or not up to `kept`, is lost.
    Crash {
        #[arg(key)]
        kept: Option<u64>,
    },
    /// The process dies: what was written stays.
    Kill,
    /// While it is down, its log is damaged behind this position, and repaired.
    Repair(u64),
    /// Its connection to another one broke.
    Parted(u16),
    /// It notices that another one's process is gone.
    Refused(u16),
    /// The bytes that its log has room for; the `next` segment is ready, coming or lacking.
    Room {
        bytes: u64,
        #[arg(key)]
        next: Option<Next>,
    },
    /// For which batch it asks its log to make room.
    WantedRoom,
    /// Its clock on the wall is set to this; all begin at 1000.
    Wall(u64),
    /// Its program knows this cluster version from now on, and all others hear of it.
    Runs(u16),
    /// Its state is damaged: a key is gone.
    Lose(Text),
    /// What those are told who watch from this entry on.
    Watch(u64),
    /// The cluster events that it has recorded since the last `events`.
    Events,
    /// What its disk holds.
    Log,
    /// Its disk does what it was asked for.
    Serve,
    /// Takes a snapshot, at one go.
    Snapshot,
    /// Begins one, and nothing more.
    Begin,
    /// Goes on with it: a slice of so many places of the table, or all of it.
    Walk(Option<usize>),
    /// Gives up the log that its newest snapshot covers, as far as members within reach do not need
    /// it; with `spares=false`, whether they need it or not.
    Compact {
        #[arg(key)]
        spares: Option<bool>,
    },
    /// A leader's snapshot takes its time to be loaded, until `install`.
    Slow,
    Install,

    // For one node, or for all
    /// Time passes, and nobody looks.
    Elapse(u64),
    /// Time passes, and the timers are looked at.
    Tick(u64),
    /// The node is in a long command, and its watchdog sends one keepalive.
    Keepalive,
    Status,
    /// Who waits for an answer.
    Waiting,

    // For all
    /// A node starts from what its disk holds, and its connections stand again.
    Restart(u16),
    /// A node that shall join starts for the first time.
    Join(u16),
    /// Nobody hears of a leader for long, and this node is the first to stand.
    Elect(u16),
    /// Time passes in small steps, and all talk and sync meanwhile.
    Pass(u64),
    /// What is on its way on the link arrives: all of it, or one message.
    Deliver {
        link: Link,
        #[arg(key)]
        at: Option<usize>,
    },
    Drop {
        link: Link,
        #[arg(key)]
        at: Option<usize>,
    },
    Duplicate {
        link: Link,
        #[arg(key)]
        at: usize,
    },
    /// What is on its way.
    Links,
    Cut(Vec<Link>),
    Partition(Vec<Group>),
    Heal,
    /// All, or some, talk and sync until nothing is left to do.
    Stabilize(Option<Group>),
}

/// `key/7`: its version must be that, with 0 for an absent key.
pub struct Condition {
    key: String,
    version: LogIndex,
}

impl FromStr for Condition {
    type Err = Box<dyn Error>;

    fn from_str(text: &str) -> Result<Condition, Self::Err> {
        let (key, version) = text.split_once('/').ok_or("it is written key/version")?;
        Ok(Condition { key: key.to_owned(), version: LogIndex(version.parse()?) })
    }
}

/// `1/2/3`
pub struct Group(Vec<NodeId>);

impl FromStr for Group {
    type Err = std::num::ParseIntError;

    fn from_str(group: &str) -> Result<Group, Self::Err> {
        group.split('/').map(|id| id.parse().map(NodeId)).collect::<Result<_, _>>().map(Group)
    }
}

/// One script: no cluster before its first `boot`.
#[derive(Default)]
pub struct Script {
    cluster: Option<Cluster>,
    /// For the test of the scripts.
    bug: Option<Bug>,
}

impl Script {
    pub fn with_bug(bug: Bug) -> Script {
        Script { cluster: None, bug: Some(bug) }
    }
}

impl goldenscript::Runner for Script {
    type Command = Step;

    fn run(
        &mut self,
        step: &Step,
        context: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        if let Step::Boot {
            voters,
            learners,
            sessions,
            idle,
            checkpoints,
            slice,
            part,
            knows,
            memory_max,
            forwards,
        } = step
        {
            let default = Setup::default();
            let (voters, learners, bug) = (*voters, learners.unwrap_or(0), self.bug);
            let sessions = bounds(*sessions, None, *idle);
            let checkpoint_entries = checkpoints.unwrap_or(default.checkpoint_entries);
            let slice_steps = slice.unwrap_or(default.slice_steps);
            let part_bytes = part.unwrap_or(default.part_bytes);
            let (knows, memory_max) = (*knows, *memory_max);
            let forwards = forwards.unwrap_or(false);
            self.cluster = Some(Cluster::new(move |id| Setup {
                id,
                voters,
                learners,
                sessions,
                checkpoint_entries,
                slice_steps,
                part_bytes,
                knows,
                memory_max: memory_max.filter(|_| id == NodeId(1)),
                forwards,
                bug,
                ..Setup::default()
            }));
            return Ok(String::new());
        }
        let cluster = self.cluster.as_mut().ok_or("a script begins with boot")?;
        match &context.prefix {
            Some(id) => run_on(cluster, NodeId(id.parse()?), step),
            None => run(cluster, step),
        }
    }
}

/// A command for all.
fn run(cluster: &mut Cluster, step: &Step) -> Result<String, Box<dyn Error>> {
    match step {
        Step::Tick(ms) => return Ok(cluster.tick_all(*ms)),
        Step::Status => {
            let ids = cluster.ids().into_iter();
            return Ok(ids.map(|id| format!("{id}: {}", cluster.machine(id).status())).collect());
        }
        Step::Waiting => {
            let ids = cluster.ids().into_iter();
            let lines = ids.flat_map(|id| {
                let waiting = cluster.machine(id).waiting();
                waiting.lines().map(|line| format!("{id}: {line}\n")).collect::<Vec<_>>()
            });
            return Ok(lines.collect());
        }
        Step::Join(id) => return Ok(cluster.join(NodeId(*id))),
        Step::Restart(id) => return Ok(cluster.restart(NodeId(*id))),
        Step::Elect(id) => return Ok(cluster.elect(NodeId(*id))),
        Step::Deliver { link, at } => return Ok(cluster.deliver(*link, *at)),
        Step::Links => return Ok(cluster.on_its_way()),
        Step::Pass(ms) => return Ok(cluster.pass(*ms)),
        Step::Heal => return Ok(cluster.heal()),
        Step::Stabilize(among) => {
            let among = among.as_ref().map_or_else(|| cluster.ids(), |among| among.0.clone());
            return Ok(cluster.stabilize(&among));
        }
        Step::Elapse(ms) => cluster.elapse(*ms),
        Step::Drop { link, at } => cluster.drop(*link, *at),
        Step::Duplicate { link, at } => cluster.duplicate(*link, *at),
        Step::Cut(links) => links.iter().for_each(|link| cluster.cut(*link)),
        Step::Partition(groups) => {
            let groups: Vec<_> = groups.iter().map(|group| group.0.clone()).collect();
            cluster.partition(&groups);
        }
        _ => return Err("this is for one node: 1: command".into()),
    }
    Ok(String::new())
}

/// A command for one node.
fn run_on(cluster: &mut Cluster, id: NodeId, step: &Step) -> Result<String, Box<dyn Error>> {
    let mut said = match step {
        Step::Tick(ms) => return Ok(cluster.tick(id, *ms)),
        Step::Durable(upto) => return Ok(cluster.durable(id, upto.map(Lsn))),
        Step::Crash { kept } => return Ok(cluster.crash(id, kept.map(Lsn))),
        Step::Kill => return Ok(cluster.kill(id)),
        Step::Repair(kept) => return Ok(cluster.machine(id).repair(Lsn(*kept))),
        Step::Stall | Step::Unstall => {
            cluster.stall(id, matches!(step, Step::Stall));
            return Ok(String::new());
        }
        Step::Elapse(ms) => {
            cluster.machine(id).elapse(*ms);
            return Ok(String::new());
        }
        Step::Wall(ms) => {
            cluster.machine(id).set_wall(*ms);
            return Ok(String::new());
        }
        Step::Lose(key) => {
            cluster.machine(id).lose(&key.0);
            return Ok(String::new());
        }
        Step::Watch(from) => return Ok(cluster.machine(id).watch(LogIndex(*from))),
        Step::EtcdWatch(from) => return Ok(words::changes(cluster.machine(id).node(), *from)),
        Step::Runs(version) => {
            let others = cluster.ids().into_iter().filter(|other| *other != id);
            others.for_each(|other| cluster.machine(other).hear_of(id, *version));
            return Ok(String::new());
        }
        Step::Status => return Ok(cluster.machine(id).status()),
        Step::Keepalive => {
            cluster.machine(id).send_keepalive();
            return Ok(cluster.turn(id));
        }
        Step::Events => return Ok(cluster.machine(id).events()),
        Step::Log => return Ok(cluster.machine(id).log()),
        Step::Waiting => return Ok(cluster.machine(id).waiting()),
        Step::Serve => return Ok(cluster.serve(id)),
        Step::Slow => {
            cluster.machine(id).load_slowly();
            return Ok(String::new());
        }
        Step::Begin => cluster.machine(id).begin_snapshot(),
        Step::Walk(buckets) => cluster.machine(id).walk_snapshot(buckets.unwrap_or(usize::MAX)),
        Step::Snapshot => {
            let machine = cluster.machine(id);
            machine.begin_snapshot() + &machine.walk_snapshot(usize::MAX)
        }
        Step::Compact { spares } => cluster.machine(id).compact(spares.unwrap_or(true)),
        Step::Install => cluster.machine(id).install(),
        Step::Parted(other) => {
            cluster.machine(id).member_disconnected(NodeId(*other));
            String::new()
        }
        Step::Refused(other) => {
            cluster.machine(id).member_lost(NodeId(*other));
            String::new()
        }
        Step::Transfer(to) => match cluster.machine(id).transfer(to.map(NodeId)) {
            Ok(()) => String::new(),
            Err(error) => format!("{error:?}\n"),
        },
        Step::Room { bytes, next } => {
            cluster.machine(id).room(*bytes, None, Next::or_ready(*next));
            String::new()
        }
        Step::WantedRoom => cluster.machine(id).wanted_room(),
        request => ask(cluster, id, request)?,
    };
    said += &cluster.turn(id);
    Ok(said)
}

fn ask(cluster: &mut Cluster, id: NodeId, request: &Step) -> Result<String, Box<dyn Error>> {
    let machine = cluster.machine(id);
    let scratch = &mut Vec::new();
    Ok(match request {
        Step::Set { client, key, value, w, timeout, session } => {
            let op = Op::Set { key: &key.0, value: &value.0 };
            machine.write(client.0, &command(*session, op), &options(*w, *timeout))
        }
        Step::SetAs { client, user, key, value } => {
            let set = Command::new(Op::Set { key: &key.0, value: &value.0 });
            machine.write_as(client.0, &set, &Options::default(), Some(&user.0))
        }
        Step::Call { client, words, session } => {
            Call::encode(0, words.iter().map(|word| &word.0[..]), scratch);
            let (call, any) = (Call::written(scratch), Options::default());
            match kvorum_protocol::catalog::is_read(call) {
                true => machine.read(client.0, &Read::Call(call), LogIndex(0), &any),
                false => machine.write(client.0, &command(*session, Op::Call(call)), &any),
            }
        }
        Step::Exec { client, calls, given } => {
            let mut builder = TransactionBuilder::default();
            if let Some(Condition { key, version }) = given {
                let expected = Expected::Version(*version);
                builder.check(&Check { database: 0, key: key.as_bytes(), expected });
            }
            for call in calls {
                let words: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
                builder.call(0, words.into_iter());
            }
            builder.encode(scratch);
            let op = Op::Transaction(Transaction::decode(scratch)?);
            machine.write(client.0, &Command::new(op), &Options::default())
        }
        Step::Open { client, window, w } => {
            let op = Op::OpenSession { window: *window };
            machine.write(client.0, &Command::new(op), &options(*w, None))
        }
        Step::Delete { client, keys, w, session } => {
            let keys = keys.iter().map(|key| key.0.as_slice());
            let op = Op::DeleteMany(KeyList::encode(keys, &Limits::default(), scratch)?);
            machine.write(client.0, &command(*session, op), &options(*w, None))
        }
        Step::Get { client, key, r, timeout } => {
            machine.read(client.0, &Read::Get(&key.0), LogIndex(0), &options(*r, *timeout))
        }
        Step::Add { client, id, base } => {
            let change = Change::Add(member(NodeId(*id), Role::Learner));
            machine.change(client.0, &change, base.map(LogIndex))
        }
        Step::Remove { client, id, base } => {
            machine.change(client.0, &Change::Remove(NodeId(*id)), base.map(LogIndex))
        }
        Step::Promote { client, id } => {
            machine.change(client.0, &Change::Promote(NodeId(*id)), None)
        }
        Step::Demote { client, id } => machine.change(client.0, &Change::Demote(NodeId(*id)), None),
        Step::EtcdPut { client, key, value } => {
            let (key, value) = (key.0.clone().into(), value.0.clone().into());
            let put = Write::Put(PutRequest { key, value, ..PutRequest::default() });
            machine.write(client.0, &put.command(scratch), &Options::default())
        }
        Step::EtcdBarrier { client } => machine.etcd_barrier(client.0),
        Step::Wait { client, others, timeout } => machine.wait(client.0, *others, *timeout),
        _ => return Err("this is for all, without a node in front".into()),
    })
}
