//! Parses the shebang line. It is optional in a script (`#!lua flags=no-writes`) and required in a
//! function library (`#!lua name=mylib`).

use kvorum_commands::Writes;
use kvorum_commands::keyspace::DataLimit;

/// A script's source and the flags from its shebang.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shebang<'a> {
    /// The source after the shebang. The newline is kept, so that line numbers in errors are right.
    pub source: &'a [u8],
    /// False if the script has the `no-writes` flag.
    pub may_write: bool,
    pub at_limit: AtLimit,
}

/// The policy for a script that may write, once the data has reached a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AtLimit {
    RefuseScript,
    RefuseGrowth,
    Allow,
}

/// Flags that are accepted and have no effect.
const OTHER_FLAGS: [&[u8]; 3] = [b"allow-stale", b"no-cluster", b"allow-cross-slot-keys"];

impl Shebang<'_> {
    /// Parses the shebang, if the script has one.
    ///
    /// # Errors
    /// Returns Redis's error message for an invalid shebang.
    pub fn read(source: &[u8]) -> Result<Shebang<'_>, Vec<u8>> {
        let mut shebang = Shebang { source, may_write: true, at_limit: AtLimit::RefuseScript };
        if !source.starts_with(b"#!") {
            return Ok(Shebang { at_limit: AtLimit::RefuseGrowth, ..shebang });
        }
        let refuse = |words: &str, word: &[u8]| [words.as_bytes(), word].concat();
        let end = memchr::memchr(b'\n', source).ok_or(&b"Invalid script shebang"[..])?;
        let mut words =
            source[..end].split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        match words.next() {
            Some(b"#!lua") => {}
            engine => {
                let engine = engine.unwrap_or_default();
                return Err(refuse("Unexpected engine in script shebang: ", engine));
            }
        }
        for word in words {
            let Some(flags) = word.strip_prefix(b"flags=") else {
                return Err(refuse("Unknown lua shebang option: ", word));
            };
            for flag in flags.split(|byte| *byte == b',').filter(|flag| !flag.is_empty()) {
                if flag == b"no-writes" {
                    shebang.may_write = false;
                } else if flag == b"allow-oom" {
                    shebang.at_limit = AtLimit::Allow;
                } else if !OTHER_FLAGS.contains(&flag) {
                    return Err(refuse("Unexpected flag in script shebang: ", flag));
                }
            }
        }
        shebang.source = &source[end..];
        Ok(shebang)
    }

    /// Returns which writes the script may make.
    ///
    /// # Errors
    /// Returns the reached limit if the whole script is refused.
    pub fn writes(&self, reached: Option<DataLimit>) -> Result<Writes, DataLimit> {
        match (reached, self.at_limit) {
            _ if !self.may_write => Ok(Writes::None),
            (None, _) | (_, AtLimit::Allow) => Ok(Writes::All),
            (Some(limit), AtLimit::RefuseGrowth) => Ok(Writes::WithoutMemory(limit)),
            (Some(limit), AtLimit::RefuseScript) => Err(limit),
        }
    }
}

/// A function library's name and source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LibraryHead<'a> {
    pub name: &'a str,
    /// The source after the shebang, as in [`Shebang`].
    pub source: &'a [u8],
}

impl LibraryHead<'_> {
    /// Parses the library's shebang.
    ///
    /// # Errors
    /// Returns Redis's error message for missing or invalid metadata.
    pub fn read(code: &[u8]) -> Result<LibraryHead<'_>, Vec<u8>> {
        let rest = code.strip_prefix(b"#!").ok_or(&b"Missing library metadata"[..])?;
        let end = memchr::memchr(b'\n', rest).ok_or(&b"Invalid library metadata"[..])?;
        let mut words = rest[..end].split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        let engine = words.next().ok_or(&b"Invalid library metadata"[..])?;
        let mut name = None;
        for word in words {
            match word.strip_prefix(b"name=") {
                Some(_) if name.is_some() => {
                    return Err(
                        b"Invalid metadata value, name argument was given multiple times".to_vec()
                    );
                }
                Some(given) => name = Some(given),
                None => return Err([b"Invalid metadata value given: ", word].concat()),
            }
        }
        let name = name.ok_or(&b"Library name was not given"[..])?;
        let is_letter = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
        let name = str::from_utf8(name)
            .ok()
            .filter(|name| !name.is_empty() && name.as_bytes().iter().all(is_letter));
        let name = name.ok_or(
            &b"Library names can only contain letters, numbers, or underscores(_) and must be at \
               least one character long"[..],
        )?;
        if !engine.eq_ignore_ascii_case(b"lua") {
            return Err([b"Engine '", engine, b"' not found"].concat());
        }
        Ok(LibraryHead { name, source: &rest[end..] })
    }
}
