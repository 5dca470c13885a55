//! The names of objects. A name has all that a reader needs to choose objects, and a listing has
//! the newest object of a kind first.

use std::path::PathBuf;

use kvorum_bucket::{Address, Bucket, Error, Object};
use kvorum_core::LogEnd;
use kvorum_core::state::store::VERSION_END;
use kvorum_protocol::{ClusterId, LogIndex, LogTimeMs, Term};

use crate::archive::inventory::Base;
use crate::archive::point::{Span, Timeline};
use crate::snapshot::SnapshotInfo;

pub(super) const SEGMENTS: &str = "log-";
pub(super) const BASES: &str = "snapshot-";

/// The contents of a segment's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentName {
    pub span: Span,
    /// The index after which the segment's run starts.
    pub run: LogIndex,
}

impl SegmentName {
    pub fn encode(&self) -> String {
        let Span { start, first_time, end } = self.span;
        let (end, start) = (position(&end, !end.index.0), position(&start, start.index.0));
        format!("{SEGMENTS}{end}-{start}-{:x}-{:x}.kva", first_time.0, self.run.0)
    }

    pub fn decode(name: &str) -> Option<SegmentName> {
        let [a, b, c, d, e, f, g, h, time, run] = numbers(name, SEGMENTS, ".kva")?;
        let (end, start) = (log_end([!a, b, c, d])?, log_end([e, f, g, h])?);
        let span = Span { start, first_time: LogTimeMs(time), end };
        let decoded = SegmentName { span, run: LogIndex(run) };
        (start.index < end.index && decoded.encode() == name).then_some(decoded)
    }
}

/// Whether a segment belongs before the newer one that starts at `wanted`, possibly with a gap. The
/// others overlap it: a former leader's last uploads, or those of a copy of the store.
pub(super) fn precedes(end: &LogEnd, wanted: &LogEnd) -> bool {
    end == wanted || end.index < wanted.index
}

pub(super) fn base_name(end: &LogEnd) -> String {
    format!("{BASES}{}.kv", position(end, !end.index.0))
}

/// Returns the base that an object of a timeline is.
pub(super) fn base_of(object: &Object, directory: &Address, cluster: ClusterId) -> Option<Base> {
    let [a, b, c, d] = numbers(&object.name, BASES, ".kv")?;
    let end = log_end([!a, b, c, d]).filter(|end| base_name(end) == object.name)?;
    let path = path_of(&directory.join(&object.name));
    let info = SnapshotInfo { index: end.index, bytes: object.bytes, path, keys_bytes: None };
    Some(Base { info, cluster, end })
}

/// Returns the timeline that a directory has.
pub(super) fn timeline_of(name: &str) -> Option<Timeline> {
    let [cluster, id] = numbers(name, "", "")?;
    Some(Timeline { cluster: ClusterId(cluster), id }).filter(|it| it.to_string() == name)
}

/// Returns the newest object of a kind, and passes over those that are not kvorum's.
pub(super) fn newest<T>(
    bucket: &Bucket,
    directory: &Address,
    kind: &str,
    decode: impl Fn(&Object) -> Option<T>,
) -> Result<Option<T>, Error> {
    let mut after = None;
    while let Some(object) = bucket.list(directory, kind, after.as_deref(), 1)?.pop() {
        if let Some(found) = decode(&object) {
            return Ok(Some(found));
        }
        after = Some(object.name);
    }
    Ok(None)
}

/// Returns an address as messages show it.
pub(super) fn path_of(address: &Address) -> PathBuf {
    address.to_string().into()
}

fn position(end: &LogEnd, index: u64) -> String {
    format!("{index:016x}-{:x}-{:x}-{:x}", end.term.0, end.time.0, end.crc)
}

fn log_end([index, term, time, crc]: [u64; 4]) -> Option<LogEnd> {
    let index = Some(LogIndex(index)).filter(|index| *index < VERSION_END)?;
    Some(LogEnd { index, term: Term(term), time: LogTimeMs(time), crc: crc.try_into().ok()? })
}

fn numbers<const N: usize>(name: &str, start: &str, end: &str) -> Option<[u64; N]> {
    let parts = name.strip_prefix(start)?.strip_suffix(end)?.split('-');
    parts.map(|it| u64::from_str_radix(it, 16).ok()).collect::<Option<Vec<_>>>()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segment(start: u64, end: u64) -> SegmentName {
        let at = |index| log_end([index, 2, 1000 + index, 7]).unwrap();
        let span = Span { start: at(start), first_time: LogTimeMs(1001), end: at(end) };
        SegmentName { span, run: LogIndex(3) }
    }

    #[test]
    fn newer_segments_sort_first_and_names_are_exact() {
        let [old, new] = [segment(3, 15), segment(15, 16)].map(|it| it.encode());
        assert!(new < old, "{new} {old}");
        assert_eq!(SegmentName::decode(&old), Some(segment(3, 15)));
        for wrong in [old.replace("-7-", "-07-"), old.clone() + "x", segment(5, 5).encode()] {
            assert_eq!(SegmentName::decode(&wrong), None, "{wrong}");
        }
    }
}
