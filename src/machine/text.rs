//! Formats sizes, slots and untrusted text for messages.

use bytesize::ByteSize;
use kvorum_protocol::shards::SlotSet;
use kvorum_server::{Tone, say_event};

/// The most ranges that text shows of a set of slots. JSON has all.
const RANGES_SHOWN: usize = 4;

/// Formats a size with a binary unit.
pub fn size(bytes: u64) -> String {
    ByteSize(bytes).to_string()
}

/// Formats the first ranges of a set of slots.
pub fn ranges(slots: &SlotSet) -> String {
    let shown: SlotSet = slots.ranges().take(RANGES_SHOWN).flatten().collect();
    match slots.ranges().count() {
        0 => "-".to_owned(),
        1..=RANGES_SHOWN => shown.to_string(),
        count => format!("{shown},... ({count} ranges)"),
    }
}

/// Describes some slots: `3 slots (0-1,7)`.
pub fn describe(slots: &SlotSet) -> String {
    let noun = if slots.len() == 1 { "slot" } else { "slots" };
    format!("{} {noun} ({})", slots.len(), ranges(slots))
}

/// Escapes the control characters in text from a server, which may quote a client.
pub fn printable(text: &str) -> String {
    let escape = |it: char| if it.is_control() { it.escape_default().collect() } else { vec![it] };
    text.chars().flat_map(escape).collect()
}

/// Prints a warning, in the format of the log if a machine is planning.
pub(crate) fn warn(message: &str) {
    say_event(Tone::Error, message);
}
