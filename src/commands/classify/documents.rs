//! How much a write may give the search indexes to read.

use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::command::{Call, Op};
use kvorum_protocol::resp::Args;

use super::memory::effective;
use crate::spec::traits::Role;

/// A script call of this size may carry documents for keys that it does not declare. The scripts of
/// locks and rate limiters are smaller.
const LOADING_SCRIPT_BYTES_MIN: usize = 2 << 10;

/// Estimates the bytes that a write gives the search indexes to read. `rewrite_bytes` returns the
/// cost of a key's present document, or `None` if no index covers the key. Deleting keys and
/// setting their TTLs is free.
#[must_use]
pub fn bytes_to_index(op: &Op<'_>, rewrite_bytes: &dyn Fn(&[u8]) -> Option<usize>) -> usize {
    let of_call = |call: Call<'_>| {
        let (mut args, bytes) = (Args::new(), call.as_bytes().len());
        let (row, args) = effective(call, NEWEST, &mut args).filter(|_| call.database() == 0)?;
        let is_script = row.about.role == Role::WritingScript && !row.about.keys.is_empty();
        let may_store = match row.about.group {
            "hash" | "json" => !row.reads(),
            "generic" => row.grows_data(),
            _ => is_script,
        };
        let covered = row.keys(args).filter_map(|(at, _)| rewrite_bytes(args.get(at)));
        match may_store.then(|| covered.reduce(usize::saturating_add))? {
            Some(former) => Some(former + bytes),
            None => (is_script && bytes >= LOADING_SCRIPT_BYTES_MIN).then_some(bytes),
        }
    };
    match *op {
        Op::Call(call) => of_call(call).unwrap_or(0),
        Op::Transaction(all) => all.calls(true).chain(all.calls(false)).filter_map(of_call).sum(),
        _ => 0,
    }
}
