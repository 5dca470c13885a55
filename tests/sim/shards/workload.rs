//! The commands of clients. All keys have one of a few hash tags.
//!
//! No two writes with a tag have the same bytes, so the observer can identify them in any log.

use std::collections::HashSet;
use std::fmt;
use std::sync::LazyLock;

use kvorum_protocol::command::{Call, Check, Expected, Transaction, TransactionBuilder};
use kvorum_protocol::shards::{hash_slot, slot_of_lease};
use kvorum_protocol::{Command, LogIndex, Op, Read};

use crate::world::chance::Chance;

pub struct Tag {
    /// The prefix of its keys.
    pub prefix: String,
    pub slot: u16,
}

pub static TAGS: LazyLock<[Tag; 4]> = LazyLock::new(|| {
    let tag = |prefix: &str| Tag { prefix: prefix.into(), slot: hash_slot(prefix.as_bytes()) };
    ["{a}", "{b}", "{c}", "{d}"].map(tag)
});

/// Clients use the databases below this one, and keep leased keys in this one.
pub const LEASE_DATABASE: u8 = 2;

/// The source of the function `add`.
pub const LIBRARY: &str = "#!lua name=counters\n\
    redis.register_function('add', function(k, a) return redis.call('INCRBY', k[1], a[1]) end)";

/// Accesses an undeclared key of the same slot.
pub const SCRIPT: &str = "return redis.call('INCRBY', KEYS[1] .. '2', ARGV[1])";

/// Commands with their weights. `;` separates the commands of a transaction. `@` is the tag, `$v`
/// a unique value, `$V` a long one, `$n` a number, `$t` a TTL, `$m` a short element, `$M` a long
/// one, which makes a collection large, and `$l` a lease. The words after `*` are repeated.
const WRITES: &[(u64, &str)] = &[
    (8, "SET @string $v"),
    (3, "SET @long $V"),
    (2, "APPEND @long $v"),
    (2, "DEL @string @long"),
    (1, "RENAME @string @long"),
    (10, "INCR @counter"),
    (2, "INCR @counter ; MSET @string $v @long $v"),
    (2, "FCALL add 1 @counter $n"),
    (2, "EVALSHA $s 1 @counter $n"),
    (4, "SET @expiring $v PX $t"),
    (2, "APPEND @expiring $v"),
    (1, "PERSIST @expiring"),
    (2, "HSET @hash $m $v"),
    (1, "SADD @set $m"),
    (1, "ZADD @zset $n $m"),
    (1, "RPUSH @list $v ; LTRIM @list -5 -1"),
    (1, "PEXPIRE @list $t"),
    (2, "HSET @fields $m $v ; HPEXPIRE @fields $t FIELDS 1 $m"),
    (2, "HSET @Hash * $M $v"),
    (2, "HDEL @Hash * $M"),
    (1, "HPEXPIRE @Hash $t FIELDS 2 $M $M"),
    (2, "SADD @Set * $M"),
    (2, "SREM @Set * $M"),
    (1, "COPY @Set @copy REPLACE"),
    (2, "ZADD @Zset * $n $M"),
    (1, "ZINCRBY @Zset $n $M"),
    (1, "ZPOPMIN @Zset $n"),
    (1, "PEXPIRE @Zset $t"),
    (2, "LPUSH @List * $M ; LTRIM @List 0 200"),
    (1, "LMOVE @List @List RIGHT LEFT"),
    (1, "LINSERT @List BEFORE $M $v"),
    (1, "RPOP @List $n"),
    (1, "DEL @Hash @List @copy"),
    (3, "XADD @stream MAXLEN 30 $* job $M"),
    (1, "XTRIM @stream MAXLEN 0"),
    (1, "XGROUP CREATE @stream workers 0 MKSTREAM"),
    (2, "XREADGROUP GROUP workers $m COUNT 2 STREAMS @stream >"),
];

const LEASE_WRITES: &[(u64, &str)] = &[
    (4, "LOCK @lock 1000 $v"),
    (2, "LEASE GRANTFOR @leased 2000"),
    (3, "LEASE SET $l @leased$m $v"),
    (2, "LEASE KEEPALIVE $l"),
    (3, "LEASE REVOKE $l"),
    (1, "DEL @lock"),
];

/// Writes without keys, which go to any group.
const GROUP_WRITES: &[(u64, &str)] = &[
    (10, "PUBLISH channel $v"),
    (4, "ACL SETUSER user$m on nopass ~$v +get"),
    (2, "ACL DELUSER user$m"),
    (1, "FLUSHDB"),
];

const READS: &[(u64, &str)] = &[
    (6, "GET @string"),
    (4, "GET @counter"),
    (4, "GET @expiring"),
    (1, "MGET @string @long @counter2"),
    (1, "HGET @fields $m"),
    (1, "SCARD @Set"),
    (1, "ZRANGE @Zset 0 2 WITHSCORES"),
    (1, "LRANGE @List 0 2"),
    (1, "XLEN @stream"),
];

pub struct Operation {
    /// The index of its tag in [`TAGS`], if it has keys.
    pub tag: Option<usize>,
    form: Form,
    pub bytes: Vec<u8>,
}

/// The meaning of an operation's bytes.
#[derive(Clone, Copy)]
enum Form {
    /// A [`Command`] without a session.
    Write,
    /// A [`Call`].
    Read,
    /// A key of database 0.
    Get,
}

pub fn encode_call<W: AsRef<[u8]>>(database: u8, words: &[W]) -> Vec<u8> {
    let mut bytes = Vec::new();
    Call::encode(database, words.iter().map(W::as_ref), &mut bytes);
    bytes
}

/// Returns the index of a key's tag.
pub fn tag_of(key: &[u8]) -> Option<usize> {
    TAGS.iter().position(|tag| key.starts_with(tag.prefix.as_bytes()))
}

impl Operation {
    pub fn write(tag: Option<usize>, op: Op<'_>) -> Operation {
        let mut bytes = Vec::new();
        Command::new(op).encode(&mut bytes);
        Operation { tag, form: Form::Write, bytes }
    }

    pub fn as_write(&self) -> Op<'_> {
        Command::decode(&self.bytes).expect("the operation is a write").op
    }

    pub fn as_read(&self) -> Option<Read<'_>> {
        match self.form {
            Form::Write => None,
            Form::Read => Some(Read::Call(Call::written(&self.bytes))),
            Form::Get => Some(Read::Get(&self.bytes)),
        }
    }
}

/// Prints the words, and a space for each run of other bytes.
impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = self.bytes.split(|byte| !byte.is_ascii_graphic()).filter(|it| !it.is_empty());
        words.take(12).try_for_each(|word| write!(f, "{:.20} ", String::from_utf8_lossy(word)))
    }
}

#[derive(Default)]
pub struct Workload {
    /// The digest of [`SCRIPT`].
    pub script: String,
    /// The number of unique values so far.
    values: u64,
    writes: HashSet<Vec<u8>>,
    /// The leases that clients were granted, with their tags.
    leases: Vec<(usize, u64)>,
}

impl Workload {
    pub fn draw(&mut self, chance: &mut Chance, bulk: u64) -> Operation {
        let (tag, database) = (chance.below(TAGS.len()), chance.one_of(&[0, 0, 0, 1]));
        let mut fill = |template: &str, chance: &mut Chance| -> Vec<Vec<String>> {
            template.split(" ; ").map(|call| self.fill(call, tag, bulk, chance)).collect()
        };
        match chance.below(20) {
            0..5 => {
                let words = fill(chance.weighted(READS), chance).remove(0);
                let (form, bytes) = match words[0] == "GET" && database == 0 {
                    true => (Form::Get, words[1].clone().into_bytes()),
                    false => (Form::Read, encode_call(database, &words)),
                };
                Operation { tag: Some(tag), form, bytes }
            }
            5 => {
                let words = fill(chance.weighted(GROUP_WRITES), chance).remove(0);
                let call = encode_call(chance.one_of(&[0, 1, 1, LEASE_DATABASE]), &words);
                Operation::write(None, Op::Call(Call::written(&call)))
            }
            6..9 => {
                let calls = fill(chance.weighted(LEASE_WRITES), chance);
                self.unique_write(tag, LEASE_DATABASE, &calls)
            }
            _ => {
                let calls = fill(chance.weighted(WRITES), chance);
                self.unique_write(tag, database, &calls)
            }
        }
    }

    /// Remembers the lease that a reply grants.
    pub fn learn(&mut self, operation: &Operation, reply: &[u8]) {
        let Some(tag) = operation.tag else { return };
        let reply = String::from_utf8_lossy(reply);
        let numbers = reply.lines().filter_map(|line| line.strip_prefix(':')?.parse().ok());
        let leases = numbers.filter(|id| slot_of_lease(LogIndex(*id)) == Some(TAGS[tag].slot));
        self.leases.extend(leases.map(|id| (tag, id)));
    }

    fn fill(&mut self, call: &str, tag: usize, bulk: u64, chance: &mut Chance) -> Vec<String> {
        let (once, repeated) = call.split_once(" * ").unwrap_or((call, ""));
        let repeated = (0..chance.between(1, bulk)).flat_map(|_| repeated.split_terminator(' '));
        let words = once.split(' ').chain(repeated).map(|word| {
            let word = word.replace('@', &TAGS[tag].prefix);
            let Some((start, name)) = word.split_once('$') else { return word };
            start.to_owned() + &self.variable(name, tag, chance)
        });
        words.collect()
    }

    fn variable(&mut self, name: &str, tag: usize, chance: &mut Chance) -> String {
        self.values += 1;
        match name {
            "v" => format!("v{}", self.values),
            "V" => format!("v{}", self.values).repeat(chance.one_of(&[20, 100, 600])),
            "n" => chance.between(1, 9).to_string(),
            "t" => chance.magnitude(1, 3000).to_string(),
            "m" => format!("m{}", chance.below(3)),
            "M" => format!("{:-<70}", chance.below(300)),
            "s" => self.script.clone(),
            "l" => {
                let recent = self.leases.iter().rev().filter(|lease| lease.0 == tag).take(4);
                let unknown = kvorum_protocol::shards::lease_id(LogIndex(1), TAGS[tag].slot);
                let ids: Vec<u64> = recent.map(|lease| lease.1).collect();
                if ids.is_empty() { unknown.0 } else { chance.one_of(&ids) }.to_string()
            }
            literal => literal.to_owned(),
        }
    }

    /// Encodes a write. If an equal one exists, it gets a check that always passes.
    fn unique_write(&mut self, tag: usize, database: u8, calls: &[Vec<String>]) -> Operation {
        if let [words] = calls {
            let call = encode_call(database, words);
            let op = match &words[..] {
                [name, key, value] if name == "SET" && database == 0 => {
                    Op::Set { key: key.as_bytes(), value: value.as_bytes() }
                }
                _ => Op::Call(Call::written(&call)),
            };
            if self.writes.insert(call.clone()) {
                return Operation::write(Some(tag), op);
            }
        }
        let (mut builder, mut bytes) = (TransactionBuilder::default(), Vec::new());
        self.values += 1;
        let key = format!("{}absent{}", TAGS[tag].prefix, self.values);
        builder.check(&Check { database, key: key.as_bytes(), expected: Expected::Exists(false) });
        for words in calls {
            builder.call(database, words.iter().map(String::as_bytes));
        }
        builder.encode(&mut bytes);
        let transaction = Transaction::decode(&bytes).expect("it was just encoded");
        Operation::write(Some(tag), Op::Transaction(transaction))
    }
}
