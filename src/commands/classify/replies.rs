//! The commands whose replies contain stored values, and so can be far longer than their requests.
//!
//! A script may declare a large key and return a number, so its replies are not predicted.

use kvorum_protocol::command::Call;
use kvorum_protocol::resp::parse_integer;

use crate::connection::CommandNumber;
use crate::table::NUMBERS;
use crate::words::is;

/// The part of each of its keys' values that a call returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Returned {
    /// A string, or about this many elements.
    Elements(usize),
    /// The whole value.
    All,
}

/// How the arguments of a command determine what it returns.
#[derive(Clone, Copy)]
enum Rule {
    One,
    /// One value if it has the option `GET`.
    WithGet,
    /// As many elements as its second argument.
    Counted,
    /// The elements in the range of its second and third arguments.
    Range,
    All,
}

/// The writes that return values, and the reads of values that a transaction may contain.
static RULES: [Option<Rule>; NUMBERS] = {
    #[rustfmt::skip]
    let rows: [(Rule, &[&str]); 5] = [
        (Rule::One, &[
            "get", "getdel", "getex", "getset", "hget", "hgetdel", "hgetex", "hmget", "lindex",
            "lmove", "lmpop", "mget", "rpoplpush", "xautoclaim", "xclaim", "xreadgroup", "zmpop",
        ]),
        (Rule::WithGet, &["set"]),
        (Rule::Counted, &["lpop", "rpop", "spop", "zpopmax", "zpopmin"]),
        (Rule::Range, &["lrange", "xrange", "xrevrange", "zrange", "zrevrange"]),
        (Rule::All, &["hgetall", "hkeys", "hvals", "smembers"]),
    ];
    let mut rules = [None; NUMBERS];
    let mut rest = rows.as_slice();
    while let [(rule, names), later @ ..] = rest {
        let mut at = 0;
        while at < names.len() {
            rules[CommandNumber::of(names[at]).0 as usize] = Some(*rule);
            at += 1;
        }
        rest = later;
    }
    rules
};

impl CommandNumber {
    /// Whether some call of the command returns [stored values](Returned).
    #[inline]
    #[must_use]
    pub fn may_return_value(self) -> bool {
        RULES[self.index()].is_some()
    }
}

impl Returned {
    /// Returns `None` for a call whose reply has no stored value, or cannot be predicted.
    #[must_use]
    pub fn by(call: Call<'_>) -> Option<Returned> {
        let mut options = call.iter().skip(2);
        Some(match RULES[CommandNumber::of_call(call).index()]? {
            Rule::One => Returned::Elements(1),
            Rule::WithGet => {
                options.skip(1).any(|it| is(it, "GET")).then_some(Returned::Elements(1))?
            }
            Rule::Counted => {
                let count = options.next().and_then(parse_integer).unwrap_or(1);
                Returned::Elements(count.try_into().ok()?)
            }
            Rule::Range => match (options.next()?, options.next()?, options.next()) {
                (b"0", b"-1", _) | (b"-", b"+", None) | (b"+", b"-", None) => Returned::All,
                _ => Returned::Elements(1),
            },
            Rule::All => Returned::All,
        })
    }
}
