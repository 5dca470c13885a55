//! Generates a random log with every kind of entry that a leader can create.

use crate::support::consul::Writes;
use kvorum_commands::missing_stamp;
use kvorum_core::state::State;
use kvorum_core::state::store::leases::id_of;
use kvorum_core::state::store::{HashSecret, Size};
use kvorum_protocol::batch::{MemoryLimit, WhenFull};
use kvorum_protocol::command::{
    Call, Check, Expected, Reason, Removal, Removed, Transaction, TransactionBuilder,
};
use kvorum_protocol::limits::LEASES;
use kvorum_protocol::{
    Batch, BatchBuilder, Command, KeyList, Limits, LogIndex, LogTimeMs, Op, PairList,
    SessionSequence, Term, cluster_version,
};
use rand::rngs::SmallRng;
use rand::seq::{IndexedMutRandom, IndexedRandom};
use rand::{RngExt, SeedableRng};

use super::{BATCHES, BOUNDS, Seen, execute};

/// K stands for a key, V for a value, M for many values, N for a number, D for a database and L
/// for a lease.
const COMMANDS: &[&str] = &[
    "SET K V",
    "SET K V PX N",
    "SET K V PXAT N",
    "SET K V NX GET",
    "SET K V XX KEEPTTL",
    "SETNX K V",
    "PSETEX K N V",
    "GETSET K V",
    "GETDEL K",
    "GETEX K PX N",
    "GETEX K PERSIST",
    "MSET K V K V",
    "MSETNX K V K V",
    "APPEND K V",
    "SETRANGE K N V",
    "INCR K",
    "DECRBY K N",
    "INCRBYFLOAT K 0.1",
    "INCREX K BYINT N UBOUND N PX N ENX",
    "INCREX K BYFLOAT 0.1 LBOUND N SATURATE",
    "SETBIT K N 1",
    "BITOP XOR K K K",
    "BITFIELD K SET u8 #1 N INCRBY i5 0 N",
    "PEXPIRE K N",
    "PEXPIRE K N GT",
    "PEXPIRE K -1",
    "EXPIRE K 1 NX",
    "PERSIST K",
    "RENAME K K",
    "RENAMENX K K",
    "COPY K K REPLACE",
    "COPY K K DB D",
    "MOVE K D",
    "DEL K K",
    "DELEX K IFEQ V",
    "CAS K 0 V",
    "MCSET K V FLAGS N EXPIRY D",
    "MCSET K V FLAGS N",
    "MCSET K V APPEND",
    "MCGAT D K K",
    "MCGETADD K CREATE D CLAIM",
    "MCDEL K INVALIDATE",
    "MCINCR K",
    "MCFLUSH EXPIRY D MATCH key1* K",
    "CONFIG RECORD database-limits 0=none,1=lru",
    "CONFIG RECORD database-limits none",
    "RANDOMKEY",
    "KEYS *",
    "LIST key LIMIT N",
    "LIST  AFTER K WITHVALUES",
    "DBSIZE",
    "PTTL K",
    "MGET K K K",
    "GET",
    "SET K V NX XX",
    "FCALL count 2 K K V",
    "EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0",
    "LEASE GRANT 1200",
    "LEASE KEEPALIVE L L",
    "LEASE REVOKE L",
    "LEASE SET L K V K V",
    "LEASE ATTACH L K K",
    "LEASE INFO L",
    "LOCK K 1000 V",
    "LOCK K 2000 V",
    "HSET K V V",
    "HSET K V M",
    "HSETEX K PX N FIELDS 2 V V V V",
    "HPEXPIRE K N FIELDS 2 same V",
    "HINCRBYFLOAT K V 0.1",
    "HRANDFIELD K -3 WITHVALUES",
    "HGETALL K",
    "HSCAN K 0 COUNT 3",
    "SADD K V V",
    "SADD K M",
    "SPOP K 3",
    "SMOVE K K V",
    "SUNIONSTORE K K K",
    "SMEMBERS K",
    "SUNIONCARD 2 K K LIMIT N",
    "SDIFFCARD 2 K K",
    "ZADD K N V N V",
    "ZUNIONSTORE K 2 K K WEIGHTS 0.1 N",
    "ZPOPMIN K 2",
    "ZRANGESTORE K K - + BYLEX",
    "ZRANDMEMBER K 2",
    "RPUSH K M",
    "LPUSH K V",
    "LMOVE K K LEFT RIGHT",
    "LMOVEM K K LEFT LEFT COUNT N OBO",
    "BLMOVEM K K RIGHT LEFT 0 EXACTLY 2 BULK",
    "LTRIM K 1 -3",
    "BLPOP K K 0",
    "SORT K ALPHA STORE K",
    "XADD K * V V",
    "XADD stream MAXLEN ~ N * f V",
    "XADD stream ACKED MAXLEN 150 * V V",
    "XGROUP CREATE stream g 0 MKSTREAM",
    "XREADGROUP GROUP g V COUNT N STREAMS stream >",
    "XREADGROUP GROUP g V CLAIM N MAXSIZE N STREAMS stream >",
    "XADD stream IDMP K K * f V",
    "XADD stream IDMPAUTO p * f V",
    "XCFGSET stream IDMP-DURATION 1 IDMP-MAXSIZE 2",
    "XIDMPRECORD stream p K N FORCE",
    "ARSET array N V",
    "ARMSET array N V 18446744073709551614 V",
    "ARINSERT array V V",
    "ARRING array N V V",
    "ARSEEK array N",
    "ARDEL array N",
    "ARDELRANGE array N N",
    r#"JSON.SET json $ {"list":[1,2.5],"map":{"n":1e-7}} NX"#,
    r#"JSON.MERGE json $ {"list":[0.1],"map":{"n":null,"m":3}}"#,
    "JSON.MSET K $ [1,[2]] json $.map.n N",
    "JSON.ARRAPPEND json $..* N N",
    "JSON.NUMMULTBY json $..* 1.1",
    "JSON.DEL json $..[?(@>300)]",
    "CONVERT K JSON",
    "BF.INSERT bloom CAPACITY 3 ITEMS M",
    "BF.ADD K V",
    "FT.CREATE K PREFIX 1 K SCHEMA f TEXT",
    "FT._CREATEIFNX index ON JSON SCHEMA $..n NUMERIC",
    "FT.ALTER K SCHEMA ADD K TAG",
    "FT.ALIASUPDATE K index",
    "FT.ALIASDEL K",
    "FT.DROPINDEX K DD",
    "FT._DEFINITIONS",
    "XAUTOCLAIM stream g V N - COUNT 3",
    "XGROUP DELCONSUMER stream g same",
    "XTRIM stream MINID ~ N DELREF",
    "XINFO STREAM stream FULL",
    "COPY stream K REPLACE",
    "GEOADD K 13.36 38.11 V 15.08 37.5 V",
    "GEOSEARCHSTORE K K FROMLONLAT 15 37 BYRADIUS 300 km STOREDIST",
    "PFADD K M",
    "PFMERGE K K K",
    "PFCOUNT K K",
    "MSETEX 2 K V K V NX PX N",
    "DUMP K",
    "ACL SETUSER K on nopass ~* +@all -del",
    "ACL SETUSER K off ~key1* +eval -@write V",
    "ACL DELUSER K K",
    "ACL LIST",
    "ACL RUN K FCALL count 2 K K V",
];

const COUNTS: &str = "#!lua name=counts
    redis.register_function('count', function(keys, args)
        redis.call('SET', keys[2], tostring(keys)) return redis.call('INCR', keys[1]) end)";

/// Scripts that observe everything that could differ between nodes. Each takes three keys and a
/// value.
const SCRIPTS: &[&str] = &[
    "return 1",
    "return redis.call('INCR', KEYS[1])",
    "redis.call('SET', KEYS[1], ARGV[1]) redis.call('INCR', KEYS[1]) return 1",
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0",
    "redis.call('APPEND', KEYS[1], ARGV[1]) redis.call('PEXPIRE', KEYS[1], 300)
     redis.call('RENAME', KEYS[1], KEYS[2]) return redis.call('PTTL', KEYS[2])",
    "local t = {} for i = 1, 40 do t[{}] = i t[function() end] = -i end
     local s = '' for k, v in pairs(t) do s = s .. v .. ' ' end
     redis.call('SET', KEYS[1], s) return tostring(t)",
    "redis.call('SET', KEYS[1], math.random(1000) .. ' ' .. math.sin(2) ^ 0.3)
     return {redis.call('TIME'), collectgarbage('count')}",
    "redis.call('DEL', KEYS[1]) redis.call('SET', KEYS[1], 'new') redis.call('FLUSHDB')
     redis.call('SET', KEYS[2], redis.call('DBSIZE')) error('kept')",
    "redis.call('FLUSHALL') redis.call('SWAPDB', 0, 1) redis.call('SET', KEYS[1], 'gone')
     while true do pcall(redis.call, 'INCR', KEYS[2]) end",
    "redis.call('SELECT', 1) redis.call('SET', KEYS[1], redis.call('RANDOMKEY') or 'none')
     redis.call('SWAPDB', 1, 2) return redis.call('SCAN', 0, 'COUNT', 3)",
    "redis.call('SET', KEYS[1], 'new') redis.call('DEL', KEYS[2])
     return redis.call('LIST', 'key1', 'WITHVALUES')",
    "return redis.call('MOVE', KEYS[1], 2) + redis.call('COPY', KEYS[2], KEYS[3], 'REPLACE')",
    "redis.call('DEL', KEYS[1]) for i = 1, 200 do redis.call('SADD', KEYS[1], 'm' .. i) end
     redis.call('COPY', KEYS[1], KEYS[2], 'REPLACE') return redis.call('SPOP', KEYS[2], 5)",
    "redis.pcall('RPUSH', KEYS[1], string.rep('e', 70)) redis.pcall('SPOP', KEYS[2])
     redis.pcall('HSETEX', KEYS[3], 'PX', 200, 'FIELDS', 1, 'f', ARGV[1]) redis.call('FLUSHDB')",
    "redis.pcall('XGROUP', 'CREATE', 'stream', 'g', 0, 'MKSTREAM')
     for i = 1, 130 do redis.call('XADD', 'stream', '*', 'f', ARGV[1]) end
     local read = redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'COUNT', 9, 'STREAMS', 'stream', '>')
     redis.pcall('XNACK', 'stream', 'g', 'SILENT', 'IDS', 1, read[1][2][2][1])
     return redis.call('XACKDEL', 'stream', 'g', 'IDS', 1, read[1][2][5][1])",
    "return redis.call('RESTORE', KEYS[2], 500, redis.call('DUMP', KEYS[1]) or '', 'REPLACE')",
    "redis.call('BF.INSERT', 'bloom', 'CAPACITY', 5000, 'ITEMS', ARGV[1])
     redis.call('JSON.SET', 'json', '$', '[0.3,[]]', 'NX')
     return redis.call('JSON.NUMINCRBY', 'json', '$..*', math.random())",
    "this is no Lua",
];

/// Commands with large effects, which are drawn less often.
const LARGE: &[&str] = &[
    "SCRIPT FLUSH",
    "FUNCTION FLUSH",
    "FLUSHDB",
    "FLUSHALL",
    "SWAPDB D D",
    "SWAPDB 0 D",
    "MCFLUSH EXPIRY D",
];

struct Draw {
    rng: SmallRng,
    /// The latest sessions and their sequence numbers.
    sessions: Vec<SessionSequence>,
    /// The ids of the live leases.
    leases: Vec<u64>,
}

impl Draw {
    fn key(&mut self) -> Vec<u8> {
        // The empty key is an edge case for a RENAME onto itself.
        let number = self.rng.random_range(0..12);
        if number == 0 { Vec::new() } else { format!("key{number}").into_bytes() }
    }

    fn value(&mut self) -> Vec<u8> {
        match self.rng.random_range(0..4) {
            0 => vec![b'v'; self.rng.random_range(0..70)],
            1 => b"same".to_vec(),
            _ => self.rng.random_range(-5..300).to_string().into_bytes(),
        }
    }

    fn words(&mut self) -> Vec<Vec<u8>> {
        if self.rng.random_bool(0.1) {
            let script = *SCRIPTS.choose(&mut self.rng).expect("some");
            if self.rng.random_bool(0.1) {
                return ["FUNCTION", "LOAD", "REPLACE", COUNTS].map(|word| word.into()).to_vec();
            }
            let is_loaded = self.rng.random_bool(0.2);
            if is_loaded {
                return ["SCRIPT", "LOAD", script].map(|word| word.into()).to_vec();
            }
            let (keys, value) = ([self.key(), self.key(), self.key()], self.value());
            let [one, two, three] = keys;
            return vec![b"EVAL".to_vec(), script.into(), b"3".to_vec(), one, two, three, value];
        }
        let is_large = self.rng.random_bool(0.06);
        let words = if is_large { LARGE } else { COMMANDS }.choose(&mut self.rng).expect("some");
        // The values of one `M` make a collection large.
        let words = words
            .strip_suffix(" M")
            .map_or(words.to_string(), |it| it.to_owned() + &" V".repeat(149));
        let word = |word| match word {
            "K" => self.key(),
            "V" => self.value(),
            "N" => self.rng.random_range(1..700).to_string().into_bytes(),
            "D" => self.rng.random_range(0..3).to_string().into_bytes(),
            "L" => self.leases.choose(&mut self.rng).unwrap_or(&0).to_string().into_bytes(),
            word => word.as_bytes().to_vec(),
        };
        words.split(' ').map(word).collect()
    }

    fn call(&mut self) -> Vec<u8> {
        let (database, words) = (self.database(), self.words());
        let mut bytes = Vec::new();
        Call::encode(database, words.iter().map(Vec::as_slice), &mut bytes);
        bytes
    }

    fn database(&mut self) -> u8 {
        *[0, 0, 0, 1, 2].choose(&mut self.rng).expect("some")
    }

    fn transaction(&mut self, state: &State) -> Vec<u8> {
        let mut builder = TransactionBuilder::default();
        for _ in 0..self.rng.random_range(0..2) {
            let (database, key, value) = (self.database(), self.key(), self.value());
            let place = state.metadata.places[usize::from(database)];
            let found = state.store.item(place, &key);
            let expected = match self.rng.random_range(0..5) {
                4 => {
                    let since =
                        state.store.applied().0.saturating_sub(self.rng.random_range(0..50));
                    Expected::Version(missing_stamp(LogIndex(since)))
                }
                0 => Expected::Version(found.map_or(LogIndex(0), |item| item.version())),
                1 => Expected::CreatedBy(found.map_or(LogIndex(0), |item| item.created())),
                2 => Expected::Value(
                    found.filter(|it| it.is_string()).map_or(&value, |it| it.value()),
                ),
                _ => Expected::Exists(self.rng.random()),
            };
            builder.check(&Check { database, key: &key, expected });
        }
        for _ in 0..self.rng.random_range(1..5) {
            let (database, words) = (self.database(), self.words());
            builder.call(database, words.iter().map(Vec::as_slice));
        }
        let words = self.words();
        builder.otherwise(0, words.iter().map(Vec::as_slice));
        let mut bytes = Vec::new();
        builder.encode(&mut bytes);
        bytes
    }

    /// Draws a removal, which the leader bases on the state before this batch.
    fn removal(&mut self, state: &State, time: LogTimeMs, out: &mut Vec<u8>) {
        let reason = if self.rng.random_bool(0.7) { Reason::Ended } else { Reason::Evicted };
        let chance = self.rng.random();
        let leases = state.store.expiry().due_leases(time).take(3);
        let due = leases.chain(state.store.expiry().due_items(time).take(5));
        let items: Vec<_> = match reason {
            Reason::Ended => due.collect(),
            Reason::Evicted => state.store.database(0).any(chance).into_iter().collect(),
        };
        let removed = items.into_iter().map(|item| Removed {
            database: item.database(),
            version: item.version(),
            key: item.key(),
        });
        Removal::encode(reason, removed, out);
    }

    /// Draws the session and sequence number of a write, which may be a retry.
    fn name(&mut self) -> Option<SessionSequence> {
        if self.rng.random_bool(0.6) {
            return None;
        }
        let again = self.rng.random_bool(0.4);
        let name = self.sessions.choose_mut(&mut self.rng)?;
        name.sequence += u64::from(!again || name.sequence == 0);
        Some(*name)
    }
}

/// Generates the log of a seed, with the state and the reply after each entry.
pub fn log(seed: u64) -> (Vec<Batch>, Vec<(Seen, Vec<u8>)>) {
    let mut draw =
        Draw { rng: SmallRng::seed_from_u64(seed), sessions: Vec::new(), leases: Vec::new() };
    let mut state = State::new(HashSecret(1), BOUNDS);
    let (mut log, mut seen): (Vec<Batch>, Vec<_>) = (Vec::new(), Vec::new());
    // Some begin as clusters of the first release, with plain keys.
    let raised_at = draw.rng.random_range(0..6);
    let upgraded_at = raised_at + draw.rng.random_range(1..BATCHES / 2);
    let mut time = LogTimeMs(1000);
    for number in 0..BATCHES {
        time.0 += draw.rng.random_range(0..150);
        draw.leases.clear();
        state
            .store
            .database(LEASES)
            .each(|item| draw.leases.extend(id_of(item.key()).map(|id| id.0)));
        draw.leases.sort_unstable();
        let first = LogIndex(seen.len() as u64 + 1);
        let mut builder = BatchBuilder::new(first);
        if number == raised_at {
            let secret: [u8; 16] = draw.rng.random();
            builder.push(&Command::new(Op::Raise { version: 2, secret: &secret, nonce: None }));
        }
        if number == upgraded_at {
            let (version, secret) = (cluster_version::NEWEST, draw.rng.random::<[u8; 16]>());
            builder.push(&Command::new(Op::Raise { version, secret: &secret, nonce: None }));
            // A low step limit keeps the endless scripts short.
            let mut call = Vec::new();
            let words = ["CONFIG", "REPLICATE", "script-steps-max", "500000"];
            Call::encode(0, words.into_iter().map(str::as_bytes), &mut call);
            builder.push(&Command::new(Op::Call(Call::written(&call))));
        }
        if draw.rng.random_bool(0.05) {
            builder.push(&Command::new(Op::Noop));
        }
        for _ in 0..draw.rng.random_range(1..6) {
            push(&mut draw, &mut builder, &state, time, number > raised_at);
        }
        for _ in 0..draw.rng.random_range(0..3) {
            let (rng, revision) = (&mut draw.rng, state.etcd().revision());
            let write = crate::etcd::draw::Draw { rng, revision }.write();
            builder.push(&write.command(&mut Vec::new()));
        }
        for _ in 0..if number > raised_at { 2 } else { 0 } {
            let call =
                Writes { rng: &mut draw.rng, state: &state, database: 0, user: "default" }.draw();
            builder.push(&Command::new(Op::Call(Call::trusted(&call))));
        }
        if number > upgraded_at && number % 8 == 0 {
            // The floor is at its limit, so that commands are refused or evict keys.
            let when_full = [WhenFull::Refuse, WhenFull::EvictAny][number / 8 % 2];
            let floor = state.store.databases.size(Size::Floor);
            builder.set_memory_limit(MemoryLimit::with_floor(u64::MAX, floor, when_full));
        }
        let crc = log.last().map_or(0, |batch| batch.header().crc);
        let batch = builder.seal(Term(1), time, crc).expect("it has entries");
        execute(&mut state, &batch, |entry, reply| seen.push((entry, reply.to_vec())));
        log.push(batch);
    }
    (log, seen)
}

fn push(
    draw: &mut Draw,
    builder: &mut BatchBuilder,
    state: &State,
    time: LogTimeMs,
    is_raised: bool,
) {
    let mut bytes = Vec::new();
    let (key, value, other) = (draw.key(), draw.value(), draw.key());
    let op = match draw.rng.random_range(0..if is_raised { 20 } else { 6 }) {
        0 | 1 => Op::Set { key: &key, value: &value },
        2 => Op::Delete { key: &key },
        3 => {
            let pairs = [(&key[..], &value[..]), (&other[..], b"v")].into_iter();
            Op::SetMany(PairList::encode(pairs, &Limits::default(), &mut bytes).unwrap())
        }
        4 => {
            let keys = [&key[..], &other[..]].into_iter();
            Op::DeleteMany(KeyList::encode(keys, &Limits::default(), &mut bytes).unwrap())
        }
        5 => {
            let session = builder.next_index().0;
            draw.sessions.push(SessionSequence { session, sequence: 0 });
            let window = draw.rng.random_range(1..20);
            builder.push(&Command::new(Op::OpenSession { window }));
            return;
        }
        6..9 => {
            bytes = draw.transaction(state);
            Op::Transaction(Transaction::decode(&bytes).unwrap())
        }
        9 | 10 => {
            draw.removal(state, time, &mut bytes);
            builder.push(&Command::new(Op::Remove(Removal::decode(&bytes).unwrap())));
            return;
        }
        _ => {
            bytes = draw.call();
            Op::Call(Call::written(&bytes))
        }
    };
    builder.push(&Command { session: draw.name(), op });
}
