//! Tests of the log, snapshots and backups, with and without disk faults.

mod archive;
mod backup;
mod collections;
mod compaction;
mod crash_images;
mod export;
mod file_systems;
mod fixtures;
mod formats;
mod groups;
mod log_fetch;
mod log_files;
mod release10;
mod release11;
mod release8;
mod release9;
mod repair;
mod restore;
mod snapshot_files;

use kvorum_test_support as support;
