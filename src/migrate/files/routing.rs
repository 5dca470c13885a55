//! Assigns the commands of an AOF to the groups of a store.

use kvorum_commands::Observed;
use kvorum_protocol::resp::Args;

use crate::groups::Groups;

/// Receives a command and the position of its group.
type Send<'a> = &'a mut dyn FnMut(usize, &[&[u8]]);

/// Calls `send` with the commands that together have the effect of `words`.
///
/// # Errors
/// The command cannot run in a store with several groups. Nothing was sent.
pub(super) fn route(groups: &Groups, words: &[&[u8]], send: Send<'_>) -> Result<(), String> {
    let count = groups.clients().len();
    if count == 1 {
        send(0, words);
        return Ok(());
    }
    let mut args = Args::new();
    words.iter().for_each(|word| args.add(word));
    let command = Observed::new(args.of(&[]));
    // The root reports an invalid command.
    let name = command.name().unwrap_or_default();
    let owners: Vec<_> = command.keys().into_iter().map(|key| groups.position(key)).collect();
    let mut send_each = |name: &[u8], step| {
        for (element, owner) in words[1..].chunks(step).zip(&owners) {
            send(*owner, &[&[name], element].concat());
        }
    };
    let refuse = |cause: &str| {
        let name = name.to_ascii_uppercase();
        Err(format!("{name} {cause}; import an RDB file instead, or import before sharding"))
    };
    match (name.split('|').next().unwrap_or_default(), &owners[..]) {
        ("swapdb", _) => return refuse("is not supported in a sharded store"),
        ("eval" | "evalsha" | "fcall", []) => return refuse("declares no keys, so has no group"),
        ("flushall" | "flushdb" | "function" | "script" | "import", _) => {
            (0..count).for_each(|group| send(group, words));
        }
        (_, []) => send(0, words),
        (_, [first, rest @ ..]) if rest.iter().all(|owner| owner == first) => send(*first, words),
        ("del" | "unlink", _) => send_each(words[0], 1),
        // Redis logs MSETNX only if its condition has held.
        ("mset" | "msetnx", _) => send_each(b"MSET", 2),
        _ => return refuse("has keys in several groups"),
    }
    Ok(())
}
