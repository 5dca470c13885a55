//! The connections in a node's `CLIENT LIST`.

use serde::Deserialize;
use serde_json::{Value, json};

use super::Session;
use crate::error::Error;
use crate::reply::Budget;
use kvorum_commands::CLIENT_ID_BITS;

/// The most clients in a response.
const ROWS_MAX: usize = 500;

/// The part of `CLIENT LIST` that is searched. It has about 50,000 clients.
const LIST_BYTES_MAX: usize = 16 << 20;

const NOT_FOUND: &str = "this node has no such client; it may have disconnected already";

#[derive(Deserialize)]
pub struct Clients {
    /// A text that a client's line must contain.
    #[serde(default)]
    filter: String,
}

#[derive(Deserialize)]
pub struct Client {
    id: String,
    /// A node that has restarted reuses ids, so the address must match too.
    address: String,
}

fn field<'a>(line: &'a str, name: &str) -> &'a str {
    line.split(' ').find_map(|it| it.strip_prefix(name)).unwrap_or_default()
}

fn node_of(line: &str) -> Option<u64> {
    field(line, "id=").parse::<u64>().ok().map(|id| (id >> CLIENT_ID_BITS) + 1)
}

/// Describes a client. `own` is the line of the requesting connection.
fn row(line: &str, own: &str) -> Value {
    let text = |name| field(line, name);
    let number = |name| text(name).parse::<u64>().ok();
    json!({
        "id": text("id="),
        "address": text("addr="),
        "node": text("laddr="),
        "name": text("name="),
        "user": text("user="),
        "database": number("db="),
        "age_s": number("age="),
        "idle_s": number("idle="),
        "command": text("cmd="),
        "library": text("lib-name="),
        "is_own": line == own,
        // `CLIENT KILL` closes only the connections of the node that receives it.
        "other_node": node_of(line).filter(|node| Some(*node) != node_of(own)),
    })
}

impl Session {
    pub(super) fn clients(&mut self, request: &Clients) -> Result<Value, Error> {
        let budget = &mut Budget { string_bytes: LIST_BYTES_MAX, ..Budget::default() };
        let list = self.store.with_node(|node| node.call_within(&[b"CLIENT", b"LIST"], budget))?;
        let list = list.text();
        let (whole_lines, _) = list.rsplit_once('\n').unwrap_or_default();
        let lines = whole_lines.lines().filter(|it| it.contains(&request.filter));
        let total = lines.clone().count();
        // A node lists the requesting connection first.
        let own = whole_lines.lines().next().unwrap_or_default();
        let rows = Vec::from_iter(lines.take(ROWS_MAX).map(|line| row(line, own)));
        let has_more = total > ROWS_MAX || list.len() >= LIST_BYTES_MAX;
        Ok(json!({ "rows": rows, "total": total, "more": has_more }))
    }

    pub(super) fn disconnect(&mut self, client: &Client) -> Result<Value, Error> {
        let (id, address) = (client.id.as_bytes(), client.address.as_bytes());
        match self.store.call(&[b"CLIENT", b"KILL", b"ID", id, b"ADDR", address])?.number() {
            Some(1..) => Ok(json!({})),
            _ => Err(Error::Reply(NOT_FOUND.into())),
        }
    }
}
