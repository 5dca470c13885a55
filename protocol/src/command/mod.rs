//! Write commands, as encoded in the log and in the body of a binary write request.
//!
//! ```text
//!  0        1       2            4                                   (little-endian)
//! +--------+-------+------------+---------------------+-----+-------+
//! | opcode | flags | key_length | session, sequence   | key | rest  |
//! |   u8   |  u8   |    u16     | 2 x u64, if flag 1  |     |       |
//! +--------+-------+------------+---------------------+-----+-------+
//!
//! opcode           key_length, key   rest
//! NOOP       0x00  0                 empty; the first entry of a term
//! SET        0x02  the key           the value, to the end
//! DELETE     0x03  the key           empty
//! SET_MANY   0x05  0                 u32 count, then count x (u16 klen, u32 vlen, key, value)
//! DELETE_MANY 0x06 0                 u32 count, then count x (u16 klen, key)
//! OPEN_SESSION 0x09 0                u32 window; its index is the new session's name
//! CALL       0x0a  0                 any other command, see `call`
//! TRANSACTION 0x0b 0                 checks and commands, see `transaction`
//! REMOVE     0x0c  0                 expired or evicted keys, see `removal`
//! MEMBERSHIP 0x20  0                 the member list, see `crate::membership`
//! RAISE      0x21  0                 u16 cluster version, u128 secret of the hash of keys,
//!                                    and from version 12 optionally a u32 nonce other than 0
//! ```
//!
//! Opcodes 0x0a to 0x0c and RAISE require cluster version 2 ([`crate::cluster_version`]).
//!
//! A SET_MANY is one entry and therefore atomic. `(session, sequence)` identifies a client's write
//! so that retries are deduplicated. Only writes of client data carry these fields.

mod lists;
mod removal;

pub use crate::call::{
    Call, CallBuilder, Check, Expected, Transaction, TransactionBuilder, check_key, check_value,
};
pub use lists::{KeyList, PairList};
pub use removal::{Reason, Removal, Removed};

use std::num::NonZeroU32;

use crate::call::check_value_bytes;
use crate::catalog::{cluster_version_of, grows_data};
use crate::cluster_version;
use crate::error::DecodeError;
use crate::limits::{
    COMMAND_HEADER_BYTES, COMMAND_SESSION_BYTES, Limits, SESSION_WINDOW_MAX, VALUE_BYTES_MAX,
};

/// Opcodes shared by the log and the binary protocol.
pub mod opcode {
    /// The first entry of a term.
    pub const NOOP: u8 = 0x00;
    /// Stores one value.
    pub const SET: u8 = 0x02;
    /// Removes one key.
    pub const DELETE: u8 = 0x03;
    /// Stores several values atomically.
    pub const SET_MANY: u8 = 0x05;
    /// Removes several keys atomically.
    pub const DELETE_MANY: u8 = 0x06;
    /// Opens a session.
    pub const OPEN_SESSION: u8 = 0x09;
    /// A command with its arguments.
    pub const CALL: u8 = 0x0a;
    /// Checks, and commands that execute atomically.
    pub const TRANSACTION: u8 = 0x0b;
    /// Removes expired or evicted keys.
    pub const REMOVE: u8 = 0x0c;
    /// Replaces the member list.
    pub const MEMBERSHIP: u8 = 0x20;
    /// Raises the cluster version.
    pub const RAISE: u8 = 0x21;
}

/// Set in `flags` when the session fields are present. No other bit has a meaning yet.
pub const FLAG_SESSION: u8 = 1;

/// Identifies one write of one client session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionSequence {
    /// The session: the index of the entry that opened it.
    pub session: u64,
    /// The client's number for this write, unique within the session; the first is 1.
    pub sequence: u64,
}

impl SessionSequence {
    /// Sessions from this id on are not opened by an entry. From cluster version 6 on, such an id
    /// names the process that has forwarded a write, and the write is applied without a lookup.
    pub const FORWARDED: u64 = 1 << 63;

    /// Marks a write that the leader may acknowledge before it is committed, and that no limit
    /// refuses later. It is applied like a forwarded write.
    pub const ACKNOWLEDGED: SessionSequence =
        SessionSequence { session: u64::MAX, sequence: u64::MAX };

    /// Whether this identifies a forwarded write.
    #[inline]
    #[must_use]
    pub fn is_forwarded(self) -> bool {
        self.session >= SessionSequence::FORWARDED
    }
}

/// A write operation and its optional session. Borrows from the buffer that it was decoded from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Command<'a> {
    /// Present when the client may retry this write.
    pub session: Option<SessionSequence>,
    /// The operation.
    pub op: Op<'a>,
}

/// The operation that a command applies to the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op<'a> {
    /// Nothing: commits the entries of earlier terms (Raft paper, section 8).
    Noop,
    /// Stores `value` under `key`.
    Set {
        /// The key.
        key: &'a [u8],
        /// The value.
        value: &'a [u8],
    },
    /// Removes `key`.
    Delete {
        /// The key.
        key: &'a [u8],
    },
    /// Stores several pairs at one log index; a key that comes twice keeps the last value.
    SetMany(PairList<'a>),
    /// Removes several keys at one log index.
    DeleteMany(KeyList<'a>),
    /// Opens a session, named by the index of this entry.
    OpenSession {
        /// Maximum writes that the client may have in flight, 1 to [`SESSION_WINDOW_MAX`].
        window: u32,
    },
    /// Executes a command from the command table.
    Call(Call<'a>),
    /// Executes several commands atomically if the checks pass.
    Transaction(Transaction<'a>),
    /// Removes expired or evicted keys.
    Remove(Removal<'a>),
    /// Replaces the member list; the bytes are a [`crate::MemberList`].
    Membership(&'a [u8]),
    /// Raises the [cluster version](crate::cluster_version), starting with this entry.
    Raise {
        /// The version.
        version: u16,
        /// The seed of the hash that orders keys, identical on all nodes. Borrowed so that this
        /// rare variant does not enlarge the enum.
        secret: &'a [u8; 16],
        /// A random value that makes the batch's checksum unique. It has no other effect.
        nonce: Option<NonZeroU32>,
    },
}

impl<'a> Command<'a> {
    /// Creates a command without a session.
    #[must_use]
    pub fn new(op: Op<'a>) -> Command<'a> {
        Command { session: None, op }
    }

    /// Reads a command that fills `bytes` exactly.
    ///
    /// # Errors
    /// Any structure that [`encode`](Command::encode) could not have written, and a value over
    /// [`VALUE_BYTES_MAX`].
    #[inline(always)]
    pub fn decode(bytes: &'a [u8]) -> Result<Command<'a>, DecodeError> {
        Command::decode_with(bytes, false)
    }

    /// Like `decode`. If the bytes `are_checked`, the arguments of calls are not checked again.
    #[inline(always)]
    pub(crate) fn decode_with(
        bytes: &'a [u8],
        are_checked: bool,
    ) -> Result<Command<'a>, DecodeError> {
        let (&[opcode, flags, low, high], rest) =
            bytes.split_first_chunk::<COMMAND_HEADER_BYTES>().ok_or(DecodeError::Truncated)?;
        let (session, rest) = match flags {
            0 => (None, rest),
            FLAG_SESSION => {
                let (session, rest) = take_u64(rest)?;
                let (sequence, rest) = take_u64(rest)?;
                (Some(SessionSequence { session, sequence }), rest)
            }
            _ => return Err(DecodeError::Invalid("flags")),
        };
        let key_length = usize::from(u16::from_le_bytes([low, high]));
        let (key, rest) = rest.split_at_checked(key_length).ok_or(DecodeError::Truncated)?;
        let op = match opcode {
            opcode::SET => {
                check_value_bytes(rest.len(), VALUE_BYTES_MAX)?;
                Op::Set { key, value: rest }
            }
            opcode::DELETE if rest.is_empty() => Op::Delete { key },
            opcode::DELETE => return Err(DecodeError::TrailingBytes),
            _ if key_length != 0 => return Err(DecodeError::Invalid("key_length")),
            opcode::SET_MANY => Op::SetMany(PairList::decode(rest)?),
            opcode::DELETE_MANY => Op::DeleteMany(KeyList::decode(rest)?),
            opcode::CALL if are_checked => Op::Call(Call::trusted(rest)),
            opcode::CALL => Op::Call(Call::decode_entry(rest)?),
            opcode::TRANSACTION if are_checked => Op::Transaction(Transaction::trusted(rest)),
            opcode::TRANSACTION => Op::Transaction(Transaction::decode(rest)?),
            _ if session.is_some() => return Err(no_session_has(opcode)),
            opcode::OPEN_SESSION => Op::OpenSession { window: decode_window(rest)? },
            opcode::REMOVE => Op::Remove(Removal::decode(rest)?),
            opcode::MEMBERSHIP => Op::Membership(rest),
            opcode::RAISE => decode_raise(rest)?,
            opcode::NOOP if rest.is_empty() => Op::Noop,
            opcode::NOOP => return Err(DecodeError::TrailingBytes),
            other => return Err(DecodeError::UnknownOpcode(other)),
        };
        Ok(Command { session, op })
    }

    /// Returns the number of bytes that [`encode`](Command::encode) appends.
    #[inline(always)]
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        let session = if self.session.is_some() { COMMAND_SESSION_BYTES } else { 0 };
        COMMAND_HEADER_BYTES
            + session
            + match self.op {
                Op::Noop => 0,
                Op::Set { key, value } => key.len() + value.len(),
                Op::Delete { key } => key.len(),
                Op::SetMany(pairs) => pairs.as_bytes().len(),
                Op::DeleteMany(keys) => keys.as_bytes().len(),
                Op::OpenSession { window } => size_of_val(&window),
                Op::Call(call) => call.as_bytes().len(),
                Op::Transaction(transaction) => transaction.as_bytes().len(),
                Op::Remove(removal) => removal.as_bytes().len(),
                Op::Raise { nonce, .. } => raise_bytes(nonce),
                Op::Membership(bytes) => bytes.len(),
            }
    }

    /// Appends the command in the layout above.
    ///
    /// # Panics
    /// If a key's length exceeds `u16`. Every decoder rejects such keys.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.encode_with(|bytes| out.extend_from_slice(bytes));
    }

    /// Calls `put` with each part of the layout above.
    #[inline(always)]
    pub fn encode_with(&self, mut put: impl FnMut(&[u8])) {
        let (window, raise);
        let (opcode, key, rest): (u8, &[u8], &[u8]) = match self.op {
            Op::Noop => (opcode::NOOP, &[], &[]),
            Op::Set { key, value } => (opcode::SET, key, value),
            Op::Delete { key } => (opcode::DELETE, key, &[]),
            Op::SetMany(pairs) => (opcode::SET_MANY, &[], pairs.as_bytes()),
            Op::DeleteMany(keys) => (opcode::DELETE_MANY, &[], keys.as_bytes()),
            Op::OpenSession { window: slots } => {
                window = slots.to_le_bytes();
                (opcode::OPEN_SESSION, &[], &window)
            }
            Op::Call(call) => (opcode::CALL, &[], call.as_bytes()),
            Op::Transaction(transaction) => (opcode::TRANSACTION, &[], transaction.as_bytes()),
            Op::Remove(removal) => (opcode::REMOVE, &[], removal.as_bytes()),
            Op::Membership(bytes) => (opcode::MEMBERSHIP, &[], bytes),
            Op::Raise { version, secret, nonce } => {
                raise = encode_raise(version, secret, nonce);
                (opcode::RAISE, &[], &raise[..raise_bytes(nonce)])
            }
        };
        let key_length = u16::try_from(key.len()).expect("keys are bounded by KEY_BYTES_MAX");
        let [low, high] = key_length.to_le_bytes();
        match self.session {
            None => put(&[opcode, 0, low, high]),
            Some(SessionSequence { session, sequence }) => {
                put(&[opcode, FLAG_SESSION, low, high]);
                put(&session.to_le_bytes());
                put(&sequence.to_le_bytes());
            }
        }
        if !key.is_empty() {
            put(key);
        }
        put(rest);
    }

    /// Checks a client's command, and compares every key and value with the configured limits.
    ///
    /// # Errors
    /// [`DecodeError::TooLarge`] naming what is over its limit, or a command that no client may
    /// send.
    #[inline]
    pub fn check(&self, limits: &Limits) -> Result<(), DecodeError> {
        match self.op {
            Op::Set { key, value } => check_key(key, limits).and(check_value(value, limits)),
            Op::Delete { key } => check_key(key, limits),
            Op::SetMany(pairs) => pairs.iter().try_for_each(|(key, value)| {
                check_key(key, limits).and(check_value(value, limits))
            }),
            Op::DeleteMany(keys) => keys.iter().try_for_each(|key| check_key(key, limits)),
            Op::Call(call) if call.database() >= crate::limits::DATABASES => {
                Err(DecodeError::Invalid("database"))
            }
            Op::Call(call) => crate::catalog::check_call(call, limits),
            Op::Transaction(transaction) => transaction
                .calls(true)
                .chain(transaction.calls(false))
                .try_for_each(|call| match crate::catalog::is_alone(call) {
                    true => Err(DecodeError::Invalid("ACL in a transaction")),
                    false => crate::catalog::check_call(call, limits),
                }),
            Op::OpenSession { .. } | Op::Noop | Op::Membership(_) => Ok(()),
            Op::Remove(_) | Op::Raise { .. } => Ok(()),
        }
    }

    /// Whether it is short enough for one log entry.
    #[inline]
    #[must_use]
    pub fn fits_in_entry(&self) -> bool {
        let bytes_max = match self.op {
            Op::Transaction(_) => crate::limits::TRANSACTION_ENTRY_BYTES_MAX,
            _ => crate::limits::COMMAND_BYTES_MAX,
        };
        self.encoded_len() <= bytes_max || self.is_large_piece()
    }

    /// Whether it is a piece of a move within [its limit](crate::limits::PIECE_COMMAND_BYTES_MAX).
    #[cold]
    #[must_use]
    pub fn is_large_piece(&self) -> bool {
        matches!(self.op, Op::Call(call) if crate::catalog::is_piece(call))
            && self.encoded_len() <= crate::limits::PIECE_COMMAND_BYTES_MAX
    }
}

/// The key of an encoded command that is a SET.
#[inline]
pub(crate) fn set_key(bytes: &[u8]) -> Option<&[u8]> {
    let &[opcode::SET, flags, low, high, ref rest @ ..] = bytes else { return None };
    let start = if flags == FLAG_SESSION { COMMAND_SESSION_BYTES } else { 0 };
    rest.get(start..start + usize::from(u16::from_le_bytes([low, high])))
}

/// Returns the error for a session on a command that cannot have one.
#[cold]
fn no_session_has(opcode: u8) -> DecodeError {
    match opcode {
        opcode::NOOP | opcode::OPEN_SESSION | opcode::MEMBERSHIP => DecodeError::Invalid("flags"),
        opcode::REMOVE | opcode::RAISE => DecodeError::Invalid("flags"),
        other => DecodeError::UnknownOpcode(other),
    }
}

fn raise_bytes(nonce: Option<NonZeroU32>) -> usize {
    if nonce.is_some() { 22 } else { 18 }
}

fn encode_raise(version: u16, secret: &[u8; 16], nonce: Option<NonZeroU32>) -> [u8; 22] {
    let mut bytes = [0; 22];
    bytes[..2].copy_from_slice(&version.to_le_bytes());
    bytes[2..18].copy_from_slice(secret);
    bytes[18..].copy_from_slice(&nonce.map_or(0, NonZeroU32::get).to_le_bytes());
    bytes
}

/// Rejects an unsupported version, because this release could not apply the entries after it.
fn decode_raise(rest: &[u8]) -> Result<Op<'_>, DecodeError> {
    let (version, secret) = rest.split_first_chunk().ok_or(DecodeError::Truncated)?;
    let (secret, rest) = secret.split_first_chunk().ok_or(DecodeError::Truncated)?;
    let version = u16::from_le_bytes(*version);
    if !cluster_version::is_supported(version) {
        return Err(DecodeError::Invalid("cluster version"));
    }
    let nonce = rest.try_into().ok().map(u32::from_le_bytes).and_then(NonZeroU32::new);
    if nonce.is_none() && !rest.is_empty() {
        return Err(DecodeError::Invalid("nonce"));
    }
    Ok(Op::Raise { version, secret, nonce })
}

fn decode_window(rest: &[u8]) -> Result<u32, DecodeError> {
    let (window, rest) = rest.split_first_chunk().ok_or(DecodeError::Truncated)?;
    if !rest.is_empty() {
        return Err(DecodeError::TrailingBytes);
    }
    let window = u32::from_le_bytes(*window);
    match (1..=SESSION_WINDOW_MAX).contains(&window) {
        true => Ok(window),
        false => Err(DecodeError::Invalid("session window")),
    }
}

fn take_u64(bytes: &[u8]) -> Result<(u64, &[u8]), DecodeError> {
    let (number, rest) = bytes.split_first_chunk::<8>().ok_or(DecodeError::Truncated)?;
    Ok((u64::from_le_bytes(*number), rest))
}

/// The properties of a write that admission, memory limits and replies depend on. Every match lists
/// every [`Op`], so a new variant must define them all.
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
            Op::Call(call) if call.database() == crate::limits::CONSUL => {
                crate::cluster_version::RELEASE_0_1_3
            }
            Op::Call(call) => cluster_version_of(*call),
            Op::Transaction(transaction) => {
                let calls = transaction.calls(true).chain(transaction.calls(false));
                calls.map(cluster_version_of).fold(2, u16::max)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{KEYS_PER_READ_MAX, KEYS_PER_REQUEST_MAX};

    fn round_trip(command: Command<'_>) {
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        assert_eq!(bytes.len(), command.encoded_len());
        assert_eq!(Command::decode(&bytes), Ok(command));
    }

    #[test]
    fn every_command_round_trips() {
        let limits = Limits::default();
        let mut scratch = Vec::new();
        let session = Some(SessionSequence { session: 7, sequence: u64::MAX });
        round_trip(Command::new(Op::Noop));
        for (version, nonce) in [(11, None), (12, None), (12, NonZeroU32::new(7))] {
            round_trip(Command::new(Op::Raise { version, secret: &[1; 16], nonce }));
        }
        for nonce in [&[0; 4][..], &[7], &[7; 5]] {
            let bytes = [&[12, 0][..], &[1; 16], nonce].concat();
            assert_eq!(decode_raise(&bytes), Err(DecodeError::Invalid("nonce")));
        }
        round_trip(Command { session, op: Op::Set { key: b"k", value: b"a b\0" } });
        round_trip(Command::new(Op::Set { key: b"", value: b"" }));
        round_trip(Command::new(Op::Delete { key: b"k" }));
        round_trip(Command::new(Op::Membership(b"1=a/b")));
        let pairs = [(&b"a"[..], &b"1"[..]), (b"b", b"")];
        let list = PairList::encode(pairs.into_iter(), &limits, &mut scratch).unwrap();
        assert_eq!(list.iter().collect::<Vec<_>>(), pairs);
        round_trip(Command { session, op: Op::SetMany(list) });
        let keys = [&b"a"[..], b"", b"ccc"];
        let list = KeyList::encode(keys.into_iter(), &limits, &mut scratch).unwrap();
        assert_eq!(list.iter().collect::<Vec<_>>(), keys);
        round_trip(Command::new(Op::DeleteMany(list)));
        round_trip(Command::new(Op::OpenSession { window: SESSION_WINDOW_MAX }));
    }

    /// Only a client's write has a session. The command that opens a session has none.
    #[test]
    fn only_client_writes_have_a_session() {
        let session = Some(SessionSequence { session: 7, sequence: 1 });
        for op in [Op::Noop, Op::Membership(b""), Op::OpenSession { window: 1 }] {
            let mut bytes = Vec::new();
            Command { session, op }.encode(&mut bytes);
            assert_eq!(Command::decode(&bytes), Err(DecodeError::Invalid("flags")));
        }
    }

    #[test]
    fn a_window_is_neither_empty_nor_over_its_limit() {
        for window in [0, SESSION_WINDOW_MAX + 1, u32::MAX] {
            let mut bytes = Vec::new();
            Command::new(Op::OpenSession { window }).encode(&mut bytes);
            assert_eq!(Command::decode(&bytes), Err(DecodeError::Invalid("session window")));
        }
    }

    /// The store takes no longer ones, and a log may be forged, checksums and all.
    #[test]
    fn a_value_over_the_highest_limit_is_an_error() {
        let value = vec![0; VALUE_BYTES_MAX + 1];
        let error = Err(DecodeError::TooLarge { what: "value", limit: VALUE_BYTES_MAX });
        let mut bytes = Vec::new();
        Command::new(Op::Set { key: b"k", value: &value }).encode(&mut bytes);
        assert_eq!(Command::decode(&bytes), error);
        assert!(Command::decode(&bytes[..bytes.len() - 1]).is_ok());

        let list = |length: usize| {
            let length = u32::try_from(length).unwrap().to_le_bytes();
            [&[opcode::SET_MANY, 0, 0, 0, 1, 0, 0, 0, 1, 0][..], &length, b"k", &value].concat()
        };
        assert_eq!(Command::decode(&list(VALUE_BYTES_MAX + 1)), error);
        let largest = list(VALUE_BYTES_MAX);
        assert!(Command::decode(&largest[..largest.len() - 1]).is_ok());
    }

    #[test]
    fn lengths_that_do_not_add_up_are_errors() {
        assert_eq!(Command::decode(&[2, 0, 5, 0, b'k']), Err(DecodeError::Truncated));
        assert_eq!(Command::decode(&[3, 0, 1, 0, b'k', 0]), Err(DecodeError::TrailingBytes));
        assert_eq!(Command::decode(&[2, 2, 1, 0, b'k']), Err(DecodeError::Invalid("flags")));
        assert_eq!(Command::decode(&[0x77, 0, 0, 0]), Err(DecodeError::UnknownOpcode(0x77)));
        let too_many = u32::try_from(KEYS_PER_REQUEST_MAX + 1).unwrap().to_le_bytes();
        std::assert_matches!(KeyList::decode(&too_many), Err(DecodeError::TooLarge { .. }));
    }

    mod slow {
        use super::*;

        /// A log is read by releases that take no longer lists.
        #[test]
        fn a_list_for_a_read_may_be_longer_than_one_for_the_log() {
            let (limits, mut scratch) = (Limits::default(), Vec::new());
            let keys = |count| std::iter::repeat_n(&b"k"[..], count);
            for count in [KEYS_PER_REQUEST_MAX + 1, KEYS_PER_READ_MAX] {
                let too_many = DecodeError::TooLarge { what: "keys", limit: KEYS_PER_REQUEST_MAX };
                assert_eq!(KeyList::encode(keys(count), &limits, &mut scratch), Err(too_many));
                let list = KeyList::encode_for_read(keys(count), &limits, &mut scratch).unwrap();
                assert_eq!((list.len(), list.iter().count()), (count, count));
                assert_eq!(KeyList::decode_for_read(list.as_bytes()), Ok(list));
                let mut bytes = Vec::new();
                Command::new(Op::DeleteMany(list)).encode(&mut bytes);
                assert_eq!(Command::decode(&bytes), Err(too_many));
            }
            let too_many = keys(KEYS_PER_READ_MAX + 1);
            assert!(KeyList::encode_for_read(too_many, &limits, &mut scratch).is_err());
        }
    }
}
