//! Deletes the archive directories of removed members, once their last file has expired. A member
//! prunes only its own directory, and only while it runs.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use kvorum_bucket::Address;
use kvorum_config::Config;
use kvorum_core::rebuild::generation;
use kvorum_placement::Placement;
use kvorum_storage::archive::{ArchiveError, Catalog, owner_of_directory};
use kvorum_storage::{OnDemand, ThreadOptions};

use crate::connection::Connection;
use crate::{Error, Seeds};

const INTERVAL_MAX: Duration = Duration::from_secs(600);

/// The file in a removed member's directory that has its [`age`] in milliseconds.
const AGE_NAME: &str = "removed-for-ms";

/// When this process has first seen each directory of a removed member, and its age then.
type FirstSeen = BTreeMap<PathBuf, (Instant, Duration)>;

/// Runs the sweeps on their own thread, because the archive's disk may hang.
pub(super) struct Sweeper {
    thread: OnDemand<(Seeds, Placement)>,
    interval: Duration,
    due_at: Instant,
}

impl Sweeper {
    /// Returns `None` for a machine without an archive, or with a bucket, where no member has a
    /// directory of its own.
    pub fn new(config: &Config) -> Option<Sweeper> {
        let archive = config.archive_dir.clone().filter(|it| !Address::is_one(it))?;
        let retention = config.archive_retention;
        let mut first_seen = BTreeMap::new();
        let thread =
            OnDemand::new(ThreadOptions::named("kvorum-archive"), move |(seeds, placement)| {
                // The members report an archive that cannot be read.
                for path in
                    fs::read_dir(&archive).into_iter().flatten().flatten().map(|it| it.path())
                {
                    if let Err(error) =
                        expire(&path, retention, &mut first_seen, &seeds, &placement)
                    {
                        log::warn!(
                            "keeping the expired archive {} for now: {error}",
                            path.display()
                        );
                    }
                }
            });
        Some(Sweeper { thread, interval: INTERVAL_MAX.min(retention / 4), due_at: Instant::now() })
    }

    /// Starts a sweep if one is due.
    pub fn follow(&mut self, connection: &Connection, placement: &Placement) {
        if Instant::now() >= self.due_at {
            self.due_at = Instant::now() + self.interval;
            self.thread.clear();
            self.thread.submit((connection.seeds.clone(), placement.clone()));
        }
    }
}

/// Deletes a directory if its group's leader reports its node as removed. The directories of other
/// clusters, of a group that has left the store, and from before a rebuild may be the last copy.
///
/// The wall clock may be wrong, so the directory's [`age`] must also exceed the period.
fn expire(
    path: &Path,
    retention: Duration,
    first_seen: &mut FirstSeen,
    seeds: &Seeds,
    placement: &Placement,
) -> Result<(), Error> {
    let former = path.file_name().and_then(|name| {
        let (cluster, node) = owner_of_directory(name.to_str()?)?;
        let group = placement.groups.iter().find(|group| group.cluster == Some(cluster.0))?;
        (!group.members.is_empty() && group.member(node).is_none()).then_some((group, node))
    });
    let Some((group, node)) = former else { return Ok(()) };
    if age(path, first_seen, Instant::now()) <= retention
        || !last_change(path).is_some_and(|at| at.elapsed().is_ok_and(|it| it > retention))
    {
        return Ok(());
    }
    let connection = Connection::new(seeds.clone())?;
    let (report, status) = connection.report_at(group, &placement.addresses(group))?;
    if !report.members.is_retired(node) {
        return Ok(());
    }
    let predates_rebuild =
        |it: Catalog| generation(it.last_term().0) < generation(status.group.term);
    let catalog = match Catalog::open(&[path.to_owned()]) {
        Err(ArchiveError::Empty(_)) => None,
        Err(_) if !path.exists() => return Ok(()),
        catalog => Some(catalog.map_err(|it| Error::Failed(it.to_string()))?),
    };
    if catalog.is_some_and(predates_rebuild) {
        let reason = "it may have writes that a rebuild has lost; read them with `kvorum recover`, \
                      and then delete it";
        return Err(Error::Failed(reason.to_owned()));
    }
    match fs::remove_dir_all(path) {
        // Several machines may share the archive.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        result => result.map_err(|it| Error::Failed(format!("cannot delete it: {it}")))?,
    }
    log::info!("deleted {}, the expired archive of a removed member", path.display());
    Ok(())
}

/// Returns how long machines have run since they saw that a directory's member was removed, and
/// records it for the next start. The times of machines that run at once do not add up.
fn age(directory: &Path, first_seen: &mut FirstSeen, now: Instant) -> Duration {
    let path = directory.join(AGE_NAME);
    let recorded = fs::read_to_string(&path).ok().and_then(|text| text.parse().ok());
    let recorded = Duration::from_millis(recorded.unwrap_or(0));
    let (since, then) = *first_seen.entry(directory.to_owned()).or_insert((now, recorded));
    let age = recorded.max(then + (now - since));
    // Writing in place keeps the directory's time. A lost record only delays the deletion.
    let file = fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(path);
    _ = file.and_then(|mut file| file.write_all(age.as_millis().to_string().as_bytes()));
    age
}

fn last_change(directory: &Path) -> Option<SystemTime> {
    let own = directory.metadata().and_then(|it| it.modified()).ok()?;
    let mut files = (fs::read_dir(directory).ok()?)
        .filter(|entry| !entry.as_ref().is_ok_and(|it| it.file_name() == AGE_NAME))
        .map(|entry| entry?.metadata()?.modified());
    files.try_fold(own, |last, time| Some(last.max(time.ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_outlasts_a_restart_and_two_machines_do_not_double_it() {
        let (directory, start) = (tempfile::tempdir().unwrap(), Instant::now());
        let age_at = |seen: &mut FirstSeen, seconds| {
            age(directory.path(), seen, start + Duration::from_secs(seconds)).as_secs()
        };
        let [mut first, mut second, mut restarted] = [(); 3].map(|()| FirstSeen::new());
        for seconds in [0, 10, 20] {
            assert_eq!([&mut first, &mut second].map(|it| age_at(it, seconds)), [seconds; 2]);
        }
        assert_eq!([100, 105].map(|seconds| age_at(&mut restarted, seconds)), [20, 25]);
    }
}
