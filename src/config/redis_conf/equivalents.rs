//! Denies kvorum's own commands to a user that lacks their equivalents in Redis. A category such as
//! `+@read` includes them, and a rule such as `-scan` does not exclude them.

use std::collections::BTreeSet;

use kvorum_commands::acl::User;

/// Commands of Redis, and the commands of kvorum that need all of them.
const EQUIVALENTS: [(&str, &str); 8] = [
    ("scan", "list export locks lease|list"),
    ("dump", "export"),
    ("sync psync", "backup changes|read"),
    ("get", "list export version mcget mcgat mcgetex mcgetadd consul|txn"),
    ("set", "cas convert lock lease|set mcset mcincr mcgetadd consul|txn"),
    ("expire", "lease|attach mcgat mcgetex"),
    ("del", "lease|attach mcdel consul|txn consul|remove"),
    ("flushall flushdb", "mcflush consul|remove"),
];

/// Returns the rules that must follow the rules of one selector.
pub(super) fn denials<'r>(rules: impl Iterator<Item = &'r [u8]>) -> Vec<Vec<u8>> {
    let mut user = User::default();
    // An invalid rule disables its user, so its effect does not matter.
    rules.for_each(|rule| _ = user.change(rule));
    let lacks_any = |names: &str| names.split(' ').any(|name| !user.has_command(name));
    let rows = EQUIVALENTS.into_iter().filter(|(needed, _)| lacks_any(needed));
    let own = rows.flat_map(|(_, own)| own.split(' ')).filter(|name| user.has_command(name));
    BTreeSet::from_iter(own).into_iter().map(|name| format!("-{name}").into_bytes()).collect()
}
