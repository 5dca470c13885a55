//! Runs the same scripts on kvorum and on a real Redis. The replies must be byte-identical.

use kvorum_protocol::resp::Version;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;

use super::draw;
use super::node::Node;
use super::redis::Redis;

/// The number of random programs, unless `BESIDE_REDIS_SCRIPTS` overrides it.
const PROGRAMS: u64 = 3000;

/// One script each, with two keys and two arguments.
const SCRIPTS: [&str; 2] = [include_str!("scripts.lua"), include_str!("libraries.lua")];

pub struct Both {
    pub node: Node,
    pub redis: Redis,
}

impl Both {
    pub fn start() -> Both {
        Both { node: Node::new(1), redis: Redis::start() }
    }

    /// Changes the version of both connections.
    pub fn hello(&mut self, version: Version) {
        self.node.version = version;
        self.redis.ask(&[b"HELLO", if version == Version::Resp2 { b"2" } else { b"3" }]);
    }

    /// Returns both replies if they differ.
    pub fn differ(&mut self, command: &[&[u8]]) -> Option<String> {
        let (ours, theirs) = (self.node.ask(command), self.redis.ask(command));
        let [ours, theirs] = [ours, theirs].map(|reply| without_addresses(&reply));
        (ours != theirs).then(|| format!("kvorum: {ours}\nRedis:  {theirs}"))
    }

    fn clear(&mut self) {
        for command in [&[&b"FLUSHALL"[..]][..], &[b"SCRIPT", b"FLUSH"]] {
            self.node.ask(command);
            self.redis.ask(command);
        }
    }
}

/// Removes the addresses that `tostring` prints for tables and functions.
fn without_addresses(reply: &[u8]) -> String {
    let text = reply.escape_ascii().to_string();
    let mut parts = text.split(": 0x");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| {
        text + ": 0x" + part.trim_start_matches(|c: char| c.is_ascii_hexdigit())
    })
}

pub fn report(differences: &[String]) {
    let some = differences.iter().take(25).cloned().collect::<Vec<_>>().join("\n\n");
    assert!(differences.is_empty(), "{} differ:\n\n{some}", differences.len());
}

#[test]
fn scripts_answer_as_in_redis() {
    let mut both = Both::start();
    let mut differences = Vec::new();
    for version in [Version::Resp2, Version::Resp3] {
        both.hello(version);
        for script in SCRIPTS.into_iter().flat_map(|scripts| scripts.split("\n--\n")) {
            let command = [&b"EVAL"[..], script.as_bytes(), b"2", b"one", b"two", b"first", b"2"];
            if let Some(difference) = both.differ(&command) {
                differences.push(format!("{script}\n{difference}"));
            }
            let keys: [&[u8]; 4] = [b"MGET", b"one", b"two", b"three"];
            if let Some(difference) = both.differ(&keys) {
                differences.push(format!("{script}\nleaves other keys\n{difference}"));
            }
            both.clear();
        }
    }
    report(&differences);
}

#[test]
fn commands_about_scripts_answer_as_in_redis() {
    let mut both = Both::start();
    let mut differences = Vec::new();
    let name = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    for line in [
        "EVAL return",
        "EVAL return x",
        "EVAL return -1",
        "EVAL return 1",
        "EVAL return 0x1",
        "EVAL_RO return 0",
        "EVALSHA abc 0",
        &format!("EVALSHA {name} 0"),
        &format!("EVALSHA {name} x"),
        &format!("EVALSHA {name} 1"),
        &format!("EVALSHA_RO {name} 0"),
        "SCRIPT LOAD return(1)",
        "SCRIPT LOAD return(",
        &format!("SCRIPT EXISTS {name} abc"),
        "SCRIPT EXISTS",
        "SCRIPT KILL",
        "SCRIPT NOPE",
        "SCRIPT FLUSH NOW",
        "SCRIPT FLUSH ASYNC",
        "SCRIPT FLUSH SYNC x",
        "SCRIPT",
    ] {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        if let Some(difference) = both.differ(&words) {
            differences.push(format!("{line}\n{difference}"));
        }
    }
    report(&differences);
}

mod slow {
    use super::*;

    #[test]
    fn random_programs_behave_as_in_redis() {
        let mut both = Both::start();
        let requested = std::env::var("BESIDE_REDIS_SCRIPTS").ok();
        let programs = requested.map_or(PROGRAMS, |requested| requested.parse().expect("a number"));
        let mut differences = Vec::new();
        for seed in 0..programs {
            let program = draw::program(&mut SmallRng::seed_from_u64(seed));
            let command = [&b"EVAL"[..], program.as_bytes(), b"2", b"one", b"two", b"first", b"2"];
            let difference = both.differ(&command);
            let difference = difference.or_else(|| both.differ(&[b"MGET", b"one", b"two"]));
            if let Some(difference) = difference {
                differences.push(format!("program {seed}:\n{program}\n{difference}"));
                both.clear();
            }
            if seed % 50 == 0 {
                both.clear();
            }
        }
        report(&differences);
    }
}
