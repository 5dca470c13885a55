//! Opens, verifies and summarizes a snapshot or a backup.

use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::sync::Arc;

use kvorum_storage::archive::{ArchiveError, Buckets as _};
use kvorum_storage::disk::{Disk, FileDisk, SingleFile};
use kvorum_storage::snapshot::{SnapshotError, Summary, Verified, verify_backup};
use serde_json::json;

use crate::Error;
use crate::downloads::{Downloads, STANDARD, address_of, open_bucket};
use crate::output::JsonFlag;

/// The name of a download on its disk. It is not that of an incremental snapshot.
const DOWNLOAD_NAME: &str = "backup";

pub(crate) fn verify_file(file: &Path) -> Result<Vec<Verified>, SnapshotError> {
    let FileOfDisk { disk, name } = FileOfDisk::find(file)?;
    verify_backup(&*disk, &name)
}

/// Verifies a file, standard input, or an object while it is downloaded.
pub(crate) fn verify_source(source: &Path) -> Result<Vec<Verified>, Error> {
    let Some(address) = address_of(source)? else {
        let FileOfDisk { disk, name } = FileOfDisk::open(source, &Downloads::temporary())?;
        return Ok(verify_backup(&*disk, &name)?);
    };
    let verify = || {
        let download = open_bucket(&address)?.download(&address)?;
        let stream = SingleFile::of_stream(source.to_owned(), download.size(), download);
        Ok::<_, ArchiveError>(verify_backup(&stream, DOWNLOAD_NAME)?)
    };
    Ok(verify()?)
}

/// Prints one line for each snapshot.
pub(crate) fn print_summary(snapshots: &[Verified], json: &JsonFlag) -> Result<(), Error> {
    summaries(snapshots).into_iter().try_for_each(|(text, object)| json.print(text, &object))
}

/// Describes each snapshot, as text and as JSON.
pub(crate) fn summaries(snapshots: &[Verified]) -> Vec<(String, serde_json::Value)> {
    let mut lines = Vec::new();
    for Verified { summary, map, etcd, consul_records, .. } in snapshots {
        let Summary { index, term, keys, sessions, bytes, cluster, cluster_version } = summary;
        let cluster = format!("{:016x}", cluster.0);
        let mut text = format!(
            "index={index} term={term} keys={keys} sessions={sessions} bytes={bytes} \
             cluster={cluster}"
        );
        let mut object = json!({
            "index": index.0, "term": term.0, "keys": keys, "sessions": sessions, "bytes": bytes,
            "cluster": cluster, "cluster_version": cluster_version,
        });
        if let Some(map) = map.as_ref().filter(|map| map.groups.len() > 1) {
            let (group, slots) = (map.own, map.slots_of(map.own).len());
            text += &format!(" group={group} slots={slots}");
            object["group"] = group.into();
            object["slots"] = slots.into();
        }
        if let Some(kvorum_etcd::Totals { keys, revision }) = *etcd {
            text += &format!(" etcd_keys={keys} etcd_revision={revision}");
            object["etcd_keys"] = keys.into();
            object["etcd_revision"] = revision.into();
        }
        if *consul_records > 0 {
            text += &format!(" consul_records={consul_records}");
            object["consul_records"] = json!(consul_records);
        }
        lines.push((text, object));
    }
    lines
}

/// A file's name and its directory, opened read-only.
#[derive(Clone)]
pub(super) struct FileOfDisk {
    pub disk: Arc<dyn Disk>,
    pub name: String,
}

impl FileOfDisk {
    /// Like `find`, but first copies an object or standard input to a temporary file.
    pub(super) fn open(source: &Path, downloads: &Downloads) -> Result<FileOfDisk, Error> {
        let copy = if let Some(address) = address_of(source)? {
            let download = open_bucket(&address)?.download(&address).map_err(ArchiveError::from)?;
            downloads.save(&address, download)?
        } else if source != Path::new(STANDARD) {
            return Ok(FileOfDisk::find(source)?);
        } else if io::stdin().is_terminal() {
            return Err(Error::Refused(
                "standard input is a terminal; pipe a backup into it".into(),
            ));
        } else {
            downloads.copy(Path::new("standard input"), io::stdin().lock(), None)?
        };
        Ok(FileOfDisk { disk: Arc::new(copy), name: DOWNLOAD_NAME.to_owned() })
    }

    pub(super) fn find(file: &Path) -> Result<FileOfDisk, SnapshotError> {
        let fail = |source| SnapshotError::Io { action: "read", path: file.to_owned(), source };
        // The data directory's own files are no symbolic links, but this one may be.
        let real = file.canonicalize().map_err(fail)?;
        let name = real.file_name().and_then(|name| name.to_str());
        let (Some(directory), Some(name), true) = (real.parent(), name, real.is_file()) else {
            return Err(SnapshotError::NotSnapshot { path: file.to_owned() });
        };
        Ok(FileOfDisk {
            disk: Arc::new(FileDisk::open_read_only(directory)),
            name: name.to_owned(),
        })
    }
}
