//! Source rules that the compiler does not check. If a rule gets in the way, change it here and
//! give the reason; do not work around it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Directories without I/O, clocks, threads or global randomness: time and seeds are arguments.
const PURE: [&str; 16] = [
    "src/search/",
    "src/json/",
    "src/collections/",
    "protocol/src/",
    "src/client/pipeline/plan/",
    "src/client/route/",
    "src/commands/",
    "src/etcd/",
    "src/core/",
    "src/state/",
    "src/replica/",
    "src/placement/",
    "src/machine/shard/planner/",
    "src/memcached/",
    "src/consul/",
    "src/scripting/",
];

/// Files in those directories that the rules do not apply to: code that runs at build time or in a
/// test, the values that another thread may free, the tables that hash clients' keys with a random
/// seed, a cache of a pure function, and the modules that access files and own threads.
const EXEMPT: [&str; 14] = [
    "src/collections/cpu.rs",
    "src/commands/data/hyperloglog/cache.rs",
    "src/replica/watch/index.rs",
    "src/replica/watch/watchers.rs",
    "src/commands/table/catalog.rs",
    "src/state/store/buffer.rs",
    "src/state/store/item/document.rs",
    "src/state/zero_copy.rs",
    "src/scripting/build.rs",
    "src/storage/disk/",
    "src/storage/on_demand.rs",
    "src/storage/replacement.rs",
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
const PURE_AFTER_ALL: [&str; 4] =
    ["std::env::consts::", "std::io::Write as _", "std::sync::Arc;", "std::sync::Weak<"];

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
const UNSAFE: [&str; 24] = [
    "src/storage/disk/cache_id.rs",
    "src/storage/disk/clones.rs",
    "src/storage/disk/durable_write.rs",
    "src/values/directory.rs",
    "src/values/ring.rs",
    "src/server/allocator.rs",
    "src/server/connection/batch.rs",
    "src/state/store/item/handle.rs",
    "src/state/store/item/mod.rs",
    "src/state/store/buffer.rs",
    "src/state/zero_copy.rs",
    "src/collections/cpu.rs",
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
    "src/storage/disk/shrink.rs",
    "tests/allocations/counting.rs",
];

/// The only code that may use the `Rules` of a cluster version.
const USES_RULES: [&str; 19] = [
    // The state machine, and two callers that pass rules to its functions.
    "protocol/src/cluster_version.rs",
    "src/collections/",
    "src/commands/",
    "src/etcd/",
    "src/json/",
    "src/scripting/",
    "src/search/",
    "src/state/",
    "src/consul/api/agent.rs",
    "src/formats/rdb.rs",
    // Stored data, which can be of any cluster version.
    "src/cli/shard/rebuild/plan.rs",
    "src/core/rebuild.rs",
    "src/core/recovery.rs",
    "src/replica/snapshots/incremental.rs",
    "src/storage/snapshot/",
    "src/storage/wal/guard.rs",
    // The raising of the version, and the upgrade from the previous release.
    "src/core/replicated/versions.rs",
    "src/core/raft/member_versions.rs",
    "src/machine/connection.rs",
];

/// A file is one concept. Its unit tests do not count.
const FILE_LINES_MAX: usize = 1000;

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

    fn before_unit_tests(&self) -> impl Iterator<Item = (usize, &str)> {
        self.lines().take_while(|(_, line)| !line.ends_with("mod tests {"))
    }

    /// Returns the code as one line.
    fn joined_code(&self) -> String {
        self.code().map(|(_, line)| line.trim()).collect::<Vec<_>>().join(" ")
    }

    /// Returns the directory of its crate and the path within that, if it is part of the product.
    fn in_crate(&self) -> Option<(&str, &str)> {
        let (at, _) = self.path.match_indices('/').nth(1)?;
        let is_product = self.path.starts_with("src/") || self.path.starts_with("protocol/src/");
        is_product.then(|| self.path.split_at(at + 1))
    }

    /// Returns the names in the root of its crate that it uses.
    fn root_names(&self) -> BTreeSet<String> {
        let (_, file) = self.in_crate().unwrap_or_default();
        let to_root = "super::".repeat(file.trim_end_matches("/mod.rs").split('/').count());
        let (code, mut names) = (self.joined_code().replace(&to_root, "crate::"), BTreeSet::new());
        for path in code.split("crate::").skip(1) {
            let items = path
                .strip_prefix('{')
                .map_or(vec![path], |list| list.split(';').next().unwrap().split(',').collect());
            names.extend(items.into_iter().filter_map(|item| words(item).next()).map(String::from));
        }
        names
    }

    /// Returns the lines of product code, without comments.
    fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        let is_test = self.path.ends_with("/tests.rs") || self.path.contains("/tests/");
        self.before_unit_tests()
            .take_while(move |_| !is_test)
            .map(|(number, line)| (number, line.split("//").next().unwrap_or_default()))
    }
}

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|it: char| !it.is_alphanumeric() && it != '_').filter(|word| !word.is_empty())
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
fn the_pure_layers_do_no_io_and_read_no_clock() {
    report("the pure layers do no I/O and read no clock", &naming(&PURE, &IMPURE));
}

#[test]
fn storage_starts_no_thread_and_reads_no_clock() {
    report("storage has no thread, clock or randomness", &naming(&[STEPWISE], &NOT_STEPWISE));
}

#[test]
fn only_the_state_machine_and_stored_data_depend_on_version_rules() {
    let uses_rules = |source: &Source| {
        let code = source.joined_code();
        words(&code).any(|word| word == "Rules")
            || code.replace(' ', "").contains("metadata.rules()")
    };
    let is_allowed = |source: &Source| USES_RULES.iter().any(|path| source.path.starts_with(path));
    let product = sources().into_iter().filter(|it| it.in_crate().is_some());
    let breaches = product.filter(|it| uses_rules(it) && !is_allowed(it)).map(|it| it.path);
    report("ask `Versions` in core/replicated/versions.rs", &Vec::from_iter(breaches));
}

#[test]
fn raft_imports_nothing_from_the_state_machine() {
    let names = ["kvorum_state", "kvorum_commands", "kvorum_etcd", "crate::state", "crate::etcd"];
    report("Raft can be read and tested alone", &naming(&["src/core/raft/"], &names));
}

/// Cargo refuses cycles between crates.
#[test]
fn the_top_modules_of_a_crate_form_no_cycle() {
    let (sources, mut breaches) = (sources(), Vec::new());
    for root in &sources {
        let Some((directory, "lib.rs")) = root.in_crate() else { continue };
        let code = root.joined_code().replace("crate::", "").replace("self::", "");
        let imports =
            code.split("use ").skip(1).filter_map(|it| it.split(';').next()?.split_once("::"));
        let owners: BTreeMap<&str, &str> = imports
            .flat_map(|(module, names)| words(names).map(move |name| (name, module)))
            .collect();
        let mut edges = BTreeSet::new();
        for source in &sources {
            let Some(from) = source.path.strip_prefix(directory).and_then(|it| words(it).next())
            else {
                continue;
            };
            for name in source.root_names() {
                let owner = owners.get(&*name).filter(|_| !code.contains(&format!("mod {name};")));
                let to = owner.map_or(name, |owner| owner.to_string());
                edges.extend((from != to).then(|| (from.to_owned(), to)));
            }
        }
        // An edge is on no cycle if no edge leads to its start, or leaves its end.
        loop {
            let all = edges.clone();
            edges.retain(|(from, to)| {
                all.iter().any(|it| it.1 == *from) && all.iter().any(|it| it.0 == *to)
            });
            if edges == all {
                break;
            }
        }
        breaches.extend(edges.iter().map(|(from, to)| format!("{directory}{from} uses {to}")));
    }
    report("these imports form a cycle", &breaches);
}

#[test]
fn a_service_uses_only_the_service_interface() {
    let mut sources = sources();
    let services =
        ["src/server/frontends/etcd/", "src/server/frontends/consul/", "src/server/frontends/dns/"];
    sources.retain(|source| services.iter().any(|it| source.path.starts_with(it)));
    assert!(!sources.is_empty(), "the services have moved");
    let mut breaches = Vec::new();
    for mut source in sources {
        source.text = source
            .text
            .replace("crate::frontends::etcd::", "")
            .replace("crate::frontends::consul::", "");
        let others = source.root_names().into_iter().filter(|name| name != "service");
        breaches.extend(others.map(|name| format!("{} uses {name}", source.path)));
    }
    breaches.extend(naming(
        &["src/server/reactor/", "src/server/connection/"],
        &["etcd", "Etcd", "Consul"],
    ));
    report("services and the reactor meet only in src/server/service", &breaches);
}

#[test]
fn cluster_versions_are_compared_in_one_file() {
    const OWNER: &str = "protocol/src/cluster_version.rs";
    /// The code that negotiates and raises the version.
    const UPGRADES: [&str; 3] = ["/versions.rs", "/peer/handshake.rs", "/stored_version.rs"];
    let (sources, mut breaches) = (sources(), Vec::new());
    let owner = sources.iter().find(|source| source.path == OWNER).unwrap();
    let constants =
        owner.code().filter_map(|(_, line)| line.strip_prefix("pub const ")?.split_once(": u16"));
    let versions: Vec<&str> = constants.map(|(name, _)| name).collect();
    for source in sources.iter().filter(|it| it.in_crate().is_some() && it.path != OWNER) {
        let code = source.joined_code();
        if !code.contains("cluster_version") || UPGRADES.iter().any(|it| source.path.ends_with(it))
        {
            continue;
        }
        for triple in code.split(' ').collect::<Vec<_>>().windows(3) {
            if ["<", "<=", ">", ">="].contains(&triple[1])
                && triple.iter().flat_map(|it| words(it)).any(|word| versions.contains(&word))
            {
                breaches.push(format!("{}: {}", source.path, triple.join(" ")));
            }
        }
    }
    report("test a field of `Rules`, or ask `Versions`", &breaches);
}

#[test]
fn files_and_lines_are_short() {
    let mut breaches = Vec::new();
    for source in sources() {
        let lines = source.before_unit_tests().count();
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
fn no_unfinished_work_remains() {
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

/// Files that may sleep, because they poll another process for a change that it does not announce,
/// or imitate a slow one.
const WAITS_FOR_TIME: [&str; 17] = [
    "src/bench/cluster.rs",
    "src/bucket/client.rs",
    "src/bucket/upload.rs",
    "src/client/cluster/mod.rs",
    "src/client/collections/pop.rs",
    "src/client/scan.rs",
    "src/client/calls/routed.rs",
    "src/client/watch/mod.rs",
    "src/client/watch/stream.rs",
    "src/machine/polling.rs",
    "src/server/logging/audit.rs",
    "src/server/startup/data/join.rs",
    "src/server/startup/data/read_lease.rs",
    "src/server/startup/ports.rs",
    "src/storage/disk/file.rs",
    "tests/support/bucket/mod.rs",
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
fn only_the_listed_files_have_unsafe_code() {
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
    report("only the listed files have unsafe code", &breaches);
}

#[test]
fn the_production_profile_optimizes_every_crate() {
    let manifest = include_str!("../Cargo.toml");
    let table = |name| manifest.split(name).nth(1).unwrap().split("\n[").next().unwrap();
    let production = table("[profile.production.package]");
    let cold = table("[profile.release.package]").lines();
    let breaches: Vec<String> = cold
        .filter_map(|line| Some(format!("{}.opt-level = 3", line.split_once(".opt-level")?.0)))
        .filter(|line| !production.lines().any(|it| it == line))
        .collect();
    report("add these to [profile.production.package]", &breaches);
}

/// Indexes show only the first paragraph of a crate's documentation.
#[test]
fn a_crate_begins_with_what_it_does() {
    let roots = sources().into_iter().filter(|source| source.path.ends_with("/lib.rs"));
    let is_notice =
        |source: &Source| source.text.split("//!\n").next().unwrap().contains("stable API");
    let breaches: Vec<String> = roots.filter(is_notice).map(|source| source.path).collect();
    report("the notice about the API follows the summary", &breaches);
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
