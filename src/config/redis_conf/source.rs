//! Reads a `redis.conf` and the files that it includes into a list of directives.

use std::fmt;
use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use kvorum_formats::utf8;
use kvorum_protocol::resp::{Args, split_inline};
use kvorum_protocol::size;

/// The limit on the size of all files together.
const BYTES_MAX: u64 = 16 << 20;

/// The limit on the number of files, and on the matches of one pattern.
const FILES_MAX: usize = 10_000;

/// The limit on the nesting of `include`.
const DEPTH_MAX: usize = 32;

/// The reason that a configuration cannot be converted. Displays as one line.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ConvertError(String);

/// One line of a file. Displays as its place and name, because the arguments may be secret.
#[derive(Clone)]
pub(super) struct Directive {
    file: Rc<Path>,
    line: usize,
    /// In lower case.
    pub name: String,
    pub arguments: Vec<Vec<u8>>,
}

impl fmt::Display for Directive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", shown(&self.file), self.line, self.name)
    }
}

impl Directive {
    pub fn error(&self, problem: impl fmt::Display) -> ConvertError {
        ConvertError(format!("{self}: {problem}"))
    }

    /// Returns the only argument.
    pub fn bytes(&self) -> Result<&[u8], ConvertError> {
        match &self.arguments[..] {
            [only] => Ok(only),
            [_, hash, ..] if hash.starts_with(b"#") => {
                Err(self.error("a comment must be on a line of its own"))
            }
            [equals, _] if equals == b"=" => Err(self.error("a redis.conf has no '='; remove it")),
            _ => Err(self.error("expected one argument; put a value with spaces in quotes")),
        }
    }

    pub fn text(&self) -> Result<&str, ConvertError> {
        str::from_utf8(self.bytes()?).map_err(|_| self.error("the value is not valid UTF-8"))
    }

    /// Parses the only argument, which `accepted` describes.
    pub fn parse<T>(
        &self,
        accepted: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<T, ConvertError> {
        parse(self.text()?).ok_or_else(|| self.error(format_args!("expected {accepted}")))
    }

    /// Returns the value of the choice that the argument names, in any letter case.
    pub fn choice<T: Copy>(&self, choices: &[(&str, T)]) -> Result<T, ConvertError> {
        let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
        self.parse(&format!("one of {}", names.join(", ")), |word| {
            choices.iter().find(|(name, _)| name.eq_ignore_ascii_case(word)).map(|(_, it)| *it)
        })
    }

    pub fn switch(&self) -> Result<bool, ConvertError> {
        self.choice(&[("yes", true), ("no", false)])
    }

    pub fn size(&self) -> Result<u64, ConvertError> {
        self.parse("a size such as 1048576, 100mb or 4gb", size::parse)
    }
}

/// The directives that have not been converted yet, in the order in which Redis reads them.
#[derive(Default)]
pub(super) struct Directives {
    list: Vec<Directive>,
    /// Redis's working directory, which each `dir` changes at once. Empty before the first.
    pub directory: PathBuf,
    /// The files being read, outermost first.
    open: Vec<PathBuf>,
    files: usize,
    bytes: u64,
}

impl Directives {
    pub fn read(path: &Path) -> Result<Directives, ConvertError> {
        let mut directives = Directives::default();
        directives.include(path, None)?;
        if directives.list.is_empty() {
            // Redis's defaults have no password, so a failed copy must not pass for them.
            return Err(ConvertError(format!("{} has no directives; check the path", shown(path))));
        }
        Ok(directives)
    }

    /// Removes all directives with this name.
    pub fn take_all(&mut self, name: &str) -> Vec<Directive> {
        self.list.extract_if(.., |directive| directive.name == name).collect()
    }

    /// Removes all directives with this name, and returns the last, which is the one in effect.
    pub fn take(&mut self, name: &str) -> Option<Directive> {
        self.take_all(name).pop()
    }

    /// Like [`take`](Self::take), for a directive that an empty value switches off.
    pub fn take_set(&mut self, name: &str) -> Option<Directive> {
        self.take(name).filter(|directive| directive.arguments != [b""])
    }

    pub fn into_rest(self) -> Vec<Directive> {
        self.list
    }

    /// Returns the argument of a directive as the path that Redis opens.
    pub fn path(&self, directive: &Directive) -> Result<String, ConvertError> {
        Ok(self.directory.join(directive.text()?).display().to_string())
    }

    /// Reads the file that an `aclfile` names. Its lines have no quoting.
    pub fn read_acl_file(&mut self, by: &Directive) -> Result<Vec<Directive>, ConvertError> {
        let path = self.locate(by, |path| Vec::from_iter(path.exists().then_some(path)))?.pop();
        let path = path.unwrap_or(self.path(by)?.into());
        self.lines(&path, Some(by), |line| {
            let words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
            Some(words.map(<[u8]>::to_vec).collect())
        })
    }

    fn include(&mut self, path: &Path, by: Option<&Directive>) -> Result<(), ConvertError> {
        // A pipe has no canonical path.
        let identity = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        match by {
            Some(by) if self.open.contains(&identity) => {
                return Err(by.error(format!("{} includes itself; remove the cycle", shown(path))));
            }
            Some(by) if self.open.len() > DEPTH_MAX => {
                return Err(by.error(format!("files are nested more than {DEPTH_MAX} deep")));
            }
            _ => self.open.push(identity),
        }
        for directive in self.lines(path, by, quoted_words)? {
            if directive.name == "include" {
                let mut paths = self.locate(&directive, |pattern| expand(&pattern))?;
                // As in Redis, only a pattern may match nothing.
                if paths.is_empty() && !is_pattern(directive.bytes()?) {
                    paths.push(self.path(&directive)?.into());
                }
                paths.iter().try_for_each(|path| self.include(path, Some(&directive)))?;
                if !paths.is_empty() {
                    continue;
                }
            } else if directive.name == "dir" {
                self.directory = self.path(&directive)?.into();
            }
            self.list.push(directive);
        }
        self.open.pop();
        Ok(())
    }

    /// Finds the files that a directive names. A relative path starts in Redis's working directory.
    /// That is unknown without `dir`, so the directory of the directive's own file is tried next.
    fn locate(
        &self,
        directive: &Directive,
        find: impl Fn(PathBuf) -> Vec<PathBuf>,
    ) -> Result<Vec<PathBuf>, ConvertError> {
        let found = find(self.path(directive)?.into());
        let beside = directive.file.with_file_name("").join(directive.text()?);
        Ok(if found.is_empty() { find(beside) } else { found })
    }

    /// Reads a file, and splits each line that is not empty or a comment.
    fn lines(
        &mut self,
        path: &Path,
        by: Option<&Directive>,
        split: impl Fn(&[u8]) -> Option<Vec<Vec<u8>>>,
    ) -> Result<Vec<Directive>, ConvertError> {
        let text = self.contents(path).map_err(|problem| {
            let problem = format!("cannot read {}: {problem}", shown(path));
            by.map_or_else(|| ConvertError(problem.clone()), |by| by.error(&problem))
        })?;
        let line_end = if text.contains(&b'\n') { b'\n' } else { b'\r' };
        let (file, mut directives) = (Rc::<Path>::from(path), Vec::new());
        for (line, text) in (1..).zip(text.split(|byte| *byte == line_end)) {
            let text = text.trim_ascii();
            if text.is_empty() || text.starts_with(b"#") {
                continue;
            }
            let error = |problem| ConvertError(format!("{}:{line}: {problem}", shown(path)));
            let mut arguments = split(text)
                .ok_or_else(|| error("unbalanced quotes; a closing quote must end the argument"))?;
            let name = arguments.remove(0).to_ascii_lowercase();
            let name =
                String::from_utf8(name).ok().filter(|name| is_name(name)).ok_or_else(|| {
                    error("expected the name of a directive; check that this is a redis.conf")
                })?;
            directives.push(Directive { file: Rc::clone(&file), line, name, arguments });
        }
        Ok(directives)
    }

    fn contents(&mut self, path: &Path) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::new();
        let left = BYTES_MAX - self.bytes;
        let read =
            File::open(path).and_then(|file| utf8(file).take(left + 1).read_to_end(&mut bytes));
        self.bytes += read.map_err(|error| error.to_string())? as u64;
        self.files += 1;
        if bytes.contains(&0) {
            return Err("it is binary or UTF-16; save the configuration as UTF-8".into());
        }
        if self.bytes > BYTES_MAX || self.files > FILES_MAX {
            return Err(format!(
                "a configuration is limited to {FILES_MAX} files and {} MiB",
                BYTES_MAX >> 20
            ));
        }
        Ok(bytes)
    }
}

fn quoted_words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut args = Args::new();
    split_inline(line, &mut args).ok()?;
    Some(args.of(&[]).from(0).map(<[u8]>::to_vec).collect())
}

/// Whether a word can be the name of a directive, including that of a module.
fn is_name(word: &str) -> bool {
    !word.is_empty()
        && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

fn is_pattern(path: &[u8]) -> bool {
    path.iter().any(|byte| b"*?[".contains(byte))
}

/// Returns the existing paths that match a pattern, sorted, as glob(3) does.
fn expand(pattern: &Path) -> Vec<PathBuf> {
    let mut paths = vec![PathBuf::new()];
    for part in pattern {
        if !is_pattern(part.as_bytes()) {
            paths.iter_mut().for_each(|path| path.push(part));
            continue;
        }
        // The shell's `[!a]` is `[^a]` in Redis's own patterns.
        let part = part.to_string_lossy().replace("[!", "[^");
        let matches = |name: &[u8]| {
            kvorum_commands::matches(part.as_bytes(), name)
                && (part.starts_with('.') || !name.starts_with(b"."))
        };
        let children = paths.iter().flat_map(|parent| {
            let entries = fs::read_dir(Path::new(".").join(parent)).into_iter().flatten().flatten();
            let names = entries.map(|entry| entry.file_name());
            names.filter(|name| matches(name.as_bytes())).map(move |name| parent.join(name))
        });
        paths = children.take(FILES_MAX + 1).collect();
    }
    paths.retain(|path| path.exists());
    paths.sort_unstable_by(|one, other| one.as_os_str().cmp(other.as_os_str()));
    paths
}

/// Escapes the control characters of a path, so that a message stays on one line.
fn shown(path: &Path) -> String {
    path.to_string_lossy().escape_debug().to_string()
}
