//! The terminal in unbuffered full-screen mode, restored on exit.

use std::io::{self, Read as _, Write as _};

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};

use super::frame::Size;

/// Enter and leave xterm's alternate screen buffer, with the cursor hidden.
const OPEN: &str = "\x1b[?1049h\x1b[?25l";
const CLOSE: &str = "\x1b[?25h\x1b[?1049l";

/// The size assumed for a terminal that reports none.
const SIZE_DEFAULT: Size = Size { columns: 80, rows: 24 };

/// Restores the terminal when dropped.
pub struct Screen {
    before: Termios,
}

impl Screen {
    /// Switches the terminal to full-screen mode.
    ///
    /// # Errors
    /// Standard input is not a terminal, or the terminal has closed.
    pub fn open() -> io::Result<Screen> {
        let before = tcgetattr(io::stdin())?;
        let mut modes = before.clone();
        // No line buffering or echo. Ctrl-C becomes a key, so that it cannot skip the cleanup.
        modes.local_modes -= LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG;
        tcsetattr(io::stdin(), OptionalActions::Flush, &modes)?;
        let screen = Screen { before };
        write(OPEN)?;
        Ok(screen)
    }

    /// Returns the terminal's current size.
    pub fn size(&self) -> Size {
        match tcgetwinsize(io::stdout()) {
            Ok(size) if size.ws_col > 0 && size.ws_row > 0 => {
                Size { columns: size.ws_col.into(), rows: size.ws_row.into() }
            }
            _ => SIZE_DEFAULT,
        }
    }

    /// Shows these lines, and nothing else.
    ///
    /// # Errors
    /// The terminal is gone.
    pub fn show(&self, lines: &[String]) -> io::Result<()> {
        // Overwrite instead of clearing first, which would flicker.
        write(&format!("\x1b[H{}\x1b[K\x1b[J", lines.join("\x1b[K\r\n")))
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // Ignore errors: a closed terminal needs no restoring.
        let _ = write(CLOSE);
        let _ = tcsetattr(io::stdin(), OptionalActions::Flush, &self.before);
    }
}

fn write(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()
}

/// Calls `take` with each key until it returns false, and with `None` at the end of input.
pub fn read_keys(take: impl Fn(Option<u8>) -> bool) {
    let mut key = [0];
    while let Ok(1) = io::stdin().read(&mut key) {
        if !take(Some(key[0])) {
            return;
        }
    }
    take(None);
}
