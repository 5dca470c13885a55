//! Data for the sources, and files that are built by hand.

use kvorum_commands::rdb::{Checksum, put_length};
use redis::{Connection, cmd};

use super::contents::Release;
use super::{LATER, run};

/// Returns text that LZF does not compress.
pub fn noise(seed: usize, len: usize) -> String {
    let word =
        |at: usize| format!("{:016x}", (seed << 20 | at).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    (1..=len.div_ceil(16)).map(word).collect::<String>()[..len].to_owned()
}

fn numbered(count: usize, element: impl Fn(usize) -> String) -> String {
    (0..count).map(element).collect::<Vec<_>>().join(" ")
}

/// Stores every type in each of its encodings, and keys that take several requests.
pub fn fill(client: &mut Connection, release: Release) {
    run(client, &format!("SET text hello; SET compressed {}; SET empty ", "ab".repeat(500)));
    run(client, "MSET i8 -7 i16 -300 i32 70000 i64 9000000000 padded 007; PFADD log a b c");
    cmd("SET").arg(b"\xff\r\n\0").arg(b"\0\xfe").exec(client).unwrap();
    run(client, "SADD integers 1 -70000 9000000000; SADD words a b 1; RPUSH short a 1 -5000");
    run(
        client,
        "ZADD scores -inf low inf high 0.1 tenth 1e300 huge 3 3; HSET user name Ada age 36",
    );
    for (name, count, len) in [("medium", 600, 70), ("large", 2500, 240)] {
        run(client, &format!("RPUSH {name}:list {}", numbered(count, |at| noise(at, len))));
        run(client, &format!("SADD {name}:set {}", numbered(count, |at| noise(at, len))));
        let pairs = numbered(count, |at| format!("{at}.1 {}", noise(at, len)));
        run(client, &format!("ZADD {name}:zset {pairs}; HSET {name}:hash {pairs}"));
    }
    stream(client, "stream", 10);
    stream(client, "large:stream", 3000);
    run(client, "XGROUP CREATE unused idle $ MKSTREAM; XADD drained 5-1 a b; XDEL drained 5-1");
    for key in ["text", "user", "large:list", "large:stream"] {
        run(client, &format!("PEXPIREAT {key} {LATER}"));
    }
    if release >= Release::Redis7 {
        let code = "#!lua name=greetings\nredis.register_function('hello', function() end)";
        cmd("FUNCTION").arg("LOAD").arg(code).exec(client).unwrap();
    }
    if release >= Release::FieldTtls {
        run(client, &format!("HPEXPIREAT user {LATER} FIELDS 1 age"));
        run(client, &format!("HPEXPIREAT medium:hash {LATER} FIELDS 2 1.1 2.1"));
        run(client, &format!("HPEXPIREAT large:hash {LATER} FIELDS 1 7.1"));
        run(client, "HPEXPIREAT large:hash 4102444800007 FIELDS 1 8.1");
    }
    run(client, "SELECT 15; SET text other; RPUSH short z; SELECT 0");
}

/// Adds a stream with two groups. Some of their pending entries are deleted or trimmed.
fn stream(client: &mut Connection, key: &str, len: usize) {
    let mut entries = redis::pipe();
    for at in 1..=200 {
        let name = if at % 7 == 0 { "other" } else { "usual" };
        entries.cmd("XADD").arg(key).arg(format!("{at}-1")).arg(name).arg(noise(at, len)).ignore();
    }
    entries.exec(client).unwrap();
    run(client, &format!("XGROUP CREATE {key} work 0; XGROUP CREATE {key} audit 100-1"));
    for (group, consumer) in [("work", "ada"), ("work", "bob"), ("audit", "ada")] {
        run(client, &format!("XREADGROUP GROUP {group} {consumer} COUNT 4 STREAMS {key} >"));
    }
    run(client, &format!("XGROUP CREATECONSUMER {key} work idle; XCLAIM {key} work bob 0 4-1"));
    run(client, &format!("XACK {key} work 3-1; XTRIM {key} MINID 2-0; XDEL {key} 6-1 200-1"));
}

/// Encodes a string of an RDB file.
pub fn string(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    put_length(bytes.as_ref().len() as u64, &mut out);
    [&out, bytes.as_ref()].concat()
}

/// Encodes a key with a string.
pub fn string_key(name: &str, value: &str) -> Vec<u8> {
    [vec![0], string(name), string(value)].concat()
}

/// Encodes a key with a list.
pub fn list_key(name: &str, elements: &[String]) -> Vec<u8> {
    let mut out = [vec![1], string(name)].concat();
    put_length(elements.len() as u64, &mut out);
    elements.iter().for_each(|element| out.extend(string(element)));
    out
}

pub fn expiry(ms: u64) -> Vec<u8> {
    [&[252][..], &ms.to_le_bytes()].concat()
}

/// Encodes a listpack as a string. Its entries are separated by spaces, and have under 64 bytes.
pub fn listpack(entries: &str) -> Vec<u8> {
    let encode = |entry: &str| match (entry.parse::<u8>(), u8::try_from(entry.len()).unwrap()) {
        (Ok(number @ ..128), _) => vec![number, 1],
        (_, len) => [&[0x80 | len], entry.as_bytes(), &[len + 1]].concat(),
    };
    let entries: Vec<_> = entries.split(' ').map(encode).collect();
    let size = u32::try_from(entries.concat().len() + 7).unwrap().to_le_bytes();
    let count = u16::try_from(entries.len()).unwrap().to_le_bytes();
    string([&size[..], &count, &entries.concat(), &[255]].concat())
}

/// Encodes the id of a module's type, and one string as its data.
pub fn module(name: &str, version: u64, data: &str) -> Vec<u8> {
    let alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let digits = name.chars().map(|it| alphabet.find(it).unwrap() as u64);
    let mut out = Vec::new();
    put_length(digits.fold(0, |id, digit| id << 6 | digit) << 10 | version, &mut out);
    [out, vec![5], string(data), vec![0]].concat()
}

/// Returns the command that Redis 8.10 propagates for `HIMPORT SET`, whose payload has no checksum.
pub fn himport(key: &str, fields: &str, values: &str) -> Vec<u8> {
    let values = listpack(&format!("7 {values}"));
    let payload = [&[29, 0][..], &listpack(fields), &values, &[15, 0], &[0; 8]].concat();
    crate::support::resp::encode(&[b"RESTORE", key.as_bytes(), b"0", &payload, b"REPLACE"])
}

/// Returns an RDB file of this version with these records.
pub fn rdb(version: u16, records: &[&[u8]]) -> Vec<u8> {
    let header =
        if version < 80 { format!("REDIS{version:04}") } else { format!("VALKEY{version:03}") };
    let mut file = [header.as_bytes(), &records.concat(), &[255]].concat();
    let mut checksum = Checksum::default();
    checksum.update(&file);
    file.extend(checksum.bytes());
    file
}

/// Returns an AOF of commands, which are separated by semicolons.
pub fn aof(commands: &str) -> Vec<u8> {
    let encode =
        |command: &str| crate::support::resp::encode_text(&command.split(' ').collect::<Vec<_>>());
    commands.split("; ").map(encode).collect::<String>().into()
}
