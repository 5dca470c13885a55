//! The properties of a write that admission, memory limits and replies depend on. Every match lists
//! every [`Op`], so a new variant must define them all.

use super::Op;
use crate::catalog::{cluster_version_of, grows_data};

impl<'a> Op<'a> {
    /// Returns whether the operation may grow the data and so needs free memory. Sessions have
    /// their own limits, and a client may need one in order to delete keys.
    #[inline]
    #[must_use]
    pub fn grows_data(&self) -> bool {
        match self {
            Op::Set { .. } | Op::SetMany(_) => true,
            Op::Delete { .. } | Op::DeleteMany(_) => false,
            Op::Call(call) => grows_data(*call),
            Op::Transaction(transaction) => transaction.calls(true).any(grows_data),
            Op::OpenSession { .. } | Op::Membership(_) | Op::Noop => false,
            Op::Remove(_) | Op::Raise { .. } => false,
        }
    }

    /// Returns an upper bound on the length of any value that the operation stores.
    #[inline]
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        match self {
            Op::Set { value, .. } => value.len(),
            Op::SetMany(pairs) => pairs.as_bytes().len(),
            Op::Delete { .. } | Op::DeleteMany(_) => 0,
            Op::Call(call) => call.as_bytes().len(),
            Op::Transaction(transaction) => transaction.as_bytes().len(),
            Op::OpenSession { .. } | Op::Membership(_) | Op::Noop => 0,
            Op::Remove(_) | Op::Raise { .. } => 0,
        }
    }

    /// The key of database 0 that it touches first, if any.
    #[inline]
    #[must_use]
    pub fn first_key(&self) -> Option<&'a [u8]> {
        match self {
            Op::Set { key, .. } | Op::Delete { key } => Some(key),
            Op::Call(call) if call.database() == 0 => call.likely_key(),
            Op::SetMany(_) | Op::DeleteMany(_) | Op::Call(_) | Op::Transaction(_) => None,
            Op::OpenSession { .. } | Op::Membership(_) | Op::Noop => None,
            Op::Remove(_) | Op::Raise { .. } => None,
        }
    }

    /// Returns whether the reply depends on the state at commit, such as the number of deleted keys
    /// or a new session's id.
    #[inline]
    #[must_use]
    pub fn answer_depends_on_state(&self) -> bool {
        match self {
            Op::Set { .. } | Op::SetMany(_) => false,
            Op::Delete { .. } | Op::DeleteMany(_) | Op::Call(_) | Op::Transaction(_) => true,
            Op::OpenSession { .. } | Op::Membership(_) | Op::Noop => true,
            Op::Remove(_) | Op::Raise { .. } => true,
        }
    }

    /// The lowest cluster version whose members can execute it. Some options of a command need a
    /// later version, which only the command table knows.
    #[inline]
    #[must_use]
    pub fn cluster_version(&self) -> u16 {
        match self {
            Op::Set { .. } | Op::SetMany(_) | Op::Delete { .. } | Op::DeleteMany(_) => 1,
            Op::OpenSession { .. } | Op::Membership(_) | Op::Noop => 1,
            Op::Remove(_) | Op::Raise { .. } => 2,
            Op::Call(call) if call.is_etcd() => crate::cluster_version::ETCD,
            Op::Call(call) => cluster_version_of(*call),
            Op::Transaction(transaction) => {
                let calls = transaction.calls(true).chain(transaction.calls(false));
                calls.map(cluster_version_of).fold(2, u16::max)
            }
        }
    }
}
