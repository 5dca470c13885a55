//! JSON documents and Bloom filters, beside [`RedisStack`]. The tests overwrite a few keys there,
//! and avoid the differences that `docs/json.md` lists.

mod direct;
mod draw;

use std::collections::BTreeMap;

use kvorum_collections::bloom::{Header, Layer};
use kvorum_json::{Json, Path, Type, Work};
use kvorum_protocol::cluster_version::{NEWEST, RELEASE_0_1_4, Rules};
use kvorum_test_support::redis_stack::RedisStack;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;

use crate::draw::Command;
use crate::node::Node;
use crate::resp_support::{Value, read_reply};
use crate::{COMMANDS, DIFFERENCES_MAX, Difference, SEQUENCES, now, number, shown, words};

/// The two sides during one sequence.
struct Pair<'a> {
    redis: &'a mut RedisStack,
    node: Node,
    /// The commands since the keys were deleted.
    history: Vec<String>,
}

impl Pair<'_> {
    fn ask(&mut self, command: Command) -> Difference {
        self.history.push(shown(&command));
        let (theirs, ours) = (self.redis.ask(&command), self.node.ask(now(), &command));
        Difference { command, theirs, ours }
    }

    /// Returns kvorum's reply if Redis has the same.
    fn check(&mut self, command: Command) -> Result<Vec<u8>, Difference> {
        let replies = self.ask(command);
        if replies.theirs == replies.ours { Ok(replies.ours) } else { Err(replies) }
    }

    /// Restores each side's value of a key on the other.
    fn exchange(&mut self, key: &str) {
        let Difference { theirs, ours, .. } = self.ask(words(&format!("DUMP {key}")));
        let restore =
            |payload| ["RESTORE".into(), key.into(), "0".into(), payload, "REPLACE".into()];
        if let Some((theirs, ours)) = bulk(&theirs).zip(bulk(&ours)) {
            assert_eq!(self.node.ask(now(), &restore(theirs)), b"+OK\r\n", "{:?}", self.history);
            assert_eq!(self.redis.ask(&restore(ours)), b"+OK\r\n", "{:?}", self.history);
        }
    }
}

fn bulk(reply: &[u8]) -> Option<Vec<u8>> {
    if let (Value::Bulk(bytes), _) = read_reply(reply)? { Some(bytes) } else { None }
}

/// A recording has this fraction of the sequences.
const RECORDED_PART: u64 = 5;

fn compare(
    name: &str,
    factor: u64,
    sequence: fn(&mut Pair<'_>, &mut SmallRng) -> Result<(), Difference>,
) {
    let (mut redis, mut differences) = (RedisStack::open(name), BTreeMap::new());
    let first = number("BESIDE_REDIS_SEED").unwrap_or(0);
    let seeds = match redis.is_live() {
        true => first..first + number("BESIDE_REDIS_SEQUENCES").unwrap_or(factor * SEQUENCES),
        false => 0..factor * SEQUENCES / RECORDED_PART,
    };
    for seed in seeds {
        let mut pair = Pair { redis: &mut redis, node: Node::new(), history: Vec::new() };
        // Later releases of Redis have corrected its filters, as cluster version 11 does.
        pair.node.model.cluster_version = RELEASE_0_1_4;
        pair.ask(words(&format!("HELLO {}", 2 + seed % 2)));
        if let Err(found) = sequence(&mut pair, &mut SmallRng::seed_from_u64(seed)) {
            let text = format!("BESIDE_REDIS_SEED={seed}\n{}\n{found}\n", pair.history.join("\n"));
            // After a difference, the commands would no longer be those of the recording.
            assert!(redis.is_live(), "{text}");
            differences.entry(found.kind()).or_insert(text);
        }
    }
    let shown: String = differences.into_values().take(DIFFERENCES_MAX).collect();
    assert!(shown.is_empty(), "{shown}");
}

/// Whether a command has a filter that Redis 8 evaluates otherwise than Redis Stack. Reads follow
/// Redis 8 under any cluster version.
fn reads_otherwise(document: &[u8], command: &Command) -> bool {
    let select = |path: &Path, version, is_match| {
        let (document, work) = (Json::new(document), &mut Work::default());
        let matches = path.select(document, Rules::of(version), work, &mut |_, _, _| Ok(is_match));
        Vec::from_iter(matches.iter().flatten().map(|it| it.value.text().as_ptr_range()))
    };
    command.iter().filter_map(|word| Path::parse(word).ok()).any(|path| {
        let differs = |it| select(&path, RELEASE_0_1_4, it) != select(&path, NEWEST, it);
        differs(false) || differs(true)
    })
}

/// Whether a path filters the members of an object, or matches a value twice or within another
/// match.
fn writes_otherwise(document: &[u8], path: &[u8]) -> bool {
    let select = |path| {
        Path::parse(path)?.select(
            Json::new(document),
            Rules::of(RELEASE_0_1_4),
            &mut Work::default(),
            &mut |_, _, _| Ok(true),
        )
    };
    let filters_object = |at: usize| match select(&path[..at - 1]) {
        Ok(matches) => matches.iter().any(|it| it.value.kind() == Type::Object),
        Err(_) => document.contains(&b'{'),
    };
    let mut ranges =
        Vec::from_iter(select(path).iter().flatten().map(|it| it.value.text().as_ptr_range()));
    ranges.sort_by_key(|range| range.start);
    ranges.windows(2).any(|pair| pair[1].start < pair[0].end)
        || (0..path.len()).any(|at| path[at] == b'?' && filters_object(at))
}

/// Accepts replies that differ only in the order of members.
fn ignore_order(replies: Difference) -> Result<Vec<u8>, Difference> {
    let is_equal = bulk(&replies.theirs).zip(bulk(&replies.ours)).is_some_and(|(theirs, ours)| {
        Json::new(&theirs).equals(Json::new(&ours), &mut Work::default()) == Ok(true)
    });
    if is_equal { Ok(replies.ours) } else { Err(replies) }
}

#[test]
fn documents_change_as_in_redis() {
    compare("json", 20, |pair, random| {
        pair.ask(words("DEL json:doc json:new json:text"));
        pair.check(words("SET json:text 1"))?;
        pair.check(draw::command("JSON.SET json:doc $ <document>", random))?;
        pair.exchange("json:doc");
        let document = bulk(&pair.check(words("JSON.GET json:doc"))?).unwrap();
        let is_comparable = |read: &Command| !reads_otherwise(&document, read);
        for read in (0..4).map(|_| draw::command(draw::JSON_READS, random)).filter(is_comparable) {
            pair.check(read)?;
            pair.history.pop();
        }
        let read = draw::command("JSON.GET json:doc $.a <path>", random);
        if is_comparable(&read) {
            pair.check(read).or_else(ignore_order)?;
        }
        let write = draw::command(draw::JSON_WRITES, random);
        if write.get(2).is_some_and(|path| writes_otherwise(&document, path)) {
            return Ok(());
        }
        if pair.check(write)?.starts_with(b"-") {
            assert_eq!(bulk(&pair.ask(words("JSON.GET json:doc")).ours), Some(document));
            return Ok(());
        }
        pair.check(words("JSON.GET json:doc")).or_else(ignore_order)?;
        pair.check(words("JSON.GET json:new")).map(drop)
    });
}

#[test]
fn filters_have_the_bits_of_redis() {
    compare("bloom", 1, |pair, random| {
        pair.ask(words("DEL bf:filter bf:copy bf:text"));
        pair.check(words("SET bf:text 1"))?;
        pair.check(draw::command(draw::BLOOM.lines().next().unwrap(), random))?;
        for _ in 0..2 {
            pair.exchange("bf:filter");
            for _ in 0..COMMANDS {
                pair.check(draw::command(draw::BLOOM, random))?;
            }
            pair.exchange("bf:filter");
        }
        let mut at = 0;
        loop {
            let replies = pair.ask(words(&format!("BF.SCANDUMP bf:filter {at}")));
            if chunk(&replies.theirs).map(rounded) != chunk(&replies.ours).map(rounded) {
                return Err(replies);
            }
            let Some((next @ 1.., bytes)) = chunk(&replies.ours) else { break };
            pair.check([words(&format!("BF.LOADCHUNK bf:copy {next}")), vec![bytes]].concat())?;
            at = next;
        }
        pair.check(draw::command("BF.MADD bf:copy <item> <item> <item> <item>", random)).map(drop)
    });
}

/// Decodes the reply of `BF.SCANDUMP`.
fn chunk(reply: &[u8]) -> Option<(i128, Vec<u8>)> {
    let (Value::Array(reply), _) = read_reply(reply)? else { return None };
    let [Value::Integer(next), Value::Bulk(bytes)] = <[_; 2]>::try_from(reply).ok()? else {
        return None;
    };
    Some((next, bytes))
}

/// Rounds the bits per item in the first chunk, because they depend on Redis's C library.
fn rounded((next, mut bytes): (i128, Vec<u8>)) -> (i128, Vec<u8>) {
    if next == 1 {
        for header in bytes[Header::BYTES..].chunks_mut(Layer::BYTES) {
            let mut layer = Layer::take(&mut &*header).unwrap();
            layer.bits_per_item = (layer.bits_per_item * 1e9).round() / 1e9;
            header.copy_from_slice(&layer.encode());
        }
    }
    (next, bytes)
}
