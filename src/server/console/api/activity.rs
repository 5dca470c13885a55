//! The hottest keys and the slow commands of this node.
//!
//! `HOTKEYS` and `SLOWLOG` ignore key permissions, as in Redis. The console shows a user only the
//! keys that it may read.

use kvorum_commands::Observed;
use serde_json::{Value, json};

use super::bytes::encode;
use super::{Session, arguments};
use crate::console::error::Error;
use crate::console::reply::Reply;

/// The number of hot keys and of slow commands that are requested.
const COUNT: &[u8] = b"100";

impl Session {
    pub(super) fn hot_keys(&mut self) -> Result<Value, Error> {
        let reply = self.node.call(&[b"HOTKEYS", COUNT])?;
        let keys =
            reply.elements().iter().filter(|it| self.profile.user.may_read(it.at(0).bytes()));
        let keys = keys.map(|hot| {
            let (database, rate) = (hot.at(1).number(), hot.at(2).number());
            json!({ "name": encode(hot.at(0).bytes()), "database": database, "rate": rate })
        });
        Ok(keys.collect())
    }

    pub(super) fn slow_commands(&mut self) -> Result<Value, Error> {
        let reply = self.node.call(&[b"SLOWLOG", b"GET", COUNT])?;
        let entries = reply.elements().iter().map(|entry| {
            json!({
                "at": entry.at(1).number(),
                "micros": entry.at(2).number(),
                "words": self.visible_words(entry.at(3).elements()),
                "address": entry.at(4).text(),
                "client": entry.at(5).text(),
            })
        });
        Ok(entries.collect())
    }

    /// Returns the words of a command. Any argument can contain a key's name, so a user that may
    /// not read all keys gets only the command's name and those of its keys that it may read.
    fn visible_words(&self, words: &[Reply]) -> Vec<String> {
        let user = &self.profile.user;
        if words.is_empty() || user.read_patterns().any(|pattern| pattern == b"*") {
            return words.iter().map(|word| encode(word.bytes())).collect();
        }
        let args = arguments(words.iter().map(Reply::bytes));
        let keys = Observed::new(args.of(&[])).keys().into_iter().filter(|key| user.may_read(key));
        std::iter::once(words[0].bytes()).chain(keys).map(encode).collect()
    }
}
