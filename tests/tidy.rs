//! Source rules that the compiler does not check. If a rule gets in the way, change it here and
//! give the reason; do not work around it.

use std::fs;
use std::path::{Path, PathBuf};

/// Directories without I/O, clocks, threads or global randomness: time and seeds are arguments.
const PURE: [&str; 9] = [
    "src/collections/",
    "protocol/src/",
    "src/client/pipeline/plan/",
    "src/client/route/",
    "src/commands/",
    "src/etcd/",
    "src/core/",
    "src/state/",
    "src/scripting/",
];

/// Files in those directories that the rules do not apply to: code that runs at build time or in a
/// test, the reference count of shared values, and the modules that access files and own threads.
const EXEMPT: [&str; 6] = [
    "src/commands/table/catalog.rs",
    "src/state/zero_copy.rs",
    "src/scripting/build.rs",
    "src/storage/disk/",
    "src/storage/snapshot/",
    "src/storage/wal/",
];

/// Names that are forbidden in the pure layers.
const IMPURE: [&str; 17] = [
    "std::fs",
    "std::net",
    "std::io",
    "std::thread",
    "std::env",
    "std::process",
    "std::sync",
    "std::os",
    "Instant::now",
    "SystemTime",
    "mio::",
    "println!",
    "print!(",
    "rand::rng(",
    "rand::random",
    "RandomState",
    "thread_local!",
];

/// Compiler constants, formatting into a vector, and the sharing of immutable data.
const PURE_AFTER_ALL: [&str; 3] = ["std::env::consts::", "std::io::Write as _", "std::sync::Arc;"];

/// Code that writes files under the control of the simulator: the time is an argument, and the
/// caller chooses the thread.
const STEPWISE: &str = "src/storage/";

/// Names that are forbidden there: the impure ones, except for I/O and shared ownership.
const NOT_STEPWISE: [&str; 16] = [
    "std::fs",
    "std::net",
    "std::thread",
    "std::env",
    "std::process",
    "Mutex",
    "Condvar",
    "mpsc",
    "Instant::now",
    "SystemTime",
    "mio::",
    "println!",
    "rand::rng(",
    "rand::random",
    "RandomState",
    "thread_local!",
];

/// The only files with unsafe code.
const UNSAFE: [&str; 14] = [
    "src/server/allocator.rs",
    "src/state/store/item/mod.rs",
    "src/state/zero_copy.rs",
    "src/crash/lib.rs",
    "src/crash/signals.rs",
    "src/scripting/build.rs",
    "src/scripting/lua/api.rs",
    "src/scripting/lua/arena.rs",
    "src/scripting/lua/libc.rs",
    "src/scripting/lua/mod.rs",
    "src/scripting/lua/places.rs",
    "src/scripting/lua/poison.rs",
    "src/storage/disk/map.rs",
    "tests/allocations/counting.rs",
];

/// A file is one concept. Lower it when the longest file allows.
const FILE_LINES_MAX: usize = 600;

const LINE_CHARACTERS_MAX: usize = 100;

/// Markers of unfinished work. They are split so that this file does not contain them.
const LEFTOVERS: [&str; 6] = [
    concat!("to", "do!("),
    concat!("unimple", "mented!("),
    concat!("FIX", "ME"),
    concat!("X", "XX"),
    concat!("db", "g!("),
    concat!("#[ig", "nore"),
];

/// A file of the tree.
struct Source {
    /// From the root, with slashes.
    path: String,
    text: String,
}

impl Source {
    /// Lines with their numbers, from 1.
    fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        self.text.lines().enumerate().map(|(at, line)| (at + 1, line))
    }

    /// The lines of code that are no test: up to the tests, without comments.
    fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        let is_test = self.path.ends_with("/tests.rs") || self.path.contains("/tests/");
        self.lines()
            .take_while(move |(_, line)| !is_test && !line.starts_with("#[cfg(test)]"))
            .map(|(number, line)| (number, line.split("//").next().unwrap_or_default()))
    }
}

fn sources() -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut folders: Vec<PathBuf> =
        ["src", "tests", "benches", "examples", "protocol/src", "protocol/tests"]
            .iter()
            .map(|folder| root.join(folder))
            .filter(|folder| folder.is_dir())
            .collect();
    let mut sources = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).unwrap();
                let path = path.strip_prefix(root).unwrap().to_str().unwrap().to_owned();
                sources.push(Source { path, text });
            }
        }
    }
    assert!(sources.len() > 10, "the tree is elsewhere");
    sources
}

#[track_caller]
fn report(rule: &str, breaches: &[String]) {
    assert!(breaches.is_empty(), "{rule}:\n{}", breaches.join("\n"));
}

/// Lines of code in these folders that name something banned.
fn naming(folders: &[&str], banned: &[&str]) -> Vec<String> {
    let mut breaches = Vec::new();
    for source in sources() {
        let is_in = |paths: &[&str]| paths.iter().any(|path| source.path.starts_with(path));
        if !is_in(folders) || is_in(&EXEMPT) {
            continue;
        }
        for (number, line) in source.code() {
            let line =
                PURE_AFTER_ALL.iter().fold(line.to_owned(), |line, pure| line.replace(pure, ""));
            // `use std::{fs, io}` names them too.
            let grouped = line.split("std::{").nth(1).unwrap_or_default();
            let grouped = grouped.split([',', ' ', '}']).filter(|word| !word.is_empty());
            let grouped: Vec<String> = grouped.map(|word| format!("std::{word}")).collect();
            for name in banned {
                if line.contains(name) || grouped.iter().any(|grouped| grouped == name) {
                    breaches.push(format!("{}:{number}: {name}", source.path));
                }
            }
        }
    }
    breaches
}

#[test]
fn the_pure_layers_do_no_io_and_know_no_clock() {
    report("the pure layers do no I/O and know no clock", &naming(&PURE, &IMPURE));
}

#[test]
fn what_the_simulator_drives_has_no_thread_and_knows_no_clock() {
    report("storage has no thread, clock or randomness", &naming(&[STEPWISE], &NOT_STEPWISE));
}

#[test]
fn files_and_lines_are_short() {
    let mut breaches = Vec::new();
    for source in sources() {
        let lines = source.lines().count();
        if lines > FILE_LINES_MAX {
            breaches.push(format!("{}: {lines} lines, at most {FILE_LINES_MAX}", source.path));
        }
        for (number, line) in source.lines() {
            let width = line.chars().count();
            if width > LINE_CHARACTERS_MAX {
                breaches.push(format!("{}:{number}: {width} characters wide", source.path));
            }
        }
    }
    report("files and lines are short", &breaches);
}

#[test]
fn nothing_is_left_over() {
    let mut breaches = Vec::new();
    for source in sources() {
        for (number, line) in source.lines() {
            for leftover in LEFTOVERS {
                if line.contains(leftover) {
                    breaches.push(format!("{}:{number}: {leftover}", source.path));
                }
            }
        }
    }
    report("nothing is left over", &breaches);
}

/// Files that may sleep, because they poll another process for a change that it does not announce.
const WAITS_FOR_TIME: [&str; 12] = [
    "src/bench/cluster.rs",
    "src/cli/servers.rs",
    "src/client/cluster.rs",
    "src/client/collections/pop.rs",
    "src/client/scan.rs",
    "src/client/shards/routed.rs",
    "src/client/watch/mod.rs",
    "src/client/watch/stream.rs",
    "src/server/shards/verifier.rs",
    "src/server/startup/data/join.rs",
    "src/server/startup/ports.rs",
    "tests/support/lib.rs",
];

/// Benchmarks are exempt, because other servers do not report when they are ready.
#[test]
fn code_waits_for_events_and_not_for_time() {
    let mut breaches = Vec::new();
    for source in sources() {
        if source.path.starts_with("benches/") || WAITS_FOR_TIME.contains(&source.path.as_str()) {
            continue;
        }
        for (number, line) in source.lines() {
            if line.contains(concat!("sle", "ep(")) {
                breaches.push(format!("{}:{number}", source.path));
            }
        }
    }
    report("code waits for events and does not sleep", &breaches);
}

#[test]
fn unsafe_code_is_where_it_is_known_to_be() {
    let mut breaches = Vec::new();
    for source in sources() {
        let is_needed = source.code().any(|(_, line)| {
            let behind = line.split(concat!("uns", "afe ")).nth(1).unwrap_or_default();
            ["{", "fn", "impl", "trait", "extern"].iter().any(|form| behind.starts_with(form))
        });
        let is_listed = UNSAFE.contains(&source.path.as_str());
        if is_needed && !is_listed {
            breaches.push(format!("{}: unsafe code", source.path));
        }
        if is_listed && !is_needed {
            breaches
                .push(format!("{}: no unsafe code any more, take it off the list", source.path));
        }
    }
    report("unsafe code is where it is known to be", &breaches);
}

/// The README documents the test command; `.ci/run` must run the same one.
#[test]
fn the_readme_and_ci_run_the_same_tests() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let command = "tests/run";
    for file in ["README.md", ".ci/run"] {
        let Ok(text) = fs::read_to_string(root.join(file)) else { panic!("there is no {file}") };
        let mut commands = text.lines().map(|line| line.split('#').next().unwrap_or_default());
        assert!(commands.any(|line| line.trim() == command), "{file} has no line `{command}`");
    }
}
