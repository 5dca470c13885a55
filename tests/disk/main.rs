//! What stands on disks: the log, snapshots and backups, in good and in bad days.

#[path = "../support/mod.rs"]
mod support;

mod backup;
mod compaction;
mod crash_images;
mod export;
mod formats;
mod log_fetch;
mod log_files;
mod repair;
mod restore;
mod snapshot_files;
