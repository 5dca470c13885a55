//! Search: definitions, documents, queries and aggregations. The input has lines of words between
//! tabs: the arguments of `FT.CREATE`, a search, and documents. The first word of a document is its
//! key, and the others are a JSON text or the fields of a hash.
//!
//! Each reply is valid RESP, and an index without documents has no memory.
#![no_main]

use std::collections::BTreeMap;

use kvorum_collections::{Collection, CollectionRef, Kind};
use kvorum_fuzz::{bounded, reply};
use kvorum_json::Document;
use kvorum_protocol::limits::{REPLY_BYTES_MAX, SEARCH_BYTES_MAX};
use kvorum_protocol::resp::{Reply, Version, convert_neutral};
use kvorum_search::{Dialect, Index, Job, Progress, Result, Schema, Source, put_info};
use libfuzzer_sys::fuzz_target;

/// Groupings of lists can multiply the rows without end.
const OUTPUT_STEPS_MAX: usize = 200;

enum Value {
    Hash(Collection),
    Json(Document),
}

struct Documents<'a>(BTreeMap<&'a [u8], Value>);

impl Source for Documents<'_> {
    fn get(&self, key: &[u8]) -> Option<CollectionRef<'_>> {
        Some(match self.0.get(key)? {
            Value::Hash(hash) => hash.as_ref(),
            Value::Json(json) => CollectionRef::Packed(Kind::Json, &json.text),
        })
    }

    fn fetch(&self, _: &mut dyn Iterator<Item = &[u8]>) -> bool {
        true
    }
}

fuzz_target!(|input: &[u8]| bounded(2 * SEARCH_BYTES_MAX, || _ = run(input)));

fn run(input: &[u8]) -> Result {
    let lines = input.split(|byte| *byte == b'\n');
    let mut lines = lines.map(|line| Vec::from_iter(line.split(|byte| *byte == b'\t')));
    let mut index = Index::new(Schema::parse(&lines.next().unwrap_or_default())?, 0);
    let command = lines.next().unwrap_or_default();
    let mut job = Job::new(&command, &index, Dialect::Redis)?;
    let mut documents = Documents(BTreeMap::new());
    for (words, version) in lines.zip(0..) {
        let (key, mut hash) = (words[0], Collection::new(Kind::Hash));
        for [name, value] in words[1..].as_chunks().0 {
            hash.hash_mut().insert(name, value, None);
        }
        let value = match (index.schema().kind, Document::parse(words[words.len() - 1])) {
            (Kind::Json, Ok(json)) => Value::Json(json),
            (Kind::Json, Err(_)) => continue,
            _ => Value::Hash(hash),
        };
        documents.0.insert(key, value);
        index.put(key, version, None, documents.get(key).unwrap(), None, usize::MAX);
        // The plan finds the first documents, and the others are changes.
        if version >= 2 {
            job.step(&index, &documents)?;
        }
    }
    while job.step(&index, &documents)? != Progress::Ready {}

    let (mut info, cursor) = (Vec::new(), job.new_cursor(1, &command, &index, Dialect::Redis));
    put_info(
        b"index",
        &index,
        kvorum_search::NodeFacts { built: 1.0, cursors: 0 },
        Dialect::Redis,
        &mut Reply::neutral(&mut info, REPLY_BYTES_MAX),
    );
    while index.remove_any().is_some() {}
    assert_eq!(index.bytes(), 0);

    let mut output = job.finish(None, cursor);
    let found = (0..OUTPUT_STEPS_MAX).find_map(|_| output.step(0).transpose()).transpose()?;
    for neutral in found.into_iter().chain([info]) {
        for version in [Version::Resp2, Version::Resp3] {
            let mut bytes = neutral.clone();
            convert_neutral(&mut bytes, 0, version, &mut Vec::new());
            reply::check(&bytes, 1);
        }
    }
    Ok(())
}
