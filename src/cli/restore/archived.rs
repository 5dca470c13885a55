//! Point-in-time recovery: restores from archives and data directories, which are only read.

use std::path::PathBuf;

use kvorum_core::SalvagedState;
use kvorum_protocol::{ClusterId, LogIndex, LogTimeMs, MemberList};
use kvorum_state::store::HashSecret;
use kvorum_storage::archive::{Point, Rebuilt};

use super::load_threads;
use crate::Error;
use crate::output::Progress;
use crate::wal::{TIME_HELP, open_catalog, parse_time, warn};

// The flags that choose a point in an archive.
#[derive(Debug, clap::Args)]
pub(crate) struct PointFlags {
    #[arg(long, value_name = "TIME", value_parser = parse_time, group = "point",
        help = format!("Restore the state at this time: {TIME_HELP}"))]
    to_time: Option<LogTimeMs>,
    /// Restore the state after the write with this version; `kvorum wal find` prints it
    #[arg(long, value_name = "N", group = "point")]
    to_version: Option<u64>,
    /// The cluster whose history to restore, if several in the archive contain the point
    #[arg(long, value_name = "ID", value_parser = cluster_id, requires = "point")]
    pub cluster: Option<ClusterId>,
}

impl PointFlags {
    pub(crate) fn point(&self) -> Option<Point> {
        let version = self.to_version.map(|version| Point::Version(LogIndex(version)));
        self.to_time.map(Point::Time).or(version)
    }
}

fn cluster_id(text: &str) -> Result<ClusterId, &'static str> {
    let id = u64::from_str_radix(text, 16);
    id.map(ClusterId).map_err(|_| "expected a cluster ID as `kvorum wal ranges` prints it")
}

/// The state at a point in a cluster's history.
pub(crate) struct Archived {
    pub cluster: ClusterId,
    pub remains: SalvagedState,
    /// The highest version in the sources.
    pub highest: LogIndex,
}

impl Archived {
    /// Rebuilds the state at `point` for a new cluster of `members`.
    pub(crate) fn read(
        sources: &[PathBuf],
        point: Point,
        cluster: Option<ClusterId>,
        members: &MemberList,
    ) -> Result<Archived, Error> {
        let catalog = open_catalog(sources)?;
        let range = catalog.select(point, cluster)?;
        let mut progress = Progress::new("replaying the log", "MiB");
        let mut report = |bytes: u64| progress.at(bytes >> 20, None);
        let secret = HashSecret(rand::random());
        let Rebuilt { remains, avoided } =
            range.rebuild(point, members.clone(), secret, load_threads(), &mut report)?;
        progress.end();
        warn(&avoided)?;
        Ok(Archived { cluster: range.cluster, remains, highest: catalog.highest() })
    }
}

/// Returns the distance from the restored version `index` to the start of the new log, which is
/// above `highest` by at least half of `margin`.
///
/// The distance is a multiple of the margin, so that it is the same on all nodes even if the old
/// cluster keeps writing, or if their archives end at different versions.
pub(super) fn distance(index: LogIndex, highest: LogIndex, margin: u64) -> u64 {
    let later = highest.0 - index.0;
    match margin {
        0 => later,
        _ => later.saturating_add(margin / 2).div_ceil(margin).max(1).saturating_mul(margin),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_new_log_starts_above_the_archive_however_much_it_has_grown() {
        let from_ten = |highest, margin| distance(LogIndex(10), LogIndex(highest), margin);
        assert_eq!([10, 11, 510].map(|highest| from_ten(highest, 1000)), [1000; 3]);
        assert_eq!([511, 1015, 1510].map(|highest| from_ten(highest, 1000)), [2000; 3]);
        assert_eq!([0, 1, u64::MAX].map(|margin| from_ten(25, margin)), [15, 15, u64::MAX]);
    }
}
