//! `kvorum watch`: streams key changes.

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvorum_client::{WatchEvent, WatchFrom};
use kvorum_protocol::text::{self, Shape};
use kvorum_protocol::{ChangeKind, KeyChange, LogIndex, Response};
use serde_json::json;
use signal_hook::consts::SIGTERM;
use signal_hook::low_level::emulate_default_handler;

use crate::Error;
use crate::list::warn_if_pattern;
use crate::output::{Listing, warn, with_bytes};
use crate::servers::{ClientError, KeyFlags};
use crate::supervisor::{GraceFlag, Order, Report, Supervisor, lock};

/// A longer value does not fit into a command's environment, and is passed only on standard input.
const VARIABLE_BYTES_MAX: usize = 100_000;

#[derive(Debug, clap::Args)]
pub(super) struct WatchFlags {
    #[command(flatten)]
    client: KeyFlags,
    /// Start with the changes after this version; 0 starts with all existing keys
    ///
    /// In a sharded store, the watch starts with RESET and all existing keys instead, because a
    /// version is a position in only one group.
    #[arg(long, value_name = "N")]
    from: Option<u64>,
    /// Also report keys that are not strings, with their type instead of a value
    ///
    /// A COMMAND receives the type in WATCH_TYPE.
    #[arg(long)]
    all_types: bool,
    /// Print each change as one line of JSON
    ///
    /// A line is `{"key":"k","kind":"set","value":"v","version":7}`, with the kinds of WATCH_KIND.
    #[arg(long, conflicts_with = "command")]
    json: bool,
    #[command(flatten)]
    grace: GraceFlag,
    /// The key prefix; '' matches all keys
    prefix: OsString,
    /// Run this command for each change, one at a time, instead of printing it
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

pub(super) fn run(flags: &WatchFlags) -> Result<(), Error> {
    let from = match flags.from {
        None => WatchFrom::Now,
        Some(0) => WatchFrom::AllKeys,
        Some(version) => WatchFrom::Version(LogIndex(version)),
    };
    warn_if_pattern("watch", &flags.prefix);
    let client = flags.client.client()?;
    let watch = match flags.all_types {
        true => client.watch_all_types(flags.prefix.as_bytes(), from),
        false => client.watch_from(flags.prefix.as_bytes(), from),
    };
    let mut watch = watch.map_err(ClientError::Call)?;
    let handler = (!flags.command.is_empty()).then(|| Handler::start(flags)).transpose()?;
    let mut out = Listing::new();
    loop {
        // Flush only when no event is ready, to batch the output.
        let next = match watch.wait(Duration::ZERO).map_err(ClientError::Call)? {
            Some(event) => Some(event),
            None => {
                out.flush()?;
                watch.wait(Duration::MAX).map_err(ClientError::Call)?
            }
        };
        let Some(event) = next else { return Ok(()) };
        let Some(change) = Change::of(&event) else { continue };
        match &handler {
            None if flags.json => writeln!(out, "{}", change.json())?,
            None => change.print(&mut out)?,
            Some(handler) => handler.run(&change)?,
        }
    }
}

/// An event that is printed or passed to the command.
enum Change<'a> {
    Key(KeyChange<'a>),
    /// A collection was written. The value is the name of its type.
    Collection(KeyChange<'a>),
    /// All existing keys follow.
    Reset,
}

impl<'a> Change<'a> {
    fn of(event: &'a WatchEvent) -> Option<Change<'a>> {
        let (kind, key, value, version) = match event {
            WatchEvent::Set { key, value, version } => (ChangeKind::Set, key, &value[..], version),
            WatchEvent::CollectionChanged { key, type_name, version } => {
                (ChangeKind::Set, key, type_name.as_bytes(), version)
            }
            WatchEvent::Deleted { key, version } => (ChangeKind::Deleted, key, &[][..], version),
            WatchEvent::Expired { key, version } => (ChangeKind::Expired, key, &[][..], version),
            WatchEvent::Evicted { key, version } => (ChangeKind::Evicted, key, &[][..], version),
            WatchEvent::Reset => return Some(Change::Reset),
            _ => return None,
        };
        let change = KeyChange { version: *version, kind, key, value, is_last: true };
        let is_collection = matches!(event, WatchEvent::CollectionChanged { .. });
        Some(if is_collection { Change::Collection(change) } else { Change::Key(change) })
    }

    fn kind(&self) -> &'static str {
        match self {
            Change::Key(change) => match change.kind {
                ChangeKind::Set => "set",
                ChangeKind::Deleted => "deleted",
                ChangeKind::Expired => "expired",
                ChangeKind::Evicted => "evicted",
            },
            Change::Collection(_) => "changed",
            Change::Reset => "reset",
        }
    }

    fn json(&self) -> serde_json::Value {
        let (change, name) = match self {
            Change::Key(change) => (change, "value"),
            Change::Collection(change) => (change, "type"),
            Change::Reset => return json!({ "kind": self.kind() }),
        };
        let mut fields = vec![("key", change.key)];
        fields.extend((change.kind == ChangeKind::Set).then_some((name, change.value)));
        with_bytes(json!({ "kind": self.kind(), "version": change.version.0 }), &fields)
    }

    /// Prints it as the text protocol does.
    fn print(&self, out: &mut Listing) -> Result<(), Error> {
        let mut line = Vec::new();
        match self {
            Change::Key(change) => {
                text::encode(&mut line, Shape::Done, &Response::Changed(*change))
            }
            Change::Collection(change) => text::encode_collection_change(&mut line, change),
            Change::Reset => line.extend_from_slice(b"RESET\n"),
        }
        out.write_all(&line)
    }
}

/// Runs the command for each change. Dropping it terminates the processes that are left.
struct Handler<'a> {
    command: &'a [OsString],
    supervisor: Arc<Supervisor>,
    /// Held by the thread that ends this process, so that a signal decides the exit status.
    exiting: Arc<Mutex<()>>,
}

impl<'a> Handler<'a> {
    fn start(flags: &'a WatchFlags) -> Result<Handler<'a>, Error> {
        let failed = |source| Error::Start { program: flags.command[0].clone(), source };
        let supervisor = Supervisor::start(&flags.grace, |command| {
            flags.client.hand_on(command);
            for name in ["WATCH_KEY", "WATCH_VALUE", "WATCH_TYPE", "WATCH_VERSION"] {
                command.env_remove(name);
            }
        });
        let supervisor = supervisor.map_err(failed)?;
        let handler = Handler { command: &flags.command, supervisor, exiting: Arc::default() };
        let exiting = Arc::clone(&handler.exiting);
        let handled = handler.supervisor.handle_signals(move |supervisor, signal| {
            let _exiting = lock(&exiting);
            supervisor.send(Order::Terminate(signal));
            let _ = supervisor.wait();
            let _ = emulate_default_handler(signal);
        });
        handled.map_err(failed)?;
        Ok(handler)
    }

    /// Runs the command and waits until it exits. A failed command is logged and the watch goes on.
    fn run(&self, change: &Change<'_>) -> Result<(), Error> {
        let program = &self.command[0];
        let failed = |source| Error::Start { program: program.clone(), source };
        let version;
        let mut variables = Vec::new();
        let value: &[u8] = match change {
            Change::Reset => &[],
            Change::Key(key) | Change::Collection(key) => {
                let (name, input) = match change {
                    Change::Collection(_) => ("WATCH_TYPE", &[][..]),
                    _ => ("WATCH_VALUE", key.value),
                };
                version = key.version.to_string();
                variables.push(("WATCH_VERSION", version.as_bytes()));
                for (name, bytes) in [("WATCH_KEY", key.key), (name, key.value)] {
                    if bytes.len() <= VARIABLE_BYTES_MAX && !bytes.contains(&0) {
                        variables.push((name, bytes));
                    }
                }
                input
            }
        };
        variables.push(("WATCH_KIND", change.kind().as_bytes()));
        let (stdin, mut input) = io::pipe().map_err(failed)?;
        self.supervisor.run(self.command, &variables, stdin.as_fd());
        drop(stdin);
        // A command may exit without reading the value.
        let _ = input.write_all(value);
        drop(input);
        let failure = match self.supervisor.receive(None) {
            Some(Report::Exited(status)) if status.success() => return Ok(()),
            Some(Report::Exited(status)) => status.to_string(),
            Some(Report::NotStarted(error)) => error.to_string(),
            _ => return self.supervisor.wait().map_err(failed),
        };
        // A closed standard error does not end the watch.
        warn(format_args!("{}: {failure}", program.display()));
        Ok(())
    }
}

impl Drop for Handler<'_> {
    fn drop(&mut self) {
        let _exiting = lock(&self.exiting);
        self.supervisor.send(Order::Terminate(SIGTERM));
        let _ = self.supervisor.wait();
    }
}
