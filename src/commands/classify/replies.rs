//! The commands whose replies contain stored values, and so can be far longer than their requests.

use kvorum_protocol::command::Call;

use crate::connection::CommandNumber;
use crate::table::NUMBERS;
use crate::words::is;

/// The writes that return a value and leave it or another one in the store, and the reads of values
/// that a transaction may contain. A pop frees what it returns. A script may declare a large key
/// and return a number, so its replies are not predicted.
static RETURNS_VALUE: [bool; NUMBERS] = {
    #[rustfmt::skip]
    let names = [
        "get", "getex", "getset", "hget", "hgetex", "lindex", "lmove", "mget", "rpoplpush", "set",
        "xautoclaim", "xclaim", "xreadgroup",
    ];
    let mut table = [false; NUMBERS];
    let mut at = 0;
    while at < names.len() {
        table[CommandNumber::of(names[at]).0 as usize] = true;
        at += 1;
    }
    table
};

impl CommandNumber {
    /// Whether some call of the command [returns a value](returns_value).
    #[inline]
    #[must_use]
    pub fn may_return_value(self) -> bool {
        RETURNS_VALUE[self.index()]
    }
}

/// Whether the reply to a call contains a stored string or element.
#[must_use]
pub fn returns_value(call: Call<'_>) -> bool {
    match CommandNumber::of_call(call) {
        set if set == const { CommandNumber::of("set") } => {
            call.iter().skip(3).any(|option| is(option, "GET"))
        }
        command => command.may_return_value(),
    }
}
