//! Entries of the etcd keyspace: messages with drawn fields, damaged ones, and arbitrary bytes.

use kvorum_core::etcd::Write;
use kvorum_fuzz::cluster::Cluster;

use crate::choices::Choices;

/// The fields of each entry's message, by tag from 1: `n` is a number, `b` is bytes, `-` is absent,
/// and any other letter is a message of `nested`.
const ENTRIES: [&str; Write::NAMES.len()] =
    ["bbnnnn", "bbn", "COO", "n", "nn", "n", "L", "nGKnn", "nn", "COO", "bnn"];

const NUMBERS: [i64; 12] = [0, 0, 0, 1, 1, 2, 3, 4, 9, -1, i64::MAX, i64::MIN];

const BYTES: [&[u8]; 6] = [b"", b"", b"\0", b"a", b"b", b"c"];

fn nested(kind: u8, choices: &mut Choices<'_>) -> &'static str {
    match kind {
        b'C' => choices.word("nnbn nnb-n nnb--n nnb---b nnb----n"),
        b'O' => choices.word("R -P -P --D ---T"),
        b'R' => choices.word("bb bbnnnn bbnnnnnnnnnnn"),
        b'P' => choices.word("bb bbn bbnnnn"),
        b'D' => "bbn",
        b'T' => "COO",
        b'K' => "bnnnbn",
        b'G' => "nn",
        _ => "n",
    }
}

fn varint(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

fn message(fields: &str, depth: usize, choices: &mut Choices<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    for (tag, kind) in (1..).zip(fields.bytes()) {
        let count = match kind {
            b'C' | b'O' | b'K' | b'G' | b'L' if depth > 6 => 0,
            b'C' | b'O' | b'K' | b'G' | b'L' => choices.below(3),
            _ => usize::from(kind != b'-'),
        };
        for _ in 0..count {
            if kind == b'n' {
                out.push(tag << 3);
                varint(choices.pick(&NUMBERS).cast_unsigned(), &mut out);
                continue;
            }
            let bytes = match kind {
                b'b' => choices.pick(&BYTES).to_vec(),
                _ => message(nested(kind, choices), depth + 1, choices),
            };
            out.push(tag << 3 | 2);
            varint(bytes.len() as u64, &mut out);
            out.extend(bytes);
        }
    }
    out
}

/// Applies a run of entries.
pub fn apply_some(cluster: &mut Cluster, choices: &mut Choices<'_>) {
    for _ in 0..16 {
        let entry = choices.below(ENTRIES.len());
        let mut bytes = message(ENTRIES[entry], 0, choices);
        match choices.below(8) {
            6 if !bytes.is_empty() => {
                let at = choices.below(bytes.len());
                bytes[at] = choices.byte();
            }
            7 => bytes = (0..choices.below(64)).map(|_| choices.byte()).collect(),
            _ => {}
        }
        cluster.etcd(Write::NAMES[entry], &bytes);
    }
}
