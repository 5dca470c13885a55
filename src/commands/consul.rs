//! The arguments of the commands `CONSUL` and `CATALOG`.

use std::borrow::Cow;

use kvorum_protocol::command::CallBuilder;
use kvorum_protocol::limits::LOCK_VALUE_BYTES_MAX;
use kvorum_protocol::resp::Arguments;

/// The kind of an operation in Consul's transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "they are Consul's verbs")]
pub enum Verb {
    Set,
    Cas,
    Lock,
    Unlock,
    Delete,
    DeleteCas,
    DeleteTree,
    #[default]
    Get,
    GetOrEmpty,
    GetTree,
    CheckIndex,
    CheckSession,
    CheckNotExists,
}

impl Verb {
    /// All verbs with their names, in the order of their declaration.
    pub const ALL: [(Verb, &str); 13] = [
        (Verb::Set, "set"),
        (Verb::Cas, "cas"),
        (Verb::Lock, "lock"),
        (Verb::Unlock, "unlock"),
        (Verb::Delete, "delete"),
        (Verb::DeleteCas, "delete-cas"),
        (Verb::DeleteTree, "delete-tree"),
        (Verb::Get, "get"),
        (Verb::GetOrEmpty, "get-or-empty"),
        (Verb::GetTree, "get-tree"),
        (Verb::CheckIndex, "check-index"),
        (Verb::CheckSession, "check-session"),
        (Verb::CheckNotExists, "check-not-exists"),
    ];

    /// Returns the verb with this name.
    #[must_use]
    pub fn parse(word: &[u8]) -> Option<Verb> {
        Verb::ALL.iter().find(|(_, name)| name.as_bytes() == word).map(|(verb, _)| *verb)
    }

    /// Whether it can change a key.
    #[must_use]
    pub fn writes(self) -> bool {
        use Verb::{Cas, Delete, DeleteCas, DeleteTree, Lock, Set, Unlock};
        matches!(self, Set | Cas | Lock | Unlock | Delete | DeleteCas | DeleteTree)
    }

    /// Whether its result has the value of its key.
    #[must_use]
    pub fn returns_value(self) -> bool {
        matches!(self, Verb::Get | Verb::GetOrEmpty)
    }

    /// Whether it stores a value. That changes nothing if the key has the same.
    #[must_use]
    pub fn stores_value(self) -> bool {
        matches!(self, Verb::Set | Verb::Cas | Verb::Lock | Verb::Unlock)
    }

    /// Whether its key is a prefix.
    #[must_use]
    pub fn is_tree(self) -> bool {
        matches!(self, Verb::GetTree | Verb::DeleteTree)
    }
}

/// One operation of a transaction. A verb ignores the fields that it does not need.
#[derive(Clone, Debug, Default)]
pub struct Operation<'a> {
    /// Its kind.
    pub verb: Verb,
    /// The key or the prefix.
    pub key: Cow<'a, str>,
    /// The new value.
    pub value: Cow<'a, [u8]>,
    /// The new flags.
    pub flags: u64,
    /// The expected version.
    pub index: u64,
    /// The id of a session.
    pub session: Cow<'a, str>,
}

impl Operation<'_> {
    /// Whether it is refused while the memory is full.
    pub(crate) fn needs_memory(&self) -> bool {
        matches!(self.verb, Verb::Set | Verb::Cas | Verb::Lock)
            || self.value.len() > LOCK_VALUE_BYTES_MAX
    }

    /// Parses the arguments that [`encode_all`](Self::encode_all) writes.
    #[must_use]
    pub fn parse_all(args: Arguments<'_>) -> Option<Vec<Operation<'_>>> {
        const WORDS: usize = 6;
        let parse = |start: usize| {
            let args = Some(args.rest(start)).filter(|args| args.len() >= WORDS)?;
            let text = |at| str::from_utf8(args.get(at)).ok();
            Some(Operation {
                verb: Verb::parse(args.get(0))?,
                key: text(1)?.into(),
                value: args.get(2).into(),
                flags: text(3)?.parse().ok()?,
                index: text(4)?.parse().ok()?,
                session: text(5)?.into(),
            })
        };
        (2..args.len()).step_by(WORDS).map(parse).collect()
    }

    /// Returns the encoded call that executes some operations.
    #[must_use]
    pub fn encode_all(database: u8, operations: &[Operation<'_>]) -> Vec<u8> {
        let bytes = operations.iter().map(|it| 128 + it.key.len() + it.value.len()).sum();
        let (mut out, mut digits) = (Vec::with_capacity(bytes), itoa::Buffer::new());
        let mut call = CallBuilder::new(database, b"CONSUL", &mut out);
        call.push(if operations.iter().any(Operation::needs_memory) { b"TXN" } else { b"REMOVE" });
        for Operation { verb, key, value, flags, index, session } in operations {
            call.push(Verb::ALL[*verb as usize].1.as_bytes());
            call.push(key.as_bytes());
            call.push(value);
            call.push(digits.format(*flags).as_bytes());
            call.push(digits.format(*index).as_bytes());
            call.push(session.as_bytes());
        }
        let _ = call.finish();
        out
    }
}

/// A write for the state machine, which defines the encoded messages.
#[derive(Clone, Copy, Debug)]
pub enum Write<'a> {
    /// Executes all operations, or none.
    Transaction(&'a [Operation<'a>]),
    /// Creates a session.
    Create {
        /// The encoded session.
        session: &'a [u8],
        /// The client's IP address.
        caller: &'a [u8],
    },
    /// Renews the session with this id.
    Renew(&'a [u8]),
    /// Ends a session.
    Destroy {
        /// Its id.
        id: &'a [u8],
        /// The client's user.
        user: &'a [u8],
    },
    /// Applies an encoded registration.
    Register(&'a [u8]),
    /// Applies an encoded update of the catalog.
    Update(&'a [u8]),
}
