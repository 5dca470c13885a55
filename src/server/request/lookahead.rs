//! Decodes pipelined RESP commands ahead of execution, so that the cache misses of their keys
//! overlap.

use kvorum_commands::PlainCommand;
use kvorum_protocol::resp::{Args, Decoded, Decoder};
use kvorum_state::store::tier::Tier;
use kvorum_state::store::{KeyHash, Store};

use crate::request::{ClientState, TurnContext};

/// The most commands decoded ahead.
const COMMANDS_MAX: usize = 16;

/// A longer command is not decoded ahead. This bounds the retained memory, and the work wasted by a
/// pause.
const COMMAND_BYTES_MAX: usize = 16 << 10;

/// Consecutive commands of the connection being served. All connections share this buffer, so its
/// contents do not last between calls.
#[derive(Debug, Default)]
pub struct Lookahead {
    commands: Vec<DecodedCommand>,
    /// The next command to execute.
    next: usize,
    /// Commands from this index on are stale.
    end: usize,
}

/// A complete command.
#[derive(Debug, Default)]
pub struct DecodedCommand {
    /// Its arguments, as ranges of the input that begins with it.
    pub args: Args,
    /// Its length in the input.
    pub length: usize,
    /// Its command, if that is plain and no argument can be over a limit.
    pub plain: Option<&'static PlainCommand>,
    /// The hash of its first argument as a key of database 0, if it is a plain read.
    pub hash: Option<KeyHash>,
    /// The position of a field or member that it reads, unless it will wait for a write.
    element: Option<usize>,
}

impl Lookahead {
    /// Discards the remaining commands.
    pub fn clear(&mut self) {
        self.next = 0;
        self.end = 0;
    }

    /// Returns the next command without taking it.
    #[inline]
    pub fn peek(&self) -> Option<&DecodedCommand> {
        self.commands[..self.end].get(self.next)
    }

    /// Takes the next command.
    #[inline]
    pub fn take(&mut self) -> Option<&DecodedCommand> {
        if self.next == self.end {
            return None;
        }
        self.next += 1;
        Some(&self.commands[self.next - 1])
    }

    /// Decodes the commands at the front of `input`, unless some remain, and prefetches the keys
    /// and elements of reads. Those of writes are prefetched when their entries are applied.
    #[inline]
    pub fn decode_and_prefetch(&mut self, turn: &TurnContext<'_>, database: u8, input: &[u8]) {
        if self.next == self.end && !input.is_empty() {
            self.fill(turn, turn.node.state().metadata.db_index(database), input);
        }
    }

    /// Starts to fetch the cold values of the remaining commands, with which `input` begins.
    #[cold]
    pub fn fetch_values(
        &self,
        client: &ClientState,
        turn: &TurnContext<'_>,
        database: u8,
        mut input: &[u8],
    ) {
        for next in &self.commands[self.next..self.end] {
            let Some((command, bytes)) = next.plain.zip(input.split_off(..next.length)) else {
                continue;
            };
            let args = next.args.of(bytes);
            let continues = client.fetch_ahead(turn, args, database, &|each| {
                for needed in command.needed_values(args) {
                    turn.node.state().wanted(database, needed, each);
                }
            });
            if !continues {
                return;
            }
        }
    }

    #[inline(never)]
    fn fill(&mut self, turn: &TurnContext<'_>, db_index: u8, input: &[u8]) {
        self.clear();
        self.commands.resize_with(COMMANDS_MAX, DecodedCommand::default);
        let (limits, store) = (turn.server.limits(), turn.node.store());
        let plain_bytes_max = limits.key_bytes_max.min(limits.value_bytes_max);
        let (mut offset, mut has_elements, mut has_write) = (0, false, false);
        for next in &mut self.commands {
            let rest = &input[offset..];
            let rest = &rest[..rest.len().min(COMMAND_BYTES_MAX)];
            let decoded = Decoder::default().decode(rest, &limits, &mut next.args);
            // Leave incomplete or invalid input to the main decoder.
            let Ok(Decoded::Command { consumed }) = decoded else { break };
            let args = next.args.of(rest);
            next.plain = PlainCommand::of(args).filter(|_| consumed <= plain_bytes_max);
            (next.hash, next.element) = match next.plain.filter(|it| it.reads()) {
                Some(read) => {
                    let hash = store.table.announce(db_index, args.get(1));
                    (Some(hash), (!has_write).then(|| read.element_position(args.len())).flatten())
                }
                None => (None, None),
            };
            next.length = consumed;
            has_write |= next.plain.is_some_and(|it| !it.reads());
            has_elements |= next.element.is_some();
            offset += consumed;
            self.end += 1;
        }
        // A single command has no other to overlap with.
        if self.end < 2 {
            return;
        }
        let hashes = self.commands[..self.end].iter().filter_map(|next| next.hash);
        let hashes = hashes.map(|hash| hash.in_database(db_index));
        store.table.prefetch(hashes.clone());
        if let Some(tier) = Tier::of(store) {
            hashes.for_each(|hash| tier.prefetch(hash));
        }
        if has_elements {
            self.prefetch_elements(store, db_index, input);
        }
    }

    #[inline(never)]
    fn prefetch_elements(&self, store: &Store, db_index: u8, mut input: &[u8]) {
        store.table.prefetch_elements(self.commands[..self.end].iter().filter_map(|next| {
            let args = next.args.of(input.split_off(..next.length)?);
            Some((next.hash?.in_database(db_index), args.get(next.element?)))
        }));
    }
}
