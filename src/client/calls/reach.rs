//! The part of a store that a request touches.

use kvorum_protocol::catalog::fixed_keys;
use kvorum_protocol::command::{Call, Transaction};
use kvorum_protocol::shards::{hash_slot, slot_of_lease};
use kvorum_protocol::{LogIndex, Op, Read};

/// The destination of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// It has no known key. Any group executes it, or replies `MOVED`.
    Any,
    /// Only this group executes it.
    Group(u32),
    /// Its keys are in this slot.
    Slot(u16),
    /// Its keys are in this slot and others.
    Slots(u16),
    /// It concerns all slots.
    Keyspace,
}

const ROOT: Reach = Reach::Group(kvorum_protocol::shards::ROOT);

/// The commands on all slots.
const KEYSPACE: [&str; 12] = [
    "dbsize",
    "export",
    "flushall",
    "flushdb",
    "keys",
    "lease list",
    "list",
    "locks",
    "mcflush",
    "randomkey",
    "scan",
    "swapdb",
];

/// The commands whose keys follow their count, by the position of the count.
const COUNT_FIRST: [&str; 9] = [
    "lmpop",
    "sdiffcard",
    "sintercard",
    "sunioncard",
    "zdiff",
    "zinter",
    "zintercard",
    "zmpop",
    "zunion",
];
const COUNT_SECOND: [&str; 5] = ["blmpop", "bzmpop", "zdiffstore", "zinterstore", "zunionstore"];

impl Reach {
    /// Returns the reach of a request that has two parts.
    pub(crate) fn and(self, other: Reach) -> Reach {
        match (self, other) {
            (Reach::Keyspace, _) | (_, Reach::Keyspace) => Reach::Keyspace,
            (Reach::Slot(one), Reach::Slot(next)) if one != next => Reach::Slots(one),
            (Reach::Slots(_), _) | (_, Reach::Any) | (Reach::Slot(_), Reach::Group(_)) => self,
            _ => other,
        }
    }

    pub(crate) fn of_key(key: &[u8]) -> Reach {
        Reach::Slot(hash_slot(key))
    }

    pub(crate) fn of_keys<'k>(keys: impl Iterator<Item = &'k [u8]>) -> Reach {
        keys.map(Reach::of_key).fold(Reach::Any, Reach::and)
    }

    pub(crate) fn of_lease(id: LogIndex) -> Reach {
        slot_of_lease(id).map_or(ROOT, Reach::Slot)
    }

    pub(crate) fn of_read(read: &Read<'_>) -> Reach {
        match *read {
            Read::Get(key) | Read::Length(key) => Reach::of_key(key),
            Read::GetMany(keys) | Read::Exists(keys) => Reach::of_keys(keys.iter()),
            Read::Call(call) => Reach::of_call(call),
            Read::Transaction(transaction) => Reach::of_transaction(transaction),
        }
    }

    pub(crate) fn of_write(op: Op<'_>) -> Reach {
        match op {
            Op::Set { key, .. } | Op::Delete { key } => Reach::of_key(key),
            Op::SetMany(pairs) => Reach::of_keys(pairs.iter().map(|(key, _)| key)),
            Op::DeleteMany(keys) => Reach::of_keys(keys.iter()),
            Op::Call(call) => Reach::of_call(call),
            Op::Transaction(transaction) => Reach::of_transaction(transaction),
            _ => Reach::Any,
        }
    }

    fn of_transaction(transaction: Transaction<'_>) -> Reach {
        let checked = Reach::of_keys(transaction.checks().map(|check| check.key));
        let calls = transaction.calls(true).chain(transaction.calls(false));
        calls.map(Reach::of_call).fold(checked, Reach::and)
    }

    pub(crate) fn of_call(call: Call<'_>) -> Reach {
        let is = |names: &[&str]| is_one_of(call, names);
        let counted = |at, step| {
            let count = call.iter().nth(at).and_then(number).unwrap_or(0);
            Reach::of_keys(call.iter().skip(at + 1).step_by(step).take(count))
        };
        let leases = |count| {
            let ids = call.iter().skip(2).take(count).filter_map(number);
            ids.map(|id| Reach::of_lease(LogIndex(id))).fold(Reach::Any, Reach::and)
        };
        Reach::of_keys(fixed_keys(call)).and(match () {
            () if call.is_script() || is(&COUNT_SECOND) => counted(2, 1),
            () if is(&COUNT_FIRST) => counted(1, 1),
            () if is(&["msetex"]) => counted(1, 2),
            () if is(&["xread"]) => streams(call, 1),
            () if is(&["xreadgroup"]) => streams(call, 4),
            () if is(&["lease keepalive"]) => leases(call.len()),
            () if is(&["lease attach", "lease info", "lease revoke", "lease set"]) => leases(1),
            () if is(&["acl deluser", "acl setuser", "lease grant"]) => ROOT,
            () if is(&KEYSPACE) => Reach::Keyspace,
            () => Reach::Any,
        })
    }
}

/// Whether a call begins with one of these names. A space separates a subcommand.
pub(super) fn is_one_of(call: Call<'_>, names: &[&str]) -> bool {
    names.iter().any(|name| {
        let mut words = call.iter();
        let is_next = |part: &str| words.next().is_some_and(|it| is_word(it, part));
        name.split(' ').all(is_next)
    })
}

fn is_word(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

/// Returns the reach of the first half of the arguments after `STREAMS`, which is at `from` or
/// later.
fn streams(call: Call<'_>, from: usize) -> Reach {
    let rest = || call.iter().skip(from).skip_while(|word| !is_word(word, "streams")).skip(1);
    Reach::of_keys(rest().take(rest().count() / 2))
}

fn number<T: std::str::FromStr>(word: &[u8]) -> Option<T> {
    str::from_utf8(word).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::shards::lease_id;

    use super::*;

    #[test]
    fn a_command_reaches_the_slots_of_its_keys_and_leases() {
        let slot = hash_slot(b"a");
        let (one, several) = (Reach::Slot(slot), Reach::Slots(slot));
        let lease = lease_id(LogIndex(9), slot);
        for (command, expected) in [
            ("MSET a b {a}2 c", one),
            ("mset a 1 b 2", several),
            ("EVAL source 1 a b", one),
            ("FCALL name 2 a b", several),
            ("EVAL source x a", Reach::Any),
            ("ZUNIONSTORE a 1 b", several),
            ("LMPOP 1 a LEFT", one),
            ("MSETEX 2 a b {a}2 c EX 1", one),
            ("XREADGROUP GROUP streams c STREAMS a 0", one),
            ("XREAD STREAMS a b 0 0", several),
            (&format!("LEASE REVOKE {lease}"), one),
            (&format!("LEASE SET {lease} a 1"), one),
            ("LEASE SET 9 a 1", one),
            ("LEASE KEEPALIVE 9", ROOT),
            ("Lease List", Reach::Keyspace),
            ("LEASE", Reach::Any),
            ("PUBLISH a b", Reach::Any),
        ] {
            let words: Vec<_> = command.split(' ').map(str::as_bytes).collect();
            let mut call = Vec::new();
            Call::encode(0, words.into_iter(), &mut call);
            assert_eq!(Reach::of_call(Call::written(&call)), expected, "{command}");
        }
    }
}
