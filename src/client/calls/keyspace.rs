//! Requests on all slots, or on all groups.
//!
//! Each request runs in one transaction with `SHARD SLOTS`, so its reply names the slots that it
//! covers. The caller repeats it for the other slots until none is left, wherever they move.

use std::collections::BTreeMap;

use kvorum_protocol::LogIndex;
use kvorum_protocol::catalog::is_read;
use kvorum_protocol::command::{Call, TransactionBuilder};
use kvorum_protocol::shards::{Map, Message as _, ROOT, SlotSet, hash_slot};

use super::reach::is_one_of;
use super::{Reach, Routed, wrong_answer};
use crate::error::{Error, ErrorKind};
use crate::value::Value;

/// The commands on state that each group has for itself.
const PER_GROUP: [&str; 7] = [
    "function delete",
    "function flush",
    "function load",
    "function restore",
    "script exists",
    "script flush",
    "script load",
];

/// One group's reply to a command on the whole keyspace.
#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) group: u32,
    /// The log index of the reply.
    pub(crate) version: LogIndex,
    /// The slots that the group showed at that index.
    pub(crate) slots: SlotSet,
    pub(crate) value: Value,
}

/// Returns the `wanted` slots that are shown, and the others.
pub(crate) fn split(wanted: &SlotSet, shown: &SlotSet) -> (SlotSet, SlotSet) {
    if wanted == shown {
        return (wanted.clone(), SlotSet::default());
    }
    let those = |is_shown| wanted.iter().filter(|it| shown.contains(*it) == is_shown).collect();
    (those(true), those(false))
}

impl Routed<'_> {
    /// Runs a command at the owner of the first of some slots. `words` gets the number of the
    /// group, and returns the command, or nothing for the slots alone.
    pub(crate) fn part<'w>(
        &self,
        wanted: &SlotSet,
        words: impl Fn(u32) -> Vec<&'w [u8]>,
    ) -> Result<Part, Error> {
        self.part_at_owner(wanted, words, true)
    }

    /// Like [`part`](Routed::part). With `follows_move`, the command is repeated at the new owner
    /// if the slot has moved.
    fn part_at_owner<'w>(
        &self,
        wanted: &SlotSet,
        words: impl Fn(u32) -> Vec<&'w [u8]>,
        follows_move: bool,
    ) -> Result<Part, Error> {
        let first = wanted.iter().next().expect("some slots are wanted");
        self.send(Reach::Slot(first), |calls| {
            let (group, mut transaction) = (calls.cluster.number, TransactionBuilder::default());
            let words = words(group);
            if !words.is_empty() {
                transaction.call(0, words.into_iter());
            }
            transaction.call(0, [&b"SHARD"[..], b"SLOTS"].into_iter());
            let (version, Value::Array(mut replies)) = calls.execute(&transaction)? else {
                return Err(wrong());
            };
            let mut next = || match replies.pop().unwrap_or(Value::Null) {
                Value::Error(words) => Err(Error::failed(&words)),
                value => Ok(value),
            };
            let slots = next()?.as_bytes().and_then(|bytes| SlotSet::decode(bytes).ok());
            let slots = slots.filter(SlotSet::is_valid).ok_or_else(wrong)?;
            let value = next()?;
            match slots.contains(first) || !follows_move {
                true => Ok(Part { group, version, slots, value }),
                false => Err(Error::moved(first)),
            }
        })
    }

    /// Returns a log index of each group that has slots, and the map on which all agree there. Each
    /// move is thus either before the indexes of both its groups, or after both.
    pub(crate) fn consistent_positions(&self) -> Result<(Map, BTreeMap<u32, LogIndex>), Error> {
        'again: loop {
            let (view, mut positions) = (self.store.view(), BTreeMap::new());
            for claim in &view.map.claims {
                if positions.contains_key(&claim.group) {
                    continue;
                }
                let reach = claim.slots().next().map_or(Reach::Any, Reach::Slot);
                let (version, map) = self.send(reach, |calls| self.learn_from(calls))?;
                if map.own != claim.group || map.claims != view.map.claims {
                    self.wait_for_move()?;
                    continue 'again;
                }
                positions.insert(claim.group, version);
            }
            return Ok((view.map.clone(), positions));
        }
    }

    /// Executes a command whose reply combines those of all groups. Returns `None` for any other.
    pub(crate) fn everywhere(&self, call: Call<'_>) -> Option<Result<Value, Error>> {
        let is = |names: &[&str]| is_one_of(call, names);
        let mut has_begun = false;
        let result = match () {
            () if is(&["dbsize"]) => self.count(call),
            () if is(&["keys"]) => self.keys(call),
            () if is(&["flushall", "flushdb", "mcflush"]) => self.flush(call, &mut has_begun),
            () if is(&PER_GROUP) => self.at_each_group(call, &mut has_begun),
            () => return None,
        };
        let is_partial = has_begun && !is_read(call);
        Some(result.map_err(|error| if is_partial { error.after_applying() } else { error }))
    }

    /// Runs a command until its replies cover all slots. `take` gets each reply, and the slots that
    /// no earlier reply has covered.
    fn cover(
        &self,
        call: Call<'_>,
        mut take: impl FnMut(Part, SlotSet) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut wanted = SlotSet::all();
        while !wanted.is_empty() {
            // A group applies the write even if it does not own the wanted slots, so correct a
            // stale map with a read first.
            if !is_read(call) {
                self.part(&wanted, |_| Vec::new())?;
            }
            // If the slot moves now, the write has still covered the group's other slots.
            let part = self.part_at_owner(&wanted, |_| call.iter().collect(), is_read(call))?;
            let (covered, rest) = split(&wanted, &part.slots);
            take(part, covered)?;
            wanted = rest;
        }
        Ok(())
    }

    fn count(&self, call: Call<'_>) -> Result<Value, Error> {
        loop {
            let (mut sum, mut is_exact) = (0_i64, true);
            self.cover(call, |part, covered| {
                // A slot that has moved meanwhile may be counted twice.
                is_exact &= covered == part.slots;
                sum = sum.saturating_add(part.value.as_integer().ok_or_else(wrong)?);
                Ok(())
            })?;
            if is_exact {
                return Ok(Value::Integer(sum));
            }
            self.wait_for_move()?;
        }
    }

    fn keys(&self, call: Call<'_>) -> Result<Value, Error> {
        let mut all = Vec::new();
        self.cover(call, |part, covered| {
            let Value::Array(keys) = part.value else { return Err(wrong()) };
            let is_covered = |key: &[u8]| covered.contains(hash_slot(key));
            all.extend(keys.into_iter().filter(|key| key.as_bytes().is_some_and(is_covered)));
            Ok(())
        })?;
        Ok(Value::Array(all))
    }

    fn flush(&self, call: Call<'_>, has_begun: &mut bool) -> Result<Value, Error> {
        let mut reply = Value::Null;
        self.cover(call, |part, _| {
            reply = part.value;
            *has_begun = true;
            Ok(())
        })?;
        Ok(reply)
    }

    /// Runs a command at each group that the root lists. The replies are equal, except for those of
    /// `SCRIPT EXISTS`, for which a script must exist everywhere.
    fn at_each_group(&self, call: Call<'_>, has_begun: &mut bool) -> Result<Value, Error> {
        let (_, map) = self.send(Reach::Group(ROOT), |calls| self.learn_from(calls))?;
        let (words, mut reply) = (call.iter().collect::<Vec<_>>(), Value::Null);
        for group in &map.groups {
            let next = self.send(Reach::Group(group.number), |calls| calls.command(&words))?;
            *has_begun = true;
            reply = match (reply, next) {
                (Value::Array(so_far), Value::Array(next)) => {
                    let both = |(one, next)| if one == next { one } else { Value::Integer(0) };
                    Value::Array(so_far.into_iter().zip(next).map(both).collect())
                }
                (_, next) => next,
            };
        }
        Ok(reply)
    }
}

fn wrong() -> Error {
    wrong_answer(ErrorKind::NotApplied)
}
