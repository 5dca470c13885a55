//! `kvorum top`: live load of the members. `sample` queries them, `frame` renders the results, and
//! `screen` controls the terminal.

mod frame;
mod sample;
mod screen;

use std::io::{self, IsTerminal as _, Write as _};
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::Duration;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::Error;
use super::servers::{ClientError, ClientFlags, pause_until};
use frame::{Size, draw};
use kvorum_client::Client;
use sample::{Sample, members};
use screen::Screen;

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
        return Ok(writeln!(io::stdout(), "{}", first.json())?);
    }
    if flags.once || !io::stdin().is_terminal() || !io::stdout().is_terminal() {
        pause_until(first.at + INTERVAL);
        let second = Sample::take(&client, &servers);
        let mut out = io::stdout().lock();
        for line in draw(&first, &second, PLAIN_SIZE) {
            writeln!(out, "{line}")?;
        }
        return Ok(out.flush()?);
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
        screen::read_keys(|key| signal_sender.send(key.map_or(Event::End, Event::Key)).is_ok())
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
