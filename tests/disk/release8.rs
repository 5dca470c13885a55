//! The backup and the archive of release 0.1.2, at cluster version 8, are restored whole.
//!
//! That release wrote both from the directory in `fixtures/release8`, which never changes. The
//! archive has a snapshot at its last version, 68, so only an earlier version needs its log.

use crate::fixtures::{Fixtures, restore};
use crate::support::server::Server;

const FIXTURES: Fixtures = Fixtures("release8");

#[test]
fn a_backup_and_an_archive_are_restored() {
    let archive = FIXTURES.unpack("archive.tar.xz");
    for data in [
        restore(&FIXTURES.path("backup"), &[]),
        restore(archive.path(), &["--to-version=67"]),
        restore(archive.path(), &["--latest"]),
    ] {
        FIXTURES.assert_export(Server::start_in(data.path(), &[]).address(), "export.jsonl");
    }
}
