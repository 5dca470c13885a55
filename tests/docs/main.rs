//! Tests the README and the manual in `docs/`: commands run as written, links resolve, tables match
//! the program ([`reference`]), and the [monitoring](monitoring) examples use existing metrics.
//!
//! The `sh` blocks of each page run in order, in their own directory and network. A block that
//! cannot run gives the reason in its fence: `sh shown: reason`.

mod monitoring;
mod reference;

use kvorum_test_support as support;

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use support::server::kvorum;

use support::process::Run as _;

/// The shell code before each page's commands, which waits until started nodes are ready.
const PRELUDE: &str = r#"
set -e -o pipefail
ip link set lo up
above=${PWD%/*}
exec >"$above/said" 2>&1
await_nodes() {
    until [ "$(grep -c '^kvorum ready' "$above/said")" -ge \
        "$(jobs -r | grep -c ' kvorum .*2>')" ]; do
        read -r -t 0.02 <>"$above/pause" || true
    done
}
mkfifo "$above/pause"
"#;

/// For the pages that do not begin with a node of their own.
const NODE: &str = "kvorum 2>node.log &\nawait_nodes\n";

/// A file of the manual.
struct Page {
    /// The path relative to the repository's root.
    path: String,
    text: String,
}

/// A fenced block.
struct Block<'a> {
    /// The line number of the fence, from 1.
    line: usize,
    /// The info string after the fence's backticks.
    info: &'a str,
    text: String,
}

impl Block<'_> {
    /// Returns the example file that has this block's program.
    fn example(&self) -> String {
        let examples = fs::read_dir(root().join("examples")).expect("there are examples");
        let mut paths = examples.map(|entry| entry.expect("a file").path());
        let is_same = |path: &PathBuf| fs::read_to_string(path).is_ok_and(|text| text == self.text);
        let path = paths.find(is_same).expect("a program of the manual is one of the examples");
        path.file_stem().and_then(|name| name.to_str()).expect("UTF-8").to_owned()
    }
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn pages() -> Vec<Page> {
    let list = |folder| fs::read_dir(root().join(folder)).expect("the manual is there");
    let manual = list("docs").chain(list(".github"));
    let mut paths: Vec<PathBuf> = manual.map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| path.is_file() && path.extension() != Some("png".as_ref()));
    paths.push(root().join("README.md"));
    paths.sort_unstable();
    let read = |path: PathBuf| Page {
        text: fs::read_to_string(&path).expect("a page is text"),
        path: path.strip_prefix(root()).expect("it is below").to_str().expect("UTF-8").to_owned(),
    };
    paths.into_iter().map(read).collect()
}

impl Page {
    fn blocks(&self) -> Vec<Block<'_>> {
        let mut blocks = Vec::new();
        let mut open: Option<Block<'_>> = None;
        for (at, line) in self.text.lines().enumerate() {
            match (line.strip_prefix("```"), open.take()) {
                (Some(info), None) => {
                    open = Some(Block { line: at + 1, info, text: String::new() });
                }
                (Some(_), Some(block)) => blocks.push(block),
                (None, Some(mut block)) => {
                    block.text += line;
                    block.text.push('\n');
                    open = Some(block);
                }
                (None, None) => {}
            }
        }
        assert!(open.is_none(), "{}: the last block has no end", self.path);
        blocks
    }

    /// Returns the text without code blocks and inline code.
    fn prose(&self) -> String {
        let mut is_code = false;
        let mut prose = String::new();
        for line in self.text.lines() {
            is_code ^= line.starts_with("```");
            let line = if is_code { "" } else { line };
            prose.extend(line.split('`').step_by(2));
            prose.push('\n');
        }
        prose
    }

    /// The anchors of its headings, as GitHub makes them.
    fn anchors(&self) -> Vec<String> {
        let headings = self.text.lines().filter(|line| line.starts_with('#'));
        let anchor = |heading: &str| {
            let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
            words.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
        };
        headings.map(anchor).collect()
    }

    /// All its commands as one script; `None` when there are none.
    fn script(&self) -> Option<String> {
        let runs = |block: &Block<'_>| block.info == "sh" || block.info == "rust";
        let blocks: Vec<Block<'_>> = self.blocks().into_iter().filter(runs).collect();
        if blocks.is_empty() {
            return None;
        }
        let starts_nodes = blocks[0].text.contains("kvorum") && blocks[0].text.contains(" 2>");
        let mut script = PRELUDE.to_owned();
        script += if starts_nodes { "" } else { NODE };
        for block in blocks {
            writeln!(script, "echo '== {}:{}'", self.path, block.line).expect("a String");
            match block.info {
                "rust" => writeln!(script, "{}", block.example()).expect("a String"),
                _ => script += &block.text,
            }
            script += "await_nodes\n";
        }
        Some(script)
    }
}

/// Runs a script in private namespaces, where all ports are free and no process outlives it.
/// Returns its output if it fails.
fn run(script: &str) -> Result<(), String> {
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    let work = directory.path().join("work");
    fs::create_dir(&work).expect("a directory can be made");
    let binary = kvorum();
    let binaries = Path::new(binary.get_program()).parent().expect("it is in a directory");
    let path = std::env::var("PATH").expect("there is one");
    let path = format!("{0}:{0}/examples:{path}", binaries.display());
    let mut command = Command::new("unshare");
    command.args(ISOLATED).args(["bash", "-c", script]).env("PATH", path);
    for (name, _) in std::env::vars_os().filter(|(name, _)| is_ours(name)) {
        command.env_remove(name);
    }
    let output = command.current_dir(&work).stdin(Stdio::null()).run();
    let printed = fs::read_to_string(directory.path().join("said")).unwrap_or_default();
    let complaint = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(format!("{printed}{complaint}")) }
}

/// The commands keep their default timeouts, which they can exceed if all pages run at once.
const CONCURRENT_PAGES: usize = 4;

const ISOLATED: [&str; 5] = ["--map-root-user", "--net", "--pid", "--fork", "--kill-child"];

fn is_ours(name: &std::ffi::OsStr) -> bool {
    name.to_string_lossy().starts_with("KVORUM_") || name == "RUST_LOG"
}

#[test]
fn the_commands_run_as_written() {
    if let Err(reason) = support::try_tool("unshare", &[&ISOLATED[..], &["true"]].concat()) {
        return support::skipped("the commands of the manual", &reason);
    }
    let scripts: Vec<_> = pages().into_iter().filter_map(|page| page.script()).collect();
    let next = AtomicUsize::new(0);
    let work = || {
        let taken = std::iter::from_fn(|| scripts.get(next.fetch_add(1, Ordering::Relaxed)));
        taken.filter_map(|script| run(script).err()).collect::<Vec<_>>()
    };
    let failures: Vec<_> = std::thread::scope(|scope| {
        let workers = [(); CONCURRENT_PAGES].map(|()| scope.spawn(work));
        workers.into_iter().flat_map(|worker| worker.join().expect("it reports")).collect()
    });
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
fn each_block_is_run_or_states_why_not() {
    for page in pages() {
        for block in page.blocks() {
            let is_known = ["sh", "rust", "toml", "text", "yaml", "json"].contains(&block.info);
            let reason = block.info.strip_prefix("sh shown: ").unwrap_or_default();
            assert!(is_known || !reason.is_empty(), "{}:{}", page.path, block.line);
        }
    }
}

/// Detects paths that are stale after a file has moved.
#[test]
fn referenced_files_exist() {
    const FOLDERS: [&str; 5] = ["benches/", "examples/", "protocol/", "src/", "tests/"];
    for page in pages() {
        let words = page.text.split(|c: char| c.is_whitespace() || "`,;:()[]".contains(c));
        for file in words.filter(|word| FOLDERS.iter().any(|folder| word.starts_with(folder))) {
            let file = file.trim_end_matches('.');
            assert!(root().join(file).exists(), "{}: {file}", page.path);
        }
    }
}

#[test]
fn links_resolve() {
    let pages = pages();
    for page in &pages {
        let folder = Path::new(&page.path).parent().expect("a file is in a folder");
        for link in page.prose().split("](").skip(1) {
            let link = link.split(')').next().expect("a first part");
            if link.contains("://") {
                continue;
            }
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let file = if file.is_empty() {
                root().join(&page.path)
            } else {
                root().join(folder).join(file)
            };
            let Ok(file) = file.canonicalize() else { panic!("{}: {link}", page.path) };
            let target = pages.iter().find(|page| root().join(&page.path) == file);
            let has_anchor = target.is_some_and(|page| page.anchors().iter().any(|a| a == anchor));
            assert!(anchor.is_empty() || has_anchor, "{}: {link}", page.path);
        }
    }
}
