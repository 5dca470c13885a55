//! Rebuilds the state at a point: loads a base, and replays batches as a starting node does.

use std::ops::ControlFlow;

use kvorum_core::state::store::HashSecret;
use kvorum_core::state::store::tier::Tiering;
use kvorum_core::{LogEnd, Recovery, SalvagedState, SessionBounds};
use kvorum_protocol::batch::MemoryLimit;
use kvorum_protocol::{Batch, BatchBuilder, LogIndex, Lsn, MemberList};

use super::error::ArchiveError;
use super::point::{Checkpoint, Coverage, Point};
use super::range::Range;
use crate::snapshot::{self, LoadOptions};

/// The state at a point.
pub struct Rebuilt {
    /// The state, and the head of its snapshot.
    pub remains: SalvagedState,
    /// The errors of damaged files that other files have replaced.
    pub avoided: Vec<ArchiveError>,
    /// The last version at which the state hash equals that of the archiving node, or 0.
    pub confirmed: LogIndex,
    /// The first version at which it differs.
    pub diverged: Option<LogIndex>,
}

impl Range {
    /// Rebuilds the state at `point`, for a new cluster of `members`. `threads` load the base, and
    /// `progress` receives the number of log bytes replayed.
    ///
    /// # Errors
    /// A file that the point needs is damaged, or a wrong clock has made its time ambiguous.
    ///
    /// # Panics
    /// If the range's [coverage](Range::coverage) does not contain the point.
    pub fn rebuild(
        &self,
        point: Point,
        members: MemberList,
        secret: HashSecret,
        threads: usize,
        tiering: Option<Tiering>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Rebuilt, ArchiveError> {
        let coverage = self.coverage().filter(|coverage| coverage.contains(point));
        let coverage = coverage.expect("the range contains the point");
        let interrupted = |cause, end: LogEnd| {
            let intact = Coverage { last: (end.index, end.time), ..coverage };
            let intact = Some(intact).filter(|intact| intact.first.0 <= intact.last.0);
            match cause {
                ArchiveError::Bucket(_) | ArchiveError::Io { action: "write" | "create", .. } => {
                    cause
                }
                _ => ArchiveError::Interrupted { point, cause: Box::new(cause), intact },
            }
        };
        let versions = match point {
            Point::Time(time) => self.versions_at(time, coverage.first.0),
            Point::Version(_) => Ok(None),
        };
        let point = match versions.map_err(|it| interrupted(it, LogEnd::default()))?.as_deref() {
            Some(&[version]) => Point::Version(version),
            Some(&[first, .., last]) => {
                let (cluster, versions) = (self.cluster, (first, last));
                return Err(ArchiveError::WrongClock { point, cluster, versions });
            }
            _ => point,
        };
        let mut avoided = Vec::new();
        let Some((mut end, mut recovery)) =
            self.load(point, secret, threads, tiering, &mut avoided)
        else {
            return Err(interrupted(avoided.swap_remove(0), LogEnd::default()));
        };
        recovery.start(Lsn(0), end.term, None, end);
        recovery.committed(self.span.end.index);
        let (start, mut bytes, mut refusal) = (end, 0, None);
        // A time is reached only at the first later batch, or at the end of the range.
        let is_reached = |end: &LogEnd| point == Point::Version(end.index);
        let (mut confirmed, mut diverged) = (start.index, None);
        let mut replay = |batch: &Batch, checkpoint: Option<Checkpoint>| {
            let Some(batch) = part_up_to(point, batch) else { return ControlFlow::Break(()) };
            refusal = recovery.batch(Lsn(1), batch.header(), batch.bytes()).err();
            if refusal.is_some() {
                return ControlFlow::Break(());
            }
            end = LogEnd::of(batch.header());
            match checkpoint.filter(|it| it.index == end.index) {
                Some(it) if it.state_hash == recovery.state_hash() => confirmed = it.index,
                Some(it) => diverged = diverged.or(Some(it.index)),
                None => {}
            }
            bytes += batch.bytes().len() as u64;
            progress(bytes);
            if is_reached(&end) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        if !is_reached(&start) {
            let result = self.read(start, Some(point), &mut avoided, &mut replay);
            result.map_err(|cause| interrupted(cause, end))?;
        }
        if let Some(error) = refusal {
            return Err(interrupted(ArchiveError::Replay(error), end));
        }
        Ok(Rebuilt { remains: recovery.into_remains(members), avoided, confirmed, diverged })
    }

    /// Loads the newest intact base that is not after `point`. Adds the errors of newer ones to
    /// `errors`.
    fn load(
        &self,
        point: Point,
        secret: HashSecret,
        threads: usize,
        tiering: Option<Tiering>,
        errors: &mut Vec<ArchiveError>,
    ) -> Option<(LogEnd, Recovery)> {
        let bases = self.bases.iter().rev();
        for (file, base) in bases.filter(|(_, base)| point.includes(base.end.index, base.end.time))
        {
            let (cluster, bounds) = (Some(self.cluster), SessionBounds::default());
            let options = LoadOptions {
                tiering: tiering.clone(),
                reads_chunks: true,
                ..LoadOptions::default()
            };
            let loaded = file.open(false).and_then(|disk| {
                Ok(snapshot::load_with(
                    &*disk, &base.info, cluster, threads, secret, bounds, options,
                )?)
            });
            match loaded {
                Ok((head, state)) => return Some((head.end, Recovery::from_snapshot(head, state))),
                Err(error) => errors.push(error),
            }
        }
        self.is_complete().then(|| (LogEnd::default(), Recovery::new(secret).with_tiering(tiering)))
    }
}

/// Returns the entries of `batch` that the state at `point` includes, if any. Each entry is atomic,
/// so the state within a batch is one that the cluster has had. Within a gap, it is that before it.
fn part_up_to(point: Point, batch: &Batch) -> Option<Batch> {
    let header = batch.header();
    let is_included = |index| point.includes(index, header.log_time);
    if is_included(header.last_index()) {
        return Some(batch.clone());
    }
    let mut builder = BatchBuilder::new(header.first_index);
    if let (true, Point::Version(last)) = (batch.is_gap(), point) {
        let count = last.0.checked_sub(header.first_index.0)? + 1;
        builder.skip(u32::try_from(count).expect("the point is inside the gap"));
    }
    for (_, command) in batch.entries().take_while(|(index, _)| is_included(*index)) {
        builder.push(&command);
    }
    builder.set_memory_limit(MemoryLimit::of(batch.bytes()));
    builder.seal(header.term, header.log_time, header.prev_crc)
}
