//! Finds the timeline that a node's log continues.

use kvorum_bucket::{Address, Bucket};
use kvorum_core::LogEnd;
use kvorum_protocol::LogIndex;

use super::names::{BASES, SEGMENTS, SegmentName, base_of, newest, timeline_of};
use crate::archive::error::ArchiveError;
use crate::archive::feed::Order;
use crate::archive::inventory::Base;
use crate::archive::local::Local;
use crate::archive::point::{Timeline, continues};

/// The newest objects of a timeline.
#[derive(Clone, Debug)]
pub(super) struct Tip {
    pub timeline: Timeline,
    pub directory: Address,
    /// The index after which the newest run starts, and its end. `None` without any object.
    pub run: Option<(LogIndex, LogEnd)>,
    pub base: Option<Base>,
}

/// The relation of a timeline's end to a node's log. A later variant is the better choice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Relation {
    /// The log has other entries.
    Foreign,
    /// The log starts after the end, or the timeline is empty. The node continues such a timeline
    /// only if it has recognized it earlier.
    Unknown,
    /// The log has not reached the end yet.
    Ahead,
    /// The end is in the log, and its checksum covers the whole history.
    Own,
}

impl Tip {
    /// Returns the tip of a timeline without objects.
    pub fn empty(archive: &Address, timeline: Timeline) -> Tip {
        Tip { timeline, directory: archive.join(&timeline.to_string()), run: None, base: None }
    }

    /// Lists the newest segment and the newest base.
    pub fn read(&mut self, bucket: &Bucket, floor: LogIndex) -> Result<(), ArchiveError> {
        let segment =
            newest(bucket, &self.directory, SEGMENTS, |it| SegmentName::decode(&it.name))?;
        self.run = segment.map(|it| (it.run, it.span.end));
        let decode = |it: &_| base_of(it, &self.directory, self.timeline.cluster);
        self.base = newest(bucket, &self.directory, BASES, decode)?;
        // After a gap, a run is only a base until the next write.
        if let Some(Base { end, .. }) = self.base
            && self.end().is_none_or(|log| log.index < end.index.min(floor))
        {
            self.run = Some((end.index, end));
        }
        Ok(())
    }

    pub fn end(&self) -> Option<LogEnd> {
        self.run.map(|(_, end)| end)
    }

    /// Returns the position of the newest base.
    pub fn base_end(&self) -> Option<LogEnd> {
        self.base.as_ref().map(|base| base.end)
    }

    /// Returns the newest base if it belongs to the run. It can be ahead of the log.
    pub fn base_of_run(&self) -> Option<&Base> {
        self.base.as_ref().filter(|base| self.run.is_some_and(|(start, _)| start <= base.end.index))
    }

    /// Returns the last batch that can be restored, if it belongs to the run. Even a run from the
    /// first entry gets a base, because one listing then shows that its objects still exist.
    pub fn restorable(&self) -> Option<LogEnd> {
        let base = self.base_of_run()?.end;
        Some(self.end().filter(|end| end.index > base.index).unwrap_or(base))
    }

    /// Whether any write can be restored.
    pub fn has_history(&self) -> bool {
        self.base_of_run().is_some()
    }

    pub fn relation(&self, order: &Order, local: &mut Local) -> Result<Relation, ArchiveError> {
        Ok(match self.end() {
            None => Relation::Unknown,
            Some(end) if end == order.committed => Relation::Own,
            Some(end) if order.has_diverged_from(&end) => Relation::Foreign,
            Some(end) if end.index >= order.last() => Relation::Ahead,
            Some(end) => match local.next_batch(&end, order)? {
                Some(next) if continues(&end, &next) => Relation::Own,
                Some(_) => Relation::Foreign,
                None => Relation::Unknown,
            },
        })
    }
}

/// Reads the tips of all timelines of a cluster but one.
pub(super) fn other_tips(
    bucket: &Bucket,
    archive: &Address,
    known: Timeline,
    floor: LogIndex,
) -> Result<Vec<Tip>, ArchiveError> {
    let names = bucket.directories(archive, &format!("{:016x}-", known.cluster.0))?;
    let timelines = names.iter().filter_map(|name| timeline_of(name)).filter(|it| *it != known);
    let read = |timeline| {
        let mut tip = Tip::empty(archive, timeline);
        tip.read(bucket, floor).map(|()| tip)
    };
    timelines.map(read).collect()
}
