//! Tests the README and the manual in `docs/`: commands run as written, links resolve, tables match
//! the program ([`reference`]), the [`site`] builds, and the [`monitoring`] examples use existing
//! metrics.
//!
//! The `sh` blocks of each page run in order, in their own directory and network. A block that
//! cannot run gives the reason in its fence: `sh shown: reason`.
//!
//! An `output` block follows an `sh` block, which must print its lines in that order. In those,
//! `...` stands for any text, and the width of spaces does not matter.

mod help;
mod monitoring;
mod reference;
mod site;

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
# The manual shows the output for a terminal.
redis-cli() {
    if [ /dev/stdout -ef "$above/said" ]; then set -- --no-raw "$@"; fi
    command redis-cli "$@"
}
"#;

/// For the pages that do not begin with a node of their own.
const NODE: &str = "kvorum 2>node.log &\nawait_nodes\n";

const NOT_SOURCES: [&str; 3] = [".git", "kvorum-data", "target"];

/// A text file of the repository.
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

/// Returns the files in a directory and its subdirectories, except for build output and Git's.
fn files_below(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).expect("a directory") {
        let entry = entry.expect("an entry");
        let (path, kind) = (entry.path(), entry.file_type().expect("it has a type"));
        if kind.is_file() {
            files.push(path);
        } else if kind.is_dir() && !NOT_SOURCES.iter().any(|name| path.ends_with(name)) {
            files.extend(files_below(&path));
        }
    }
    files.sort_unstable();
    files
}

/// Returns every text file of the repository.
fn texts() -> Vec<Page> {
    let read = |path: PathBuf| {
        let text = fs::read_to_string(&path).ok()?;
        Some(Page { text, path: path.strip_prefix(root()).ok()?.to_str()?.to_owned() })
    };
    files_below(root()).into_iter().filter_map(read).collect()
}

/// Returns the listed READMEs and the files directly in `docs/` and `.github/`.
fn pages() -> Vec<Page> {
    let is_page = |page: &Page| {
        ["README.md", "src/scripting/README.md", "tests/README.md"].contains(&page.path.as_str())
            || matches!(page.path.rsplit_once('/'), Some(("docs" | ".github", _)))
    };
    texts().into_iter().filter(is_page).collect()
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
        let outside_blocks = self.text.split("\n```").step_by(2).flat_map(str::lines);
        let headings = outside_blocks.filter(|line| line.starts_with('#'));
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

    /// Compares the `output` blocks with what its script has printed.
    fn check_output(&self, printed: &str) -> Result<(), String> {
        for pair in self.blocks().windows(2).filter(|pair| pair[1].info == "output") {
            let marker = format!("== {}:{}\n", self.path, pair[0].line);
            let own = printed.split_once(&marker).unwrap_or_default().1;
            let own = own.split("\n== ").next().unwrap_or_default();
            let mut lines = own.lines();
            if let Some(absent) = pair[1].text.lines().find(|it| !lines.any(|line| shows(it, line)))
            {
                return Err(format!(
                    "{}:{}: no line `{absent}` in\n{own}",
                    self.path, pair[1].line
                ));
            }
        }
        Ok(())
    }
}

/// Whether a line of an `output` block stands for a printed line.
fn shows(shown: &str, printed: &str) -> bool {
    let [shown, printed] =
        [shown, printed].map(|it| Vec::from_iter(it.split_whitespace()).join(" "));
    let mut parts = Vec::from_iter(shown.split("...")).into_iter();
    let Some(mut rest) = parts.next().and_then(|first| printed.strip_prefix(first)) else {
        return false;
    };
    let Some(last) = parts.next_back() else { return rest.is_empty() };
    for part in parts {
        let Some((_, after)) = rest.split_once(part) else { return false };
        rest = after;
    }
    rest.ends_with(last)
}

#[test]
fn shown_output_differs_only_in_its_gaps() {
    assert!(shows("a  ... c ...", "a b c d") && shows("OK", "OK"));
    assert!(!shows("OK", "OK 2") && !shows("a ... c", "a b d") && !shows("a ... b ...", "a c d"));
}

/// Runs a script in private namespaces, where all ports are free and no process outlives it.
/// Returns its output.
fn run(script: &str) -> Result<String, String> {
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    let work = directory.path().join("work");
    fs::create_dir(&work).expect("a directory can be made");
    let binary = kvorum();
    let binaries = Path::new(binary.get_program()).parent().expect("it is in a directory");
    let path = std::env::var("PATH").expect("there is one");
    let path = format!("{0}:{0}/examples:{path}", binaries.display());
    let mut command = Command::new("unshare");
    command.args(ISOLATED).args(["bash", "-c", script]).env("PATH", path);
    command.env("TMPDIR", directory.path());
    for (name, _) in std::env::vars_os().filter(|(name, _)| is_ours(name)) {
        command.env_remove(name);
    }
    let output = command.current_dir(&work).stdin(Stdio::null()).run();
    let printed = fs::read_to_string(directory.path().join("said")).unwrap_or_default();
    let complaint = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(printed) } else { Err(format!("{printed}{complaint}")) }
}

/// The commands keep their default timeouts, which they can exceed if all pages run at once.
const CONCURRENT_PAGES: usize = 4;

const ISOLATED: [&str; 5] = ["--map-root-user", "--net", "--pid", "--fork", "--kill-child"];

fn is_ours(name: &std::ffi::OsStr) -> bool {
    name.to_string_lossy().starts_with("KVORUM_") || name == "RUST_LOG"
}

/// Its programs need the libraries of `tests/install --all`.
const FIRST_PROGRAM: &str = "docs/first-program.md";

/// Runs scripts, and compares their output with that on their pages.
fn run_all(scripts: &[(String, Option<&Page>)]) {
    if let Err(reason) = support::try_tool("unshare", &[&ISOLATED[..], &["true"]].concat()) {
        return support::skipped("the commands of the manual", &reason);
    }
    let next = AtomicUsize::new(0);
    let check = |(script, page): &(String, Option<&Page>)| {
        run(script).and_then(|printed| page.map_or(Ok(()), |it| it.check_output(&printed)))
    };
    let work = || {
        let taken = std::iter::from_fn(|| scripts.get(next.fetch_add(1, Ordering::Relaxed)));
        taken.filter_map(|it| check(it).err()).collect::<Vec<_>>()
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
            let is_known =
                ["sh", "output", "rust", "toml", "text", "yaml", "json"].contains(&block.info);
            let reason = block.info.split_once(" shown: ").unwrap_or_default().1;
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

/// Returns whether a file exists and has the anchor, which may be empty.
fn exists(texts: &[Page], file: &Path, anchor: &str) -> bool {
    let Ok(file) = file.canonicalize() else { return false };
    let mut targets = texts.iter().filter(|page| root().join(&page.path) == file);
    anchor.is_empty() || targets.any(|page| page.anchors().iter().any(|it| it == anchor))
}

#[test]
fn links_resolve() {
    let texts = texts();
    let mut broken = Vec::new();
    for page in texts.iter().filter(|page| page.path.ends_with(".md")) {
        for link in page.prose().split("](").skip(1) {
            let link = link.split(')').next().expect("a first part");
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let own = root().join(&page.path);
            let file = if file.is_empty() { own } else { own.with_file_name(file) };
            if !link.contains("://") && !exists(&texts, &file, anchor) {
                broken.push(format!("{}: {link}", page.path));
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

/// Covers error messages, alerts, packaging and comments.
#[test]
fn pages_that_any_file_names_exist() {
    let texts = texts();
    let mut broken = Vec::new();
    for page in &texts {
        for rest in page.text.split("docs/").skip(1) {
            let mut words = rest.split(|c: char| !c.is_alphanumeric() && !"-_.#".contains(c));
            let link = words.next().expect("a first part").trim_end_matches('.');
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            if file.ends_with(".md") && !exists(&texts, &root().join("docs").join(file), anchor) {
                broken.push(format!("{}: docs/{link}", page.path));
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

mod programs {
    use super::*;

    #[test]
    fn the_first_programs_run_as_written() {
        let page = pages().into_iter().find(|it| it.path == FIRST_PROGRAM).expect("it exists");
        run_all(&[(page.script().expect("it has programs"), Some(&page))]);
    }
}

mod long {
    use super::*;

    #[test]
    fn the_commands_run_as_written() {
        let pages = Vec::from_iter(pages().into_iter().filter(|it| it.path != FIRST_PROGRAM));
        let mut scripts =
            Vec::from_iter(pages.iter().filter_map(|it| Some((it.script()?, Some(it)))));
        // The manual only links to this example.
        let nightly = format!("{PRELUDE}{NODE}nightly\nkvorum get result | grep 'under token'\n");
        scripts.push((nightly, None));
        run_all(&scripts);
    }
}
