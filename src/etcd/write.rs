//! The requests that change the keyspace, and their form in a log entry and in its reply.

use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::command::Call;
use kvorum_protocol::{Command, Op};
use prost::Message;

use crate::Error;
use crate::check::{self, require};
use crate::limits::{Limits, RENEWALS_MAX};
use crate::messages::{
    Candidacy, CompactionRequest, DeleteRangeRequest, ImportRequest, LeaseGrantRequest,
    LeaseRevokeRequest, PurgeRequest, PutRequest, RenewRequest, TxnRequest,
};

/// The first byte of a reply that holds a response. Any other is the number of an [`Error`].
const SUCCESS: u8 = 0;

/// Defines [`Write`] from rows of a variant, its message and the name of its entry.
macro_rules! writes {
    ($($(#[$doc:meta])* $variant:ident($message:ident) $name:literal,)*) => {
        /// A request that goes through the log.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Write {
            $($(#[$doc])* $variant($message),)*
        }

        impl Write {
            /// The names of all entries.
            pub const NAMES: &[&[u8]] = &[$($name),*];

            fn encode(&self) -> (&'static [u8], Vec<u8>) {
                match self {
                    $(Write::$variant(request) => ($name, request.encode_to_vec()),)*
                }
            }

            fn encoded_len(&self) -> usize {
                match self {
                    $(Write::$variant(request) => request.encoded_len(),)*
                }
            }

            fn decode_message(name: &[u8], bytes: &[u8]) -> Option<Write> {
                match name {
                    $($name => $message::decode(bytes).ok().map(Write::$variant),)*
                    _ => None,
                }
            }
        }
    };
}

writes! {
    /// Writes a key.
    Put(PutRequest) b"etcd.put",
    /// Deletes keys.
    DeleteRange(DeleteRangeRequest) b"etcd.delete",
    /// Executes a transaction.
    Txn(TxnRequest) b"etcd.txn",
    /// Moves the start of the history.
    Compact(CompactionRequest) b"etcd.compact",
    /// Creates a lease.
    Grant(LeaseGrantRequest) b"etcd.grant",
    /// Ends a lease.
    Revoke(LeaseRevokeRequest) b"etcd.revoke",
    /// Renews leases.
    Renew(RenewRequest) b"etcd.renew",
    /// Loads a batch of an import.
    Import(ImportRequest) b"etcd.import",
    /// Frees compacted history. Only the leader appends it.
    Purge(PurgeRequest) b"etcd.purge",
    /// Executes the transaction of a Lock or a Campaign, and counts a repetition if it fails.
    Enter(TxnRequest) b"etcd.enter",
    /// Undoes an [`Enter`](Write::Enter) whose call is canceled.
    Withdraw(Candidacy) b"etcd.withdraw",
}

impl Write {
    /// Validates the request without the state.
    ///
    /// # Errors
    /// The error with which etcd refuses the request.
    pub fn check(&self, limits: Limits) -> Result<(), Error> {
        match self {
            Write::Put(request) => check::put(request)?,
            Write::DeleteRange(request) => check::key(&request.key)?,
            Write::Txn(request) | Write::Enter(request) => check::txn(request, limits)?,
            Write::Renew(request) => {
                require(request.leases.len() <= RENEWALS_MAX, Error::RequestTooLarge)?;
            }
            _ => {}
        }
        let is_import = matches!(self, Write::Import(_));
        let bytes_max = if is_import { limits.message_bytes() } else { limits.request_bytes };
        require(self.encoded_len() <= bytes_max, Error::RequestTooLarge)
    }

    /// Whether the request may need free memory.
    #[must_use]
    pub fn may_grow(&self) -> bool {
        matches!(
            self,
            Write::Put(_) | Write::Txn(_) | Write::Grant(_) | Write::Import(_) | Write::Enter(_)
        )
    }

    /// Encodes the command of the log entry into `scratch`.
    pub fn command<'a>(&self, scratch: &'a mut Vec<u8>) -> Command<'a> {
        let (name, message) = self.encode();
        Command::new(Op::Call(Call::encode_etcd(name, &message, scratch)))
    }

    /// Decodes the call of a log entry, and validates it by the rules of a cluster version.
    ///
    /// # Errors
    /// The call is no valid request.
    pub fn decode(call: Call<'_>, cluster_version: u16) -> Result<Write, Error> {
        let limits = Limits::MAX.in_version(cluster_version);
        let mut arguments = call.iter();
        let (name, message) = arguments.next().zip(arguments.next()).ok_or(Error::Malformed)?;
        require(message.len() <= limits.message_bytes(), Error::RequestTooLarge)?;
        let write = Write::decode_message(name, message).ok_or(Error::Malformed)?;
        let is_newer = matches!(write, Write::Enter(_) | Write::Withdraw(_));
        require(Rules::of(cluster_version).counts_etcd_locks || !is_newer, Error::Malformed)?;
        write.check(limits).map(|()| write)
    }
}

/// Replaces `reply` with a response.
pub(crate) fn encode_response(response: &impl Message, reply: &mut Vec<u8>) {
    reply.clear();
    reply.reserve(1 + response.encoded_len());
    reply.push(SUCCESS);
    response.encode(reply).expect("a vector grows");
}

impl Error {
    /// Replaces `reply` with this error.
    pub fn encode(self, reply: &mut Vec<u8>) {
        reply.clear();
        reply.push(self as u8);
    }
}

/// Decodes the reply of an entry.
///
/// # Errors
/// The error with which the request has failed.
pub fn decode_reply<T: Message + Default>(reply: &[u8]) -> Result<T, Error> {
    match reply {
        [SUCCESS, response @ ..] => T::decode(response).map_err(|_| Error::Malformed),
        [number] => Err(Error::from_number(*number).unwrap_or(Error::Malformed)),
        _ => Err(Error::Malformed),
    }
}
