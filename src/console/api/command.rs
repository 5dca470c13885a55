//! The command line. Each command has a connection of its own, so it cannot change the session's
//! connections, and closing that connection cancels a command that blocks.

use std::time::Duration;

use kvorum_commands::Observed;
use kvorum_protocol::detail::Detail;
use kvorum_protocol::shards::{CROSS_SLOT, parse_moved};
use serde::Deserialize;
use serde_json::{Value, json};

use super::bytes::{Bytes, encode_start};
use super::{Session, arguments};
use crate::error::Error;
use crate::reply::{Budget, Reply};
use crate::store::Group;

/// The session's other requests wait for a command for at most this long.
const COMMAND_MAX: Duration = Duration::from_secs(5);

/// The most elements shown of a reply, in all its arrays together.
const ELEMENTS_MAX: usize = 10_000;

#[derive(Deserialize)]
pub struct Line {
    words: Vec<Bytes>,
    /// The group for a command without keys.
    group: Group,
}

/// Returns the alternative to a command that is useful only on a connection that stays open.
fn alternative_to(name: &str) -> Option<&'static str> {
    Some(match name {
        "auth" | "hello" | "quit" | "reset" => "log out to change the user",
        "select" => "choose a database from 0 to 15 in the page",
        "multi" | "exec" | "discard" | "watch" | "unwatch" => "use EVAL or redis-cli",
        "backup" | "export" => "use `kvorum backup` or `kvorum export`",
        "subscribe" | "psubscribe" | "ssubscribe" | "unsubscribe" | "punsubscribe"
        | "sunsubscribe" | "monitor" | "wait" | "waitaof" | "readonly" | "readwrite"
        | "client|reply" | "client|setname" | "client|setinfo" | "client|tracking"
        | "client|caching" | "client|capa" | "shard|aware" => "use redis-cli",
        _ => return None,
    })
}

/// Converts `client|list` to `CLIENT LIST`.
fn title(name: &str) -> String {
    name.to_uppercase().replace('|', " ")
}

fn encode_reply(reply: &Reply) -> Value {
    match reply {
        Reply::Null => Value::Null,
        // JavaScript's numbers have only 53 bits.
        Reply::Integer(number) => json!({ "integer": number.to_string() }),
        Reply::Status(_) => json!({ "status": reply.text() }),
        Reply::String(..) => encode_start(reply),
        Reply::Error(message) => json!({ "error": message }),
        Reply::Array(elements) => elements.iter().map(encode_reply).collect(),
    }
}

impl Session {
    /// Lists the commands for completion.
    pub(super) fn commands(&self) -> Value {
        let usages = self.profile.user.usages().filter(|it| alternative_to(it.name).is_none());
        let mut usages = Vec::from_iter(usages);
        usages.sort_by_cached_key(|usage| title(usage.name));
        let rows = usages.iter().map(|usage| {
            json!({ "name": title(usage.name), "syntax": usage.syntax, "summary": usage.summary })
        });
        json!({ "rows": Vec::from_iter(rows) })
    }

    /// Executes a command. An error reply is a result like any other.
    pub(super) fn command(&mut self, line: &Line) -> Result<Value, Error> {
        let words = Vec::from_iter(line.words.iter().map(|word| &**word));
        if words.is_empty() {
            return Err(Error::Invalid("enter a command".into()));
        }
        let args = arguments(words.iter().copied());
        let command = Observed::new(args.of(&[]));
        let group = command.keys().first().map_or(line.group, |key| self.store.owner(key));
        let mut budget = Budget { elements: ELEMENTS_MAX, ..Budget::default() };
        let name = command.name().unwrap_or_default();
        let reply = match alternative_to(name) {
            Some(alternative) => Reply::Error(format!(
                "ERR {} is not available in the console, which opens a new connection for each \
                 command; {alternative}",
                title(name)
            )),
            None if command.keys().iter().any(|key| self.store.owner(key) != group) => {
                Reply::Error(format!("{CROSS_SLOT}; give them a common hash tag, such as {{a}}"))
            }
            None => self.run_alone(group, &words, &mut budget)?,
        };
        let detail = if let Reply::Error(message) = &reply { Detail::of(message) } else { None };
        Ok(json!({
            "reply": encode_reply(&reply),
            "cut": budget.is_cut,
            "secret": command.arguments().ne(words.iter().copied()),
            "unknown": matches!(detail, Some(Detail::UnknownCommand | Detail::UnknownSubcommand)),
            "in_group": self.store.map.as_ref().map(|map| group.unwrap_or(map.own)),
        }))
    }

    fn run_alone(
        &mut self,
        group: Group,
        words: &[&[u8]],
        budget: &mut Budget,
    ) -> Result<Reply, Error> {
        let mut node = self.store.connect(group)?;
        node.timeout = COMMAND_MAX;
        match node.call_within(words, budget) {
            // The page asks the user to retry. The console does not, because a script can return
            // this error after a write.
            Err(Error::Reply(message)) if parse_moved(&message).is_some() => {
                Err(Error::Reply(message))
            }
            Err(Error::Reply(message)) => Ok(Reply::Error(message)),
            Err(_) => Err(Error::InDoubt(format!(
                "the command was cancelled after {COMMAND_MAX:?}, or its connection has failed; \
                 a change may or may not have been applied"
            ))),
            reply => reply,
        }
    }
}
