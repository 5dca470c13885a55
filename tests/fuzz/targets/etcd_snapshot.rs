//! The reader of etcd's snapshot files. The input is a file, which is read as it is, and again with
//! a correct checksum in its first meta page.
//!
//! The reader does not panic, loop or allocate what the file merely claims, and returns only keys
//! that an import accepts. It is included by path, because its crate also needs TLS and HTTP/2,
//! which take minutes to build with instrumentation.
#![no_main]
#![allow(dead_code)]

#[path = "../../../src/migrate/etcd/snapshot.rs"]
mod snapshot;

use std::collections::BTreeSet;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt;

use kvorum_formats::bolt;
use kvorum_fuzz::{bounded, decoder_bytes};
use libfuzzer_sys::fuzz_target;
use snapshot::Snapshot;

fuzz_target!(|input: &[u8]| bounded(decoder_bytes(input), || {
    read(input);
    let mut file = input.to_vec();
    if let Some((fields, sum)) = file.get_mut(16..80).and_then(<[u8]>::split_last_chunk_mut) {
        *sum = bolt::checksum(fields).to_le_bytes();
        read(&file);
    }
}));

struct Memory<'a>(&'a [u8]);

impl FileExt for Memory<'_> {
    fn read_at(&self, out: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.get(offset as usize..).unwrap_or_default().read(out)
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<usize> {
        panic!("the reader does not write");
    }
}

fn read(file: &[u8]) {
    bolt::is_bolt(&Memory(file));
    let snapshot = match Snapshot::open(Memory(file), file.len() as u64) {
        Ok(snapshot) => snapshot,
        Err(problem) => return assert!(!problem.to_string().contains('\n')),
    };
    let (mut keys, mut end) = (BTreeSet::new(), 0);
    for &record in &snapshot.records {
        assert!(record.offset >= end, "the records overlap");
        end = record.offset + record.len;
        let kv = snapshot.key(record).expect("the record has been checked");
        assert!(1 <= kv.create_revision && kv.create_revision <= kv.mod_revision);
        assert!(kv.mod_revision <= snapshot.revision && kv.version >= 1);
        assert!(!kv.key.is_empty() && keys.insert(kv.key));
    }
    assert!(snapshot.revision >= 1 && !snapshot.leases.contains_key(&0));
}
