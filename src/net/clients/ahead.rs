//! RESP commands that are decoded before their turn: the cache misses of their keys overlap.

use kvorum_protocol::resp::{Args, Decoded, Decoder};

use super::turn::Turn;
use crate::core::state::store::KeyHash;

/// How many at once.
const COMMANDS_MAX: usize = 16;

/// A longer command is decoded in its turn. So there is never much room to give back, and little is
/// decoded in vain before a pause.
const COMMAND_BYTES_MAX: usize = 16 << 10;

/// Commands that follow each other in the input of the connection that is served. All connections
/// share the room, which has no meaning from call to call.
#[derive(Debug, Default)]
pub struct Ahead {
    commands: Vec<Next>,
    /// Those of `commands` before this one had their turn.
    next: usize,
    /// Those from this one on are of earlier input.
    end: usize,
}

/// A whole command.
#[derive(Debug, Default)]
pub struct Next {
    /// Its arguments, as ranges of the input that begins with it.
    pub args: Args,
    /// Its length in the input.
    pub length: usize,
    /// The hash of its key, if it is a plain GET.
    pub hash: Option<KeyHash>,
}

impl Ahead {
    /// Forgets what had no turn.
    pub fn clear(&mut self) {
        (self.next, self.end) = (0, 0);
    }

    /// The command whose turn it is.
    #[inline]
    pub fn take(&mut self) -> Option<&Next> {
        if self.next == self.end {
            return None;
        }
        self.next += 1;
        Some(&self.commands[self.next - 1])
    }

    /// Decodes the commands at the front of `input`, if all before them had their turn, and
    /// announces the keys of plain GETs to the store.
    #[inline]
    pub fn look(&mut self, turn: &Turn<'_>, input: &[u8]) {
        if self.next < self.end {
            return;
        }
        self.clear();
        self.commands.resize_with(COMMANDS_MAX, Next::default);
        let (limits, store) = (turn.server.limits(), turn.node.store());
        let mut offset = 0;
        for next in &mut self.commands {
            let rest = &input[offset..];
            let rest = &rest[..rest.len().min(COMMAND_BYTES_MAX)];
            let decoded = Decoder::default().decode(rest, &limits, &mut next.args);
            // What is no whole command is looked at in its turn.
            let Ok(Decoded::Command { consumed }) = decoded else { break };
            let args = next.args.of(rest);
            let is_get = args.len() == 2 && args.get(0).eq_ignore_ascii_case(b"GET");
            next.hash = is_get.then(|| store.announce(0, args.get(1)));
            next.length = consumed;
            offset += consumed;
            self.end += 1;
        }
        store.prefetch(self.commands[..self.end].iter().filter_map(|next| next.hash));
    }
}
