//! No limit is a dead end: stores at the limits of their disks and of their floor.

mod delays;
mod disks;
mod endurance;
mod file_systems;
mod floor;
mod operations;
mod seeded;
mod usage;

use crate::support::resp::Resp;

const VALUE_BYTES: usize = 100_000;

/// Sends commands at once, and returns their replies.
fn pipeline(client: &mut Resp, lines: impl IntoIterator<Item = String>) -> Vec<String> {
    let send = |line: String| client.send(&Vec::from_iter(line.split(' ')));
    let count = lines.into_iter().map(send).count();
    (0..count).map(|_| client.next().trim_end().to_owned()).collect()
}

/// Runs commands in pipelines of `depth`. Returns the first error, after its position.
fn run_until_refused(
    client: &mut Resp,
    depth: usize,
    mut lines: impl Iterator<Item = String>,
) -> Option<(usize, String)> {
    let mut next =
        || Some(pipeline(client, lines.by_ref().take(depth))).filter(|it| !it.is_empty());
    std::iter::from_fn(&mut next).flatten().enumerate().find(|(_, reply)| reply.starts_with('-'))
}

fn set_large(key: usize) -> String {
    format!("SET {key} {}", "v".repeat(VALUE_BYTES))
}
