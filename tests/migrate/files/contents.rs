//! Compares two servers key by key, with ordinary commands.

use std::collections::BTreeMap;

use redis::{Connection, Value, cmd};

use super::ask;

/// The fields of `XINFO STREAM FULL` that every server has, and those that Redis 7.0 has added.
const STREAM_FIELDS: &str = "length last-generated-id entries groups name last-delivered-id \
                             pel-count pending consumers seen-time";
const STREAM_FIELDS_7: &str = "max-deleted-entry-id entries-added entries-read";

/// The commands of the older one of two servers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Release {
    Redis6,
    Redis7,
    /// Redis 7.4 and Valkey 9.
    FieldTtls,
}

#[track_caller]
pub fn assert_equal(mut left: Connection, mut right: Connection, release: Release) {
    let (left, right) = (contents(&mut left, release), contents(&mut right, release));
    assert_eq!(left.keys().collect::<Vec<_>>(), right.keys().collect::<Vec<_>>());
    for ((name, left), right) in left.iter().zip(right.values()) {
        assert_eq!(left.len(), right.len(), "{name}");
        if let Some((left, right)) = left.iter().zip(right).find(|(left, right)| left != right) {
            panic!("{name}: {left:.300} differs from {right:.300}");
        }
    }
}

fn contents(client: &mut Connection, release: Release) -> BTreeMap<String, Vec<String>> {
    let mut contents = BTreeMap::new();
    if release >= Release::Redis7 {
        let libraries: Vec<Value> = ask(client, "FUNCTION LIST WITHCODE");
        let code = |library: &Value| words(library.as_sequence().unwrap().last().unwrap());
        contents.insert("functions".to_owned(), sorted(libraries.iter().flat_map(code)));
    }
    for database in 0..16 {
        ask::<()>(client, &format!("SELECT {database}"));
        for key in ask::<Vec<Vec<u8>>>(client, "KEYS *") {
            let name = format!("{database} {}", key.escape_ascii());
            contents.insert(name, describe(client, &key, release));
        }
    }
    contents
}

fn describe(client: &mut Connection, key: &[u8], release: Release) -> Vec<String> {
    let mut read = |name: &str, rest: &[&str]| {
        let mut command = redis::Cmd::new();
        command.arg(name.split(' ').collect::<Vec<_>>()).arg(key).arg(rest);
        command.query::<Value>(client).unwrap()
    };
    let kind = words(&read("TYPE", &[])).concat();
    let expiry = match release {
        Release::Redis6 => (read("PTTL", &[]) != Value::Int(-1)).to_string(),
        _ => words(&read("PEXPIRETIME", &[])).concat(),
    };
    let value = match &kind[..] {
        "string" => words(&read("GET", &[])),
        "list" => words(&read("LRANGE", &["0", "-1"])),
        "set" => sorted(words(&read("SMEMBERS", &[]))),
        "zset" => {
            let pairs = words(&read("ZRANGE", &["0", "-1", "WITHSCORES"]));
            let pair = |it: &[String]| format!("{} {:?}", it[0], it[1].parse::<f64>().unwrap());
            pairs.chunks(2).map(pair).collect()
        }
        "stream" => stream_words(&read("XINFO STREAM", &["FULL", "COUNT", "0"]), release),
        _ => {
            let fields: BTreeMap<Vec<u8>, Vec<u8>> = cmd("HGETALL").arg(key).query(client).unwrap();
            let mut times = cmd("HPEXPIRETIME");
            times.arg(key).arg("FIELDS").arg(fields.len()).arg(fields.keys().collect::<Vec<_>>());
            let times = (release == Release::FieldTtls).then(|| times.query(client).unwrap());
            let fields = fields.iter().flat_map(|(name, value)| [name, value]);
            fields
                .map(|it| it.escape_ascii().to_string())
                .chain(times.iter().flat_map(words))
                .collect()
        }
    };
    [vec![kind, expiry], value].concat()
}

/// Flattens the description of a stream, a group or a consumer.
fn stream_words(description: &Value, release: Release) -> Vec<String> {
    let mut all = Vec::new();
    for (name, value) in description.as_map_iter().unwrap() {
        let name = words(name).concat();
        let is_in = |names: &str| names.split(' ').any(|known| known == name);
        if name == "groups" || name == "consumers" {
            all.extend(
                value.as_sequence().unwrap().iter().flat_map(|it| stream_words(it, release)),
            );
        } else if is_in(STREAM_FIELDS) || release >= Release::Redis7 && is_in(STREAM_FIELDS_7) {
            all.extend(words(value).into_iter().map(|word| format!("{name} {word}")));
        }
    }
    all
}

fn words(value: &Value) -> Vec<String> {
    match value {
        Value::Array(values) => values.iter().flat_map(words).collect(),
        // Escaping a long value takes an unoptimized test long.
        Value::BulkString(bytes) => {
            vec![String::from_utf8(bytes.clone()).unwrap_or_else(|_| format!("{bytes:?}"))]
        }
        Value::SimpleString(text) => vec![text.clone()],
        other => vec![format!("{other:?}")],
    }
}

fn sorted(words: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut words: Vec<_> = words.into_iter().collect();
    words.sort();
    words
}
