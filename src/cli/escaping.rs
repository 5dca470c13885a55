//! Escapes control characters on their way to a terminal. Keys, values and the errors of other
//! servers could otherwise move the cursor, or set the title or the clipboard. Pipes and files get
//! the unchanged bytes.

use std::io::{self, BufWriter, IsTerminal as _, Stderr, StdoutLock, Write};

use kvorum_protocol::text::Escaped;

/// Returns text in which `\xNN` replaces invalid UTF-8, and control characters other than line
/// feeds and tabs.
pub(crate) fn printable(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character.is_control() && !matches!(character, '\n' | '\t') {
                true => text += &Escaped(character.to_string().as_bytes()).to_string(),
                false => text.push(character),
            }
        }
        text += &Escaped(chunk.invalid()).to_string();
    }
    text
}

/// A standard stream, whose output is [`printable`] if it is a terminal.
pub(crate) struct Escaping<W> {
    stream: W,
    is_terminal: bool,
}

/// Buffered standard output.
pub(crate) type Out = Escaping<BufWriter<StdoutLock<'static>>>;

pub(crate) fn stdout() -> Out {
    let stream = io::stdout().lock();
    Escaping { is_terminal: stream.is_terminal(), stream: BufWriter::new(stream) }
}

pub(crate) fn stderr() -> Escaping<Stderr> {
    Escaping { stream: io::stderr(), is_terminal: io::stderr().is_terminal() }
}

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.is_terminal {
            true => self.stream.write_all(printable(bytes).as_bytes()).map(|()| bytes.len()),
            false => self.stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}
