//! Opens the input of an import, and recognizes its format by its content.

use std::ffi::OsStr;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read, Seek as _, SeekFrom};
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use flate2::bufread::MultiGzDecoder;

use super::compressed::{self, Decompressor};
use super::tail::WithoutZeros;
use super::{Input, bolt, rdb};

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// The bytes that suffice to recognize a format.
pub const START_BYTES: usize = 9;

const MANIFEST_BYTES_MAX: u64 = 1 << 20;

/// Receives the number of bytes of each read from a file, before decompression.
type OnRead = Rc<dyn Fn(usize)>;

/// An opened input.
pub enum Opened {
    /// An RDB file, an AOF, or the files of a manifest.
    Redis(Files),
    /// A snapshot of etcd.
    Etcd(File),
    /// Anything else, decompressed.
    Other(Input<'static>),
}

/// The files of a Redis, in the order in which it loads them.
pub struct Files {
    /// The only file, or the manifest.
    path: PathBuf,
    /// The files, in the order in which they are replayed.
    pub members: Vec<Member>,
    /// Whether a manifest lists them.
    pub has_manifest: bool,
    /// The last file of the manifest, if it does not exist.
    pub missing: Option<PathBuf>,
}

/// A file that stays open, so that a running Redis cannot replace it between two passes.
pub struct Member {
    pub path: PathBuf,
    file: File,
    /// The start and the length when it was opened. `None` for a pipe, which can be read only once.
    extent: Option<(u64, u64)>,
    /// The input from which the format was recognized, until the first pass continues with it.
    peeked: Option<Input<'static>>,
    on_read: OnRead,
}

impl Opened {
    /// Opens a file, a manifest or its directory. The path `-` stands for standard input.
    ///
    /// # Errors
    /// A file cannot be read, or a manifest is missing or invalid.
    pub fn open(path: &Path, on_read: OnRead) -> Result<Opened, ImportError> {
        let is_directory = path != Path::new("-") && path.is_dir();
        let path = if is_directory { find_manifest(path)? } else { path.to_owned() };
        let mut member = Member::open(&path, Rc::clone(&on_read))?;
        let mut input = member.input()?;
        let start = input.peek(START_BYTES).map_err(|error| unreadable(&path, error))?;
        let is_aof = matches!(start, [b'*', b'0'..=b'9', ..] | [b'#', b'T', b'S', b':', ..]);
        if is_directory || start.starts_with(b"file ") {
            open_listed(&path, input, &on_read).map(Opened::Redis)
        } else if is_aof || rdb::is_rdb_start(start) {
            member.peeked = Some(input);
            Ok(Opened::Redis(Files {
                path,
                members: vec![member],
                has_manifest: false,
                missing: None,
            }))
        } else if bolt::is_bolt(&member.file) {
            Ok(Opened::Etcd(member.file))
        } else if bolt::is_meta_page(start, 0) {
            let what = "an etcd snapshot cannot be read from a pipe or through gzip; write it to \
                        an uncompressed file, and import that";
            Err(ImportError::new(&path, what))
        } else if start.is_empty()
            && path.extension().or(path.file_name()).is_some_and(|it| it == "db" || it == "rdb")
        {
            Err(ImportError::new(&path, "the file is empty; use an intact file"))
        } else {
            Ok(Opened::Other(input))
        }
    }
}

impl Files {
    /// Returns the path that was opened.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the total size, unless the input is a pipe.
    #[must_use]
    pub fn bytes(&self) -> Option<u64> {
        self.members.iter().map(|member| Some(member.extent?.1)).sum()
    }
}

impl Member {
    fn open(path: &Path, on_read: OnRead) -> Result<Member, ImportError> {
        let open = || {
            let mut file = match path == Path::new("-") {
                true => File::from(io::stdin().as_fd().try_clone_to_owned()?),
                false => File::open(path)?,
            };
            let metadata = file.metadata()?;
            let start = metadata.is_file().then(|| file.stream_position()).transpose()?;
            let extent = start.map(|start| (start, metadata.len().saturating_sub(start)));
            Ok(Member { path: path.to_owned(), file, extent, peeked: None, on_read })
        };
        open().map_err(|error| unreadable(path, error))
    }

    /// Returns the decompressed content from its start.
    pub fn input(&mut self) -> Result<Input<'static>, ImportError> {
        let open = |member: &Member| {
            let mut file = member.file.try_clone()?;
            if let Some((start, _)) = member.extent {
                file.seek(SeekFrom::Start(start))?;
            }
            let file = file.take(member.extent.map_or(u64::MAX, |(_, len)| len));
            let mut input = Input::new(Counted(file, Rc::clone(&member.on_read)));
            if input.look_ahead(GZIP_MAGIC.len()).starts_with(&GZIP_MAGIC) {
                input = Input::new(MultiGzDecoder::new(Input::new(WithoutZeros::new(input))));
            }
            if input.look_ahead(compressed::MAGIC.len()).starts_with(compressed::MAGIC) {
                input = Input::new(Decompressor::new(input)?);
            }
            Ok(Input::new(WithoutZeros::new(input)))
        };
        self.peeked.take().map_or_else(|| open(self), Ok).map_err(|it| unreadable(&self.path, it))
    }
}

struct Counted<R>(R, OnRead);

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.0.read(out).inspect(|len| self.1(*len))
    }
}

pub(super) fn unreadable(path: &Path, error: io::Error) -> ImportError {
    // Only the decompressors report errors that are not the system's.
    let remedy = match error.kind() {
        _ if error.raw_os_error().is_some() => "check the path",
        io::ErrorKind::Unsupported => "save it again with rdbcompression yes",
        _ => "copy or save it again",
    };
    ImportError::new(path, format!("{error}; {remedy}"))
}

fn find_manifest(directory: &Path) -> Result<PathBuf, ImportError> {
    let is_manifest = |name: &[u8]| {
        let name = name.strip_suffix(b".gz").unwrap_or(name);
        // Redis writes a new manifest under a temporary name, and macOS adds hidden files.
        name.ends_with(b".manifest") && !name.starts_with(b"temp-") && !name.starts_with(b"._")
    };
    let names = fs::read_dir(directory)
        .and_then(|entries| entries.map(|it| Ok(it?.file_name())).collect::<io::Result<Vec<_>>>());
    let mut names = names.map_err(|error| unreadable(directory, error))?;
    names.retain(|name| is_manifest(name.as_bytes()));
    let what = match &names[..] {
        [name] => return Ok(directory.join(name)),
        [] => {
            "the directory has no AOF manifest; name an appendonlydir, or a file such as dump.rdb \
             or etcd's member/snap/db"
        }
        _ => "the directory has several AOF manifests; name one of them",
    };
    Err(ImportError::new(directory, what))
}

/// Opens the files of a manifest. Each may have been compressed since, and so end in `.gz`.
fn open_listed(path: &Path, input: Input<'_>, on_read: &OnRead) -> Result<Files, ImportError> {
    let mut text = Vec::new();
    let read = input.take(MANIFEST_BYTES_MAX + 1).read_to_end(&mut text);
    if read.map_err(|error| unreadable(path, error))? as u64 > MANIFEST_BYTES_MAX {
        return Err(ImportError::new(path, "the file is too long for an AOF manifest"));
    }
    let names = parse_manifest(&text).map_err(|what| ImportError::new(path, what))?;
    let locate = |name: Vec<u8>| {
        let listed = path.with_file_name(OsStr::from_bytes(&name));
        let compressed = listed.with_added_extension("gz");
        if !listed.exists() && compressed.exists() { compressed } else { listed }
    };
    let mut paths: Vec<_> = names.into_iter().map(locate).collect();
    let has_several = paths.len() > 1;
    let missing = paths.pop_if(|last| has_several && matches!(last.try_exists(), Ok(false)));
    let members = paths.iter().map(|path| Member::open(path, Rc::clone(on_read)));
    let members = members.collect::<Result<_, _>>()?;
    Ok(Files { path: path.to_owned(), members, has_manifest: true, missing })
}

/// The reason that an import stopped.
#[derive(Debug, thiserror::Error)]
#[error("{}: {what}", shown(.path))]
pub struct ImportError {
    path: PathBuf,
    what: String,
}

impl ImportError {
    /// Creates an error about the file at `path`.
    pub fn new(path: &Path, what: impl Into<String>) -> ImportError {
        ImportError { path: path.to_owned(), what: what.into() }
    }

    /// Adds the state in which the target is left.
    pub fn leaving(self, state: &str) -> ImportError {
        ImportError { what: format!("{}; {state}", self.what), ..self }
    }
}

/// Returns the name of an input for a message.
pub fn shown(path: &Path) -> impl fmt::Display {
    if path == Path::new("-") { Path::new("standard input") } else { path }.display()
}

/// Returns the names of the files to load, in order, or an error message. A manifest has one line
/// for each file:
///
/// ```text
/// file appendonly.aof.2.base.rdb seq 2 type b
/// file "with a space.aof.2.incr.aof" seq 2 type i startoffset 0
/// ```
///
/// The type is `b` for the base, `i` for the commands after it, and `h` for an obsolete file.
fn parse_manifest(manifest: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    let (mut base, mut increments) = (None, Vec::new());
    for (line, number) in manifest.split(|byte| *byte == b'\n').zip(1..) {
        let line = line.trim_ascii();
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        let invalid = || format!("line {number} of the manifest is invalid");
        let words = manifest_words(line).ok_or_else(invalid)?;
        let value = |name: &[u8]| {
            let pair =
                words.as_chunks::<2>().0.iter().find(|pair| pair[0].eq_ignore_ascii_case(name));
            pair.map(|pair| pair[1].clone()).ok_or_else(invalid)
        };
        match (value(b"file")?, &value(b"type")?[..]) {
            (name, _) if name.contains(&b'/') => return Err(invalid()),
            (name, b"b") if base.is_none() => base = Some(name),
            (name, b"i") => increments.push(name),
            (_, b"h") => {}
            _ => return Err(invalid()),
        }
    }
    let names: Vec<_> = base.into_iter().chain(increments).collect();
    if names.is_empty() { Err("the manifest lists no files".to_owned()) } else { Ok(names) }
}

/// Splits a line at spaces. A word in double quotes may have spaces and escape sequences.
fn manifest_words(mut line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    while let Some(&first) = line.split_off_first() {
        let mut word = Vec::new();
        if first == b'"' {
            while let Some(&byte) = Some(line.split_off_first()?).filter(|byte| **byte != b'"') {
                word.push(if byte == b'\\' { unescape(&mut line)? } else { byte });
            }
        } else {
            let len = line.iter().position(u8::is_ascii_whitespace).unwrap_or(line.len());
            word = [&[first], line.split_off(..len)?].concat();
        }
        words.push(word);
        line = line.trim_ascii_start();
    }
    Some(words)
}

fn unescape(rest: &mut &[u8]) -> Option<u8> {
    Some(match *rest.split_off_first()? {
        b'x' => u8::from_str_radix(str::from_utf8(rest.split_off(..2)?).ok()?, 16).ok()?,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        other => other,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_base_precedes_the_increments_and_history_is_ignored() {
        let manifest = "# comment\r\nfile \"a \\\"\\xc3\\xa4.2\" seq 2 type i startoffset 0\r\n\
                        file old seq 1 type h\n\ntype b seq 2 file base\nfile a.3 seq 3 type i";
        let names = ["base", "a \"\u{e4}.2", "a.3"].map(Vec::from);
        assert_eq!(parse_manifest(manifest.as_bytes()), Ok(names.into()));
    }

    #[test]
    fn an_invalid_line_is_named() {
        for line in
            ["file b type b", "file ../x type i", "file \"x type i", "file x", "file x type z"]
        {
            let error = parse_manifest(format!("file a type b\n{line}\n").as_bytes()).unwrap_err();
            assert!(error.starts_with("line 2 "), "{line}: {error}");
        }
        assert!(parse_manifest(b"file old type h\n").is_err());
    }
}
