//! Opens, verifies and summarizes a snapshot or a backup.

use std::path::Path;

use kvorum_storage::disk::FileDisk;
use kvorum_storage::snapshot::{SnapshotError, Summary, Verified, verify_backup};
use serde_json::json;

use crate::Error;
use crate::output::JsonFlag;

pub(crate) fn verify_file(file: &Path) -> Result<Vec<Verified>, SnapshotError> {
    let FileOfDisk { disk, name } = FileOfDisk::find(file)?;
    verify_backup(&disk, &name)
}

/// Prints one line for each snapshot.
pub(crate) fn print_summary(snapshots: &[Verified], json: &JsonFlag) -> Result<(), Error> {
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
            (object["group"], object["slots"]) = (group.into(), slots.into());
        }
        if let Some(kvorum_etcd::Totals { keys, revision }) = *etcd {
            text += &format!(" etcd_keys={keys} etcd_revision={revision}");
            (object["etcd_keys"], object["etcd_revision"]) = (keys.into(), revision.into());
        }
        if *consul_records > 0 {
            text += &format!(" consul_records={consul_records}");
            object["consul_records"] = json!(consul_records);
        }
        json.print(text, &object)?;
    }
    Ok(())
}

/// A file's name and its directory, opened read-only.
pub(super) struct FileOfDisk {
    pub disk: FileDisk,
    pub name: String,
}

impl FileOfDisk {
    pub(super) fn find(file: &Path) -> Result<FileOfDisk, SnapshotError> {
        let fail = |source| SnapshotError::Io { action: "read", path: file.to_owned(), source };
        // The data directory's own files are no symbolic links, but this one may be.
        let real = file.canonicalize().map_err(fail)?;
        let name = real.file_name().and_then(|name| name.to_str());
        let (Some(directory), Some(name), true) = (real.parent(), name, real.is_file()) else {
            return Err(SnapshotError::NotSnapshot { path: file.to_owned() });
        };
        Ok(FileOfDisk { disk: FileDisk::open_read_only(directory), name: name.to_owned() })
    }
}
