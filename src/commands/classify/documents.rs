//! How much a write may give the search indexes to read.

use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::command::{Call, Op};
use kvorum_protocol::resp::Args;

use super::memory::effective;
use crate::spec::key_spec::KeyUse;
use crate::spec::traits::Role;

/// The least cost of a script that declares no key, and so may store any number of documents.
const KEYLESS_SCRIPT_BYTES: usize = 256 << 10;

/// Estimates the bytes that a write gives the search indexes to read. `indexed_bytes` returns the
/// present size of a key's document, or `None` if no index covers the key. Deleting keys is free.
#[must_use]
pub fn bytes_to_index(op: &Op<'_>, indexed_bytes: &dyn Fn(&[u8]) -> Option<usize>) -> usize {
    let of_call = |call: Call<'_>| {
        let (mut args, bytes) = (Args::new(), call.as_bytes().len());
        let (row, args) = effective(call, NEWEST, &mut args)
            .filter(|(row, _)| call.database() == 0 && !row.reads())?;
        let is_script = row.about.role == Role::WritingScript;
        if is_script && !row.about.keys.is_empty() && row.keys(args).count() == 0 {
            return Some(bytes.max(KEYLESS_SCRIPT_BYTES));
        }
        let kept = row.keys(args).filter(|(_, usage)| *usage != KeyUse::Remove);
        let former = kept.filter_map(|(at, _)| indexed_bytes(args.get(at))).reduce(|a, b| a + b)?;
        let may_store =
            is_script || row.grows_data() && matches!(row.about.group, "hash" | "json" | "generic");
        Some(former + if may_store { bytes } else { 0 })
    };
    match *op {
        Op::Call(call) => of_call(call).unwrap_or(0),
        Op::Transaction(all) => all.calls(true).chain(all.calls(false)).filter_map(of_call).sum(),
        _ => 0,
    }
}
