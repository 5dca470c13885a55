//! Golden traces of the core. Each file in `node/` is a script for one
//! [`Node`](kvorum_core::Node), and each file in `cluster/` for several, with the expected output.
//! A file covers one behaviour, which its title states.
//!
//! `UPDATE_GOLDENFILES=1 cargo test --test core golden` rewrites the expected output. Review the
//! diff afterwards.

mod cluster;
mod cluster_script;
mod disk;
mod machine;
mod network;
mod script;
mod snapshots;
mod words;

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use kvorum_crash::injected_bugs::Bug;
use kvorum_test_support::witnesses::Witnesses;
use script::Script;

test_each_file::test_each_path! { in "./tests/core/golden/node" as node => run_node }
test_each_file::test_each_path! { in "./tests/core/golden/cluster" as clusters => run_cluster }

fn run_node(path: &Path) {
    goldenscript::run(&mut Script::default(), path).expect("the script runs");
}

fn run_cluster(path: &Path) {
    goldenscript::run(&mut cluster_script::Script::default(), path).expect("the script runs");
}

/// Each injected bug changes at least one trace, or breaks an invariant of the script.
#[test]
fn each_known_bug_changes_a_trace() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/core/golden/cluster");
    let scripts = fs::read_dir(&folder).expect("the scripts are there");
    let mut scripts: Vec<_> = scripts.map(Result::unwrap).collect();
    scripts.sort_by_cached_key(|entry| (entry.metadata().unwrap().len(), entry.file_name()));
    let names = || scripts.iter().map(|entry| entry.file_name().into_string().unwrap());
    let shows = |bug, name: &String| {
        let Ok(script) = fs::read_to_string(folder.join(name)) else { return false };
        let script = script.replace("\r\n", "\n");
        let mut runner = cluster_script::Script::with_bug(bug);
        let traced =
            catch_unwind(AssertUnwindSafe(|| goldenscript::generate(&mut runner, &script)));
        !matches!(traced, Ok(Ok(trace)) if trace == script)
    };
    let mut witnesses = Witnesses::read("core/golden/witnesses.txt");
    let is_hidden = |&bug: &Bug| {
        let shows = |name: &String| shows(bug, name);
        witnesses.find(bug, shows, || names().find(shows)).is_none()
    };
    // The traces drive a `Node`. Blocked commands belong to the replica, which the simulator runs.
    let of_core = Bug::ALL.into_iter().filter(|bug| *bug != Bug::WakeUpLost);
    let not_shown: Vec<Bug> =
        of_core.chain([Bug::AnnouncementSurvivesTerm]).filter(is_hidden).collect();
    assert_eq!(not_shown, []);
    witnesses.finish();
}
