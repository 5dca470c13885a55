//! The modules of Redis whose commands kvorum has. Libraries check their versions.

use kvorum_protocol::resp::Reply;

pub(super) const MODULES: [(&str, u64); 3] = [("ReJSON", 20803), ("bf", 20802), ("search", 21005)];

/// Appends the list of `HELLO` and `MODULE LIST`.
pub(crate) fn put_modules(reply: &mut Reply<'_>) {
    reply.array(MODULES.len());
    for (name, version) in MODULES {
        reply.map(4);
        ["name", name, "ver"].into_iter().for_each(|word| reply.bulk(word.as_bytes()));
        reply.unsigned(version);
        ["path", "", "args"].into_iter().for_each(|word| reply.bulk(word.as_bytes()));
        reply.array(0);
    }
}
