//! The replicated record of `FT.DROPINDEX DD`.
//!
//! A log entry cannot read an index. So the command only adds a [`Deletion`] to this record. The
//! leader then finds the documents, and names them with their versions in further entries.
//!
//! The record is a sequence of RESP arrays of bulk strings: `since NAME VERSION` for a [`Start`],
//! and `delete KEY-SET SINCE UNTIL WORD...` for a deletion.

use std::ops::Range;
use std::str::FromStr;

use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::SEARCH_CATALOG_BYTES_MAX;
use kvorum_protocol::resp::{Reply, Version};

use crate::catalog::lists;
use crate::{Result, check_limit};

/// The contents of the record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deletions<'a> {
    /// The indexes that were created with `SKIPINITIALSCAN`.
    pub starts: Vec<Start<'a>>,
    /// The unfinished deletions, in the order in which the leader executes them.
    pub pending: Vec<Deletion<'a>>,
}

/// The name of an index, and the entry that has created it. Older keys are not its documents.
pub type Start<'a> = (&'a [u8], LogIndex);

/// The documents of a dropped index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion<'a> {
    /// The store index of their database, which `SWAPDB` does not change.
    pub key_set: u8,
    /// Their versions. The end is the entry that has dropped the index.
    pub versions: Range<LogIndex>,
    /// The input of [`Schema::parse`](crate::Schema::parse).
    pub words: Vec<&'a [u8]>,
}

impl<'a> Deletions<'a> {
    /// The key of the record among the replicated settings. It is absent if it would be empty.
    pub const KEY: &'static [u8] = b"search-deletions";

    /// Decodes a record up to its first invalid part.
    pub fn decode(record: &'a [u8]) -> Deletions<'a> {
        let mut all = Deletions::default();
        let version = |word| number(word).map(LogIndex);
        _ = lists(record).try_for_each(|list| {
            match list[..] {
                [b"since", name, since] => all.starts.push((name, version(since)?)),
                [b"delete", key_set, since, until, ref words @ ..] => all.pending.push(Deletion {
                    key_set: number(key_set)?,
                    versions: version(since)?..version(until)?,
                    words: words.into(),
                }),
                _ => return None,
            }
            Some(())
        });
        all
    }

    /// Returns the record.
    ///
    /// # Errors
    /// It exceeds its limit.
    pub fn encode(&self) -> Result<Vec<u8>> {
        let mut record = Vec::new();
        let mut reply = Reply::new(&mut record, Version::Resp2);
        let mut put = |list: &[&[u8]]| {
            reply.array(list.len());
            list.iter().for_each(|word| reply.bulk(word));
        };
        for (name, since) in &self.starts {
            put(&[b"since", name, since.to_string().as_bytes()]);
        }
        for Deletion { key_set, versions, words } in &self.pending {
            let numbers =
                [(*key_set).into(), versions.start.0, versions.end.0].map(|it| it.to_string());
            let numbers = numbers.each_ref().map(String::as_bytes);
            put(&[&[&b"delete"[..]], &numbers[..], words].concat());
        }
        let max = 2 * SEARCH_CATALOG_BYTES_MAX;
        check_limit("bytes of unfinished deletions", record.len(), max).map(|()| record)
    }
}

fn number<T: FromStr>(word: &[u8]) -> Option<T> {
    str::from_utf8(word).ok()?.parse().ok()
}
