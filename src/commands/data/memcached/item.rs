//! A string as Memcached's clients see it, and its form in a reply.

use kvorum_protocol::resp::{Reply, Token, Tokenizer, parse_integer};
use kvorum_protocol::types::{LogIndex, LogTimeMs};

use super::options::{Options, Step};
use crate::keyspace::{Attributes, Keyspace};
use crate::words::number;

/// An upper bound of the reply bytes for an item, besides its key and its value.
pub(super) const REPLY_OVERHEAD_BYTES: usize = 128;

/// The client that was selected to compute an item's next value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Winner {
    /// No client is selected.
    None,
    /// An earlier request has selected its client.
    Earlier,
    /// This request has selected its client.
    This,
}

/// A key with a string value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Item<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: &'a [u8],
    /// The client's flags.
    pub flags: u64,
    /// The cas token: the entry that last stored or invalidated the value.
    pub token: u64,
    /// The TTL in seconds, rounded up; -1 if there is none.
    pub ttl: i64,
    /// Whether it was invalidated.
    pub is_stale: bool,
    /// The client that computes the next value.
    pub winner: Winner,
}

/// An item while a command reads or changes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored<'a> {
    /// The item for the reply.
    pub item: Item<'a>,
    /// Its expiry time.
    pub deadline: Option<LogTimeMs>,
}

#[inline]
fn ttl(deadline: Option<LogTimeMs>, now: LogTimeMs) -> i64 {
    deadline.map_or(-1, |deadline| deadline.0.saturating_sub(now.0).div_ceil(1000).cast_signed())
}

impl<'a> Stored<'a> {
    /// Returns an item without flags and TTL, which the entry `version` stores.
    pub(super) fn new(key: &'a [u8], value: &'a [u8], version: LogIndex) -> Stored<'a> {
        let (token, winner) = (version.0, Winner::None);
        let item = Item { key, value, flags: 0, token, ttl: -1, is_stale: false, winner };
        Stored { item, deadline: None }
    }

    /// Returns the item of a key. A key of another type has none.
    #[inline]
    pub fn find(keys: &'a (impl Keyspace + ?Sized), key: &'a [u8]) -> Option<Stored<'a>> {
        Stored::find_with(keys, key, true)
    }

    /// Like `find`. Unless it `needs_value`, that is left empty, so that a cold one is not read.
    #[inline]
    pub(super) fn find_with(
        keys: &'a (impl Keyspace + ?Sized),
        key: &'a [u8],
        needs_value: bool,
    ) -> Option<Stored<'a>> {
        let (found, attributes) = keys.find_with_attributes(key)?;
        let item = Item {
            key,
            value: match needs_value {
                true => found.value.as_string()?,
                false => found.value.string_len().map(|_| &[])?,
            },
            flags: attributes.flags,
            token: attributes.token.unwrap_or(found.version).0,
            ttl: ttl(found.deadline, keys.time()),
            is_stale: attributes.is_stale,
            winner: if attributes.has_winner { Winner::Earlier } else { Winner::None },
        };
        Some(Stored { item, deadline: found.deadline })
    }

    /// Returns the item with another key and value, which ends the borrow of the keyspace.
    pub(super) fn with<'b>(self, key: &'b [u8], value: &'b [u8]) -> Stored<'b> {
        let Item { flags, token, ttl, is_stale, winner, .. } = self.item;
        let item = Item { key, value, flags, token, ttl, is_stale, winner };
        Stored { item, deadline: self.deadline }
    }

    /// Takes the steps of `options`, and selects the winner. `is_new` is whether the command has
    /// created the item. Returns whether the item has changed.
    #[inline]
    pub fn advance(&mut self, options: &Options, now: LogTimeMs, is_new: bool) -> bool {
        let (before, mut reported) = (self.deadline, None);
        let mut needs_value = is_new || self.item.is_stale;
        for step in options.steps() {
            match step {
                Step::Create(_) if !is_new => {}
                Step::Expire(expiry) | Step::Create(expiry) => self.deadline = expiry.deadline(now),
                Step::Recache(expiry) => {
                    needs_value |= self.deadline.is_some() && self.deadline < expiry.deadline(now);
                }
                Step::Report => reported = Some(self.deadline),
            }
        }
        self.item.ttl = ttl(reported.unwrap_or(self.deadline), now);
        if needs_value && options.claims && self.item.winner == Winner::None {
            self.item.winner = Winner::This;
        }
        self.item.winner == Winner::This || self.deadline != before
    }
}

impl<'a> Item<'a> {
    /// Returns the attributes that the entry `version` stores for the item.
    #[inline]
    pub(super) fn attributes(&self, version: LogIndex) -> Attributes {
        Attributes {
            flags: self.flags,
            token: Some(LogIndex(self.token)).filter(|token| *token != version),
            is_stale: self.is_stale,
            has_winner: self.winner != Winner::None,
        }
    }

    /// Appends an array of the key, the value, the flags, the token, the TTL and the
    /// [marks](Item::marks).
    pub(super) fn put(&self, reply: &mut Reply<'_>) {
        reply.array(6);
        reply.bulk(self.key);
        reply.bulk(self.value);
        // An integer of RESP has only 63 bits and a sign.
        match i64::try_from(self.flags) {
            Ok(flags) => reply.signed(flags),
            Err(_) => reply.bulk(self.flags.to_string().as_bytes()),
        }
        reply.unsigned(self.token);
        reply.signed(self.ttl);
        reply.simple(self.marks());
    }

    /// Returns the flags that Memcached's clients see. Consul's clients also set the upper half.
    #[inline]
    #[must_use]
    pub fn lower_flags(&self) -> u32 {
        (self.flags & 0xffff_ffff) as u32
    }

    /// Returns the letters by which the meta protocol reports a stale item and its winner.
    #[must_use]
    pub fn marks(&self) -> &'static str {
        match (self.winner, self.is_stale) {
            (Winner::None, false) => "",
            (Winner::None, true) => "X",
            (Winner::Earlier, false) => "Z",
            (Winner::Earlier, true) => "ZX",
            (Winner::This, false) => "W",
            (Winner::This, true) => "XW",
        }
    }

    /// Consumes the next element of a reply. Returns `None` for a miss.
    pub fn take(tokens: &mut Tokenizer<'a>) -> Option<Item<'a>> {
        let Token::Array(6) = tokens.token()? else { return None };
        let mut text = || match tokens.token()? {
            Token::Bulk(length) => tokens.string(length),
            Token::Integer(text) | Token::Simple(text) => Some(text),
            _ => None,
        };
        let (key, value, flags) = (text()?, text()?, number(text()?)?);
        let mut integer = || parse_integer(text()?);
        let token = integer()?.try_into().ok()?;
        let (ttl, marks) = (integer()?, text()?);
        let winner = match marks {
            [b'Z', ..] => Winner::Earlier,
            [.., b'W'] => Winner::This,
            _ => Winner::None,
        };
        Some(Item { key, value, flags, token, ttl, is_stale: marks.contains(&b'X'), winner })
    }
}
