//! Operator features: logging, client monitoring and quotas.

mod audit;
mod clients;
mod command_log;
mod lifecycle;
mod limits;
mod logs;
mod monitor;
mod statistics;
mod top;
mod transactions;

use crate::support::resp::Resp;

/// Sends a command whose words are separated by spaces, and returns the next reply.
fn ask(client: &mut Resp, command: &str) -> String {
    client.send(&command.split(' ').collect::<Vec<_>>());
    client.next()
}

/// Returns the value of a field of `INFO`, or an empty string.
fn info(client: &mut Resp, name: &str) -> String {
    let text = ask(client, "INFO everything");
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_default().to_owned()
}
