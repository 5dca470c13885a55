//! The contents of a password or secret file, as the server and the client commands read them.

use std::fs::File;
use std::io::{self, Read as _};

use kvorum_formats::utf8;

/// A larger file is probably the wrong one.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// The contents of a password or secret file.
pub struct SecretFile(Vec<u8>);

impl SecretFile {
    /// The warning about a [`password`](SecretFile::password) of several lines.
    pub const ALL_LINES: &str = "the password consists of all lines of the file; to use one line, \
                                 put it first and start the others with #";

    /// Reads a file to its end.
    ///
    /// # Errors
    /// The file is unreadable or too large.
    pub fn read(file: File) -> io::Result<SecretFile> {
        let mut bytes = Vec::new();
        if file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
            let message = format!("the file is longer than {FILE_BYTES_MAX} bytes");
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
        }
        Ok(SecretFile(bytes))
    }

    /// Returns the bytes without surrounding whitespace. A shared secret is never decoded, because
    /// all releases must derive the same key from a file.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        self.0.trim_ascii()
    }

    /// Whether [`bytes`](SecretFile::bytes) include more than an editor shows: a byte order mark,
    /// UTF-16, or carriage returns between lines.
    #[must_use]
    pub fn has_hidden_bytes(&self) -> bool {
        io::read_to_string(utf8(&self.0[..]))
            .is_ok_and(|text| text.trim_ascii().replace('\r', "").as_bytes() != self.bytes())
    }

    /// Returns the lines that are not blank, without surrounding whitespace; `None` for a binary
    /// file.
    #[must_use]
    pub fn lines(&self) -> Option<Vec<String>> {
        let text = io::read_to_string(utf8(&self.0[..])).ok()?;
        let lines = text.split(['\r', '\n']).map(str::trim_ascii).filter(|line| !line.is_empty());
        Some(lines.map(str::to_owned).collect())
    }

    /// Whether the file is text with NUL characters, as UTF-16 without a byte order mark is.
    #[must_use]
    pub fn has_nul(&self) -> bool {
        self.lines().is_some_and(|lines| lines.iter().any(|line| line.contains('\0')))
    }

    /// Returns the password: the first line if only comments follow it, and otherwise all bytes.
    /// The first line of a longer password is too easy to guess.
    #[must_use]
    pub fn password(&self) -> Option<Vec<u8>> {
        match self.lines().as_deref() {
            Some([]) => None,
            Some([first]) => Some(first.clone().into_bytes()),
            Some([first, rest @ ..]) if !is_comment(first) && rest.iter().all(is_comment) => {
                Some(first.clone().into_bytes())
            }
            _ => Some(self.bytes().to_vec()),
        }
    }
}

/// Returns `KVORUM_PASSWORD`, unless `KVORUM_USER` makes it the password of another user than
/// `default`.
#[must_use]
pub fn default_password_variable() -> Option<String> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    let is_of_default = variable("KVORUM_USER").is_none_or(|user| user == "default");
    let password = variable("KVORUM_PASSWORD").filter(|_| is_of_default)?;
    Some(password.to_string_lossy().trim_end_matches(['\r', '\n']).to_owned())
}

fn is_comment(line: impl AsRef<str>) -> bool {
    line.as_ref().starts_with('#')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(bytes: impl Into<Vec<u8>>) -> SecretFile {
        SecretFile(bytes.into())
    }

    #[test]
    fn a_line_end_is_no_part_of_a_password() {
        for password in ["two words", "#hash"] {
            for end in ["", "\n", "\r\n", "\n\n"] {
                let file = file(format!("{password}{end}"));
                assert_eq!(file.password().unwrap(), password.as_bytes());
                assert!(!file.has_hidden_bytes());
            }
        }
    }

    #[test]
    fn a_part_of_a_longer_password_is_not_accepted() {
        for bytes in [&b"first\nsecond"[..], b"# comment\nsecret", b"# a\n# b", b"a\n#\xff"] {
            assert_eq!(file(bytes).password().unwrap(), bytes);
        }
        assert!(file("\u{feff} \r\n").password().is_none());
    }

    #[test]
    fn a_secret_keeps_the_bytes_that_an_editor_hides() {
        for bytes in [&b"\xef\xbb\xbfkey"[..], b"\xff\xfek\0\r\0\n\0", b"one\r\ntwo"] {
            assert!(file(bytes).has_hidden_bytes() && file(bytes).bytes() == bytes);
        }
        for bytes in [&b" one\ntwo \r\n"[..], b"\x80\r\n\x81"] {
            assert!(!file(bytes).has_hidden_bytes());
        }
    }
}
