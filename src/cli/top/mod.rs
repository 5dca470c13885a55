//! `kvorum top`: live load of the members. `sample` queries them, `frame` renders the results, and
//! `screen` controls the terminal.

mod frame;
mod sample;

use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::Duration;

use kvorum_client::Client;
use kvorum_machine::polling::pause_until;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::Error;
use crate::escaping::printable;
use crate::output::Stdout;
use crate::servers::{ClientError, ClientFlags};
use frame::{Size, draw};
use sample::{Sample, members};

/// The sampling interval.
const INTERVAL: Duration = Duration::from_secs(1);

/// The frame size for plain text output.
const PLAIN_SIZE: Size = Size { columns: usize::MAX, rows: 40 };

#[derive(Debug, clap::Args)]
pub(super) struct TopFlags {
    #[command(flatten)]
    client: ClientFlags,
    /// Print one frame as plain text and exit; the default without a terminal
    #[arg(long)]
    once: bool,
    /// Print each member's status, INFO fields and hot keys as JSON, and exit
    #[arg(long)]
    json: bool,
}

/// An event for the display loop.
enum Event {
    /// The previous sample and a new one.
    Sampled(Box<[Sample; 2]>),
    /// A key was pressed.
    Key(u8),
    /// A terminating signal arrived, or the terminal closed.
    End,
}

pub(super) fn run(flags: &TopFlags) -> Result<(), Error> {
    let client = flags.client.client_of_any()?;
    let servers = members(&client).unwrap_or_else(|| flags.client.servers());
    // Rates need two samples.
    let first = Sample::take(&client, &servers);
    if let Some(error) = first.failure() {
        return Err(ClientError::Call(error.clone()).into());
    }
    if flags.json {
        return writeln!(Stdout, "{}", first.json());
    }
    if flags.once || !io::stdin().is_terminal() || !io::stdout().is_terminal() {
        pause_until(first.at + INTERVAL);
        let second = Sample::take(&client, &servers);
        return writeln!(Stdout, "{}", draw(&first, &second, PLAIN_SIZE).join("\n"));
    }
    let (sender, events) = channel();
    // Catch signals before changing the terminal, so that it is always restored.
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGTERM]).map_err(Error::Terminal)?;
    let screen = Screen::open().map_err(Error::Terminal)?;
    let signal_sender = sender.clone();
    thread::spawn(move || {
        if signals.forever().next().is_some() {
            let _ = signal_sender.send(Event::End);
        }
    });
    let signal_sender = sender.clone();
    thread::spawn(move || {
        read_keys(|key| signal_sender.send(key.map_or(Event::End, Event::Key)).is_ok())
    });
    thread::spawn(move || ask(&client, servers, first, &sender));
    for event in events {
        match event {
            Event::Sampled(samples) => {
                let [before, now] = &*samples;
                screen.show(&draw(before, now, screen.size())).map_err(Error::Terminal)?;
            }
            // Ctrl-C and Ctrl-D come as keys.
            Event::Key(b'q' | b'Q' | 3 | 4) | Event::End => break,
            Event::Key(_) => {}
        }
    }
    Ok(())
}

/// Samples the members each second, until the receiver is dropped.
fn ask(client: &Client, mut servers: Vec<String>, mut before: Sample, events: &Sender<Event>) {
    loop {
        pause_until(before.at + INTERVAL);
        let now = Sample::take(client, &servers);
        // While no server answers, keep the previous list.
        if now.failure().is_none() {
            servers = members(client).unwrap_or(servers);
        }
        if events.send(Event::Sampled(Box::new([before, now.clone()]))).is_err() {
            return;
        }
        before = now;
    }
}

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
        write(&format!(
            "\x1b[H{}\x1b[K\x1b[J",
            printable(lines.join("\n").as_bytes()).replace('\n', "\x1b[K\r\n")
        ))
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
