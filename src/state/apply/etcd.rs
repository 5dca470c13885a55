//! Applies the entries of the etcd keyspace.

use kvorum_etcd::{Error, Write};
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::command::Call;

use super::{Entry, Parts, memory};
use crate::keyspace::KeyspaceWriter;
use crate::outcome::Applied;

/// The cost of decoding and storing a request, in keys.
const REQUEST_KEYS: u64 = 8;

/// Applies the request in `call`, and leaves its response or its error in the reply.
#[inline(never)]
pub(super) fn apply(parts: &mut Parts<'_>, entry: &Entry<'_>, call: Call<'_>) -> Applied {
    let version = parts.metadata.version;
    let has_etcd = Rules::of(version).has_etcd;
    match if has_etcd { Write::decode(call, version) } else { Err(Error::NotCapable) } {
        Ok(write) => {
            let is_full = write.may_grow() && memory::refuses_growth(parts, entry);
            let Parts { store, metadata, history, scripts, reply, .. } = parts;
            let items = store.len();
            let mut writer = KeyspaceWriter::new(store, metadata, history, scripts, entry.index);
            writer.write_etcd(is_full, |writer| writer.apply(&write, reply));
            *parts.further_keys += REQUEST_KEYS * (1 + items.abs_diff(parts.store.len()) as u64);
        }
        Err(error) => error.encode(parts.reply),
    }
    Applied::Replied
}
