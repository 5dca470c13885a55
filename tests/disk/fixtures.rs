//! Opens the stored files of earlier releases.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::support::process::{output_of, succeeds};
use crate::support::server::kvorum;
use crate::support::tool;

/// A directory in `tests/fixtures`.
pub struct Fixtures(pub &'static str);

impl Fixtures {
    pub fn path(&self, name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(self.0).join(name)
    }

    pub fn unpack_into(&self, name: &str, directory: &Path) {
        fs::create_dir_all(directory).unwrap();
        let packed = self.path(name);
        let [packed, directory] = [&*packed, directory].map(|path| path.to_str().unwrap());
        tool("tar", &["-xf", packed, "-C", directory, "--strip-components=1", "--no-same-owner"]);
    }

    pub fn unpack(&self, name: &str) -> TempDir {
        let directory = tempfile::tempdir().unwrap();
        self.unpack_into(name, directory.path());
        directory
    }

    /// Compares an export with a stored one. That may omit database 5, which has large values.
    #[track_caller]
    pub fn assert_export(&self, address: &str, name: &str) {
        const LARGE: &str = r#""database":5"#;
        let expected = fs::read_to_string(self.path(name)).unwrap();
        let export = output_of(kvorum().args([
            "export",
            "--keys-only",
            "--skip-unsupported",
            "-u",
            address,
            "-",
        ]));
        let is_whole = expected.contains(LARGE);
        let mut lines = Vec::from_iter(export.lines().filter(|it| is_whole || !it.contains(LARGE)));
        lines.sort_unstable();
        lines.iter().zip(expected.lines()).for_each(|(found, line)| assert_eq!(*found, line));
        assert_eq!(lines.len(), expected.lines().count());
    }
}

/// Returns the data directory that `kvorum restore` creates from a file or a directory.
#[track_caller]
pub fn restore(source: &Path, flags: &[&str]) -> TempDir {
    restored_by(kvorum().arg("restore").arg(source).args(flags))
}

/// Runs a `kvorum restore`, and returns the data directory that it has filled.
#[track_caller]
pub fn restored_by(command: &mut Command) -> TempDir {
    let data = tempfile::tempdir().unwrap();
    succeeds(command.arg("--data").arg(data.path()));
    data
}
