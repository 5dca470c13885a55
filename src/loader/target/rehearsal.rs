//! Runs the commands of an import on a local state machine, to find those that the target rejects.
//!
//! The state holds the data of an AOF while that is small. Otherwise each command runs without
//! keys, which still checks its syntax and its payload.

use std::ops::ControlFlow;

use kvorum_client::Value as Reply;
use kvorum_commands::Observed;
use kvorum_core::SessionBounds;
use kvorum_core::state::State;
use kvorum_core::state::apply::{apply, for_each_entry};
use kvorum_core::state::metadata::StateMetadata;
use kvorum_protocol::batch::BATCH_HEADER_BYTES;
use kvorum_protocol::catalog::check_call;
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::command::{Call, Transaction, TransactionBuilder};
use kvorum_protocol::detail::Detail;
use kvorum_protocol::resp::Args;
use kvorum_protocol::{BatchBuilder, Command, Limits, LogIndex, LogTimeMs, Op, Term};

/// The state is replaced after this many bytes of commands or of data.
const BYTES_MAX: usize = 32 << 20;

pub(super) struct Rehearsal {
    state: State,
    limits: Limits,
    builder: BatchBuilder,
    /// Whether the state has all keys that the target will have.
    pub(super) is_complete: bool,
    bytes: usize,
}

impl Rehearsal {
    /// `functions` is the `FUNCTION DUMP` of the libraries that the target keeps.
    pub(super) fn new(limits: Limits, functions: Option<&[u8]>) -> Rehearsal {
        let metadata = StateMetadata { version: NEWEST, ..StateMetadata::default() };
        let state = State::with_metadata(metadata, rand::random::<u64>(), SessionBounds::default());
        let builder = BatchBuilder::new(LogIndex(1));
        let mut rehearsal = Rehearsal { state, limits, builder, is_complete: true, bytes: 0 };
        if let Some(dump) = functions.filter(|dump| dump.len() <= Limits::MAX.value_bytes_max) {
            rehearsal.apply(0, &[&[b"FUNCTION", b"RESTORE", dump]]);
        }
        rehearsal
    }

    /// Continues without keys.
    pub(super) fn forget_keys(&mut self) {
        if self.is_complete {
            self.renew();
        }
    }

    fn renew(&mut self) {
        let dump = self.apply(0, &[&[b"FUNCTION", b"DUMP"]]);
        let functions = dump.as_ref().and_then(Reply::as_bytes);
        let indexes = self.apply(0, &[&[b"FT._DEFINITIONS"]]);
        *self = Rehearsal::new(self.limits, functions);
        let list = |reply| if let Reply::Array(all) = reply { all } else { Vec::new() };
        for words in indexes.into_iter().flat_map(list).map(list) {
            self.apply(0, &[&Vec::from_iter(words.iter().filter_map(Reply::as_bytes))]);
        }
        self.is_complete = false;
    }

    /// Runs a command, and returns the reason if the target would reject it.
    pub(super) fn run(&mut self, database: u8, words: &[&[u8]]) -> Result<(), String> {
        if self.bytes.max(self.state.bytes()) > BYTES_MAX {
            self.renew();
        }
        let mut encoded = Vec::new();
        Call::encode(database, words.iter().copied(), &mut encoded);
        self.bytes += encoded.len();
        let (call, mut args) = (Call::written(&encoded), Args::new());
        check_call(call, &self.limits).map_err(|error| error.to_string())?;
        let command = Observed::new(args.load(call));
        let keys = command.keys();
        let delete = [&[&b"DEL"[..]], &keys[..]].concat();
        let reply = match command.name().unwrap_or_default() {
            _ if self.is_complete => self.apply(database, &[words]),
            "eval" => self.apply(0, &[&[b"SCRIPT", b"LOAD", words[1]]]),
            "evalsha" | "fcall" => None,
            // A key of another type keeps these from allocating a long value each time. It also
            // gives the commands of modules, whose names have a dot, one error for a missing key.
            name if matches!(name, "setbit" | "setrange" | "bitfield")
                || name.contains('.') && !keys.is_empty() =>
            {
                self.apply(database, &[&[b"SADD", words[1], b""]]);
                self.apply(database, &[words, &delete])
            }
            _ => self.apply(database, &[words, &delete]),
        };
        let Some(Reply::Error(message)) = reply else { return Ok(()) };
        match Detail::of(&message) {
            Some(Detail::NoSuchKey | Detail::MissingData) if !self.is_complete => Ok(()),
            // The target may allow more steps than the default.
            Some(Detail::ScriptSteps) if !words[0].eq_ignore_ascii_case(b"FUNCTION") => {
                self.forget_keys();
                Ok(())
            }
            _ => Err(message),
        }
    }

    /// Applies a transaction, and returns its first reply. Log time stays 0, so nothing expires.
    fn apply(&mut self, database: u8, commands: &[&[&[u8]]]) -> Option<Reply> {
        let (mut calls, mut encoded) = (TransactionBuilder::default(), Vec::new());
        commands.iter().for_each(|words| calls.call(database, words.iter().copied()));
        calls.encode(&mut encoded);
        let transaction = Transaction::decode(&encoded).ok()?;
        if encoded.len() > Limits::MAX.request_bytes_max() {
            self.is_complete = false;
            return None;
        }
        let index = self.builder.push(&Command::new(Op::Transaction(transaction)));
        let batch = self.builder.seal(Term(1), LogTimeMs(0), 0)?;
        let _ = for_each_entry(
            batch.bytes(),
            BATCH_HEADER_BYTES,
            index,
            &mut self.state,
            |state| &state.store,
            |state, entry| {
                apply(state, LogTimeMs(0), entry);
                ControlFlow::Continue(())
            },
        );
        match Reply::decode(&self.state.reply)? {
            Reply::Array(replies) => replies.into_iter().next(),
            _ => None,
        }
    }
}
