//! Keeps a request from passing a change of its user.
//!
//! The shell authorizes a request against the applied users, which may be outdated.
//!
//! - The leader appends no client's write while a user change is in its log but not applied. So its
//!   applied users are those that precede the write in the log.
//! - A write carries its [`Principal`] to the leader, which authorizes it again if the user has
//!   changed.
//! - After a user change or the end of a secret, no pending read is executed before the next poll.
//!   Meanwhile the shell [refuses](crate::Node::refuse_reads) the reads that are no longer
//!   permitted.

use kvorum_commands::acl::{DEFAULT, User, changed_default};
use kvorum_protocol::limits::USERS;
use kvorum_protocol::resp::Args;
use kvorum_protocol::shards::{Envelope, Step, Users};
use kvorum_protocol::{Batch, Command, LogIndex, Op, Read, Request};
use kvorum_state::store::Store;

use crate::output::{Answer, Output, Reply, ReplyTo};
use crate::refusal::Refusal;
use crate::replicated::ReplicatedState;
use crate::requests::Requests;
use crate::requests::read_queue::OwnedRead;
use crate::shards::envelope_of;

/// The first byte of an encoded principal. No command has this opcode.
const MARKER: u8 = 0xff;

/// How a client has become its user. `PEER.md` lists the codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Authentication {
    /// The user is not known, so any user change refuses the write.
    Unknown = 0,
    /// The client is `default` because that user needs no password.
    Anonymous = 1,
    /// The client has authenticated, and stays so if the password changes.
    Confirmed = 2,
    /// The password may have been outdated, so any change of the user refuses the write.
    Provisional = 3,
}

/// The user of a write, and the state against which the write was authorized.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Principal<'a> {
    /// The user's name, of at most 255 bytes.
    pub name: &'a [u8],
    /// How the client has become this user.
    pub authentication: Authentication,
    /// The version of the user's item; 0 for the implicit `default` user.
    pub version: LogIndex,
    /// The fingerprint of all users.
    pub users: u64,
}

impl<'a> Principal<'a> {
    /// The length of the encoding before the name.
    const HEAD_BYTES: usize = 3 + 2 * size_of::<u64>();

    /// Returns the principal of a write of which only the fingerprint of the users is known.
    pub(crate) fn unknown(users: u64) -> Principal<'static> {
        let (authentication, version) = (Authentication::Unknown, LogIndex(0));
        Principal { name: &[], authentication, version, users }
    }

    pub(crate) fn encoded_len(&self) -> usize {
        Principal::HEAD_BYTES + self.name.len()
    }

    pub(crate) fn encode_with(&self, mut put: impl FnMut(&[u8])) {
        let length = u8::try_from(self.name.len()).expect("bounded by USER_BYTES_MAX");
        put(&[MARKER, self.authentication as u8, length]);
        put(&self.version.0.to_le_bytes());
        put(&self.users.to_le_bytes());
        put(self.name);
    }

    /// Splits a forwarded write into its principal, if any, and its command. Returns `None` if the
    /// principal is malformed.
    pub(crate) fn split(bytes: &'a [u8]) -> Option<(Option<Principal<'a>>, &'a [u8])> {
        use Authentication::{Anonymous, Confirmed, Provisional, Unknown};
        let [MARKER, code, length, rest @ ..] = bytes else { return Some((None, bytes)) };
        let authentication =
            *[Unknown, Anonymous, Confirmed, Provisional].get(usize::from(*code))?;
        let (version, rest) = rest.split_first_chunk()?;
        let (users, rest) = rest.split_first_chunk()?;
        let (name, command) = rest.split_at_checked(usize::from(*length))?;
        let (version, users) = (LogIndex(u64::from_le_bytes(*version)), u64::from_le_bytes(*users));
        Some((Some(Principal { name, authentication, version, users }), command))
    }
}

/// Whether a command is an `ACL` write other than `ACL RUN`, or brings the root's users to a group
/// of a sharded store.
#[inline(always)]
pub(crate) fn changes_users(command: &Command<'_>) -> bool {
    let Op::Call(call) = command.op else { return false };
    let mut words = call.iter();
    match words.next() {
        Some(name) if name.eq_ignore_ascii_case(b"acl") => {
            words.next().is_some_and(|name| !name.eq_ignore_ascii_case(b"run"))
        }
        Some(name) if name.eq_ignore_ascii_case(b"shard") => announced_users(command).is_some(),
        _ => false,
    }
}

#[cold]
fn announced_users(command: &Command<'_>) -> Option<Users> {
    match envelope_of::<Envelope>(command)?.step? {
        Step::Announce(announcement) => announcement.users,
        _ => None,
    }
}

/// The user changes in a recovered log that are not known to be committed. Any of them may have
/// been acknowledged, or may be truncated.
#[derive(Debug)]
pub struct UndecidedUsers {
    /// The index of the last change.
    pub last: LogIndex,
    /// The rules of the `default` user before the first change, and after each one.
    pub defaults: Vec<User>,
}

impl UndecidedUsers {
    /// Finds the changes in the batches that follow the state of `store`.
    pub(crate) fn find<'a>(
        store: &Store,
        batches: impl Iterator<Item = &'a Batch>,
    ) -> Option<UndecidedUsers> {
        let parse = |rules: Option<&[u8]>| rules.map_or_else(User::initial_default, User::parse);
        let applied = parse(store.item(USERS, DEFAULT.as_bytes()).map(|item| item.value()));
        let (mut last, mut defaults) = (None, vec![applied]);
        let entries = batches.flat_map(Batch::entries);
        for (index, command) in entries.filter(|(_, command)| changes_users(command)) {
            let changed = match (announced_users(&command), command.op, defaults.last()) {
                (Some(Users { users, .. }), ..) => {
                    let default = users.iter().find(|user| user.name == DEFAULT.as_bytes());
                    Some(parse(default.map(|user| &user.rules[..])))
                }
                (None, Op::Call(call), Some(before)) => {
                    changed_default(before, Args::new().load(call))
                }
                _ => None,
            };
            defaults.extend(changed);
            last = Some(index);
        }
        Some(UndecidedUsers { last: last?, defaults })
    }
}

/// Returns the last entry of a batch that may change users.
pub(crate) fn last_user_change_in(batch: &Batch) -> Option<LogIndex> {
    batch.entries().filter(|(_, command)| changes_users(command)).last().map(|(index, _)| index)
}

const DENIED: Answer = Answer::Refused(Refusal::Denied);

impl Requests {
    /// Refuses the pending reads for which `is_denied` returns true.
    pub(crate) fn refuse_reads(
        &mut self,
        out: &mut Output,
        mut is_denied: impl FnMut(ReplyTo, &Read<'_>) -> bool,
    ) {
        self.retain_reads(|to, read| {
            let is_denied = is_denied(to, &read.borrow());
            out.replies.extend(is_denied.then_some(Reply { to, answer: DENIED }));
            !is_denied
        });
    }

    /// Drops the reads that are not executed yet, and that `keep` rejects.
    pub(crate) fn retain_reads(&mut self, mut keep: impl FnMut(ReplyTo, &OwnedRead) -> bool) {
        self.reads.retain(|read| keep(read.to, &read.read));
        self.queries.retain(&mut keep);
        self.forwarding.retain_reads(keep);
    }
}

/// Checks a write that was authorized against other users than the applied ones.
///
/// # Errors
/// The reason for refusing it.
#[cold]
pub(super) fn authorize_again(
    replicated: &ReplicatedState,
    principal: Principal<'_>,
    command: &Command<'_>,
) -> Result<(), Refusal> {
    let Principal { name, authentication, version, .. } = principal;
    if authentication == Authentication::Unknown {
        return Err(Refusal::Busy);
    }
    let is_default = name == DEFAULT.as_bytes();
    let is_etcd = matches!(command.op, Op::Call(call) if call.is_etcd());
    let is_permitted = match replicated.state.store.item(USERS, name) {
        None => is_default,
        // A role may have changed, which the member checks as below.
        Some(item) if is_etcd && !User::parse(item.value()).etcd().roles().is_empty() => false,
        Some(item) if item.version() == version => true,
        // The user was deleted or disabled since.
        Some(item) if item.created() > version && version > LogIndex(0) => false,
        // An etcd token ends with its password. The member checks it, and repeats the write.
        Some(_) if is_etcd => false,
        Some(item) => {
            let mut user = User::parse(item.value());
            if is_default && user.closes_only_etcd() {
                user = user.without_administration();
            }
            let is_authenticated = match authentication {
                Authentication::Anonymous => user.needs_no_password(),
                other => other == Authentication::Confirmed,
            };
            is_authenticated && user.still_permits(name, &Request::Write(*command))
        }
    };
    if is_permitted { Ok(()) } else { Err(Refusal::Denied) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_principal_is_decoded_whole_or_not_at_all() {
        let (authentication, version) = (Authentication::Provisional, LogIndex(7));
        let (principal, mut bytes) =
            (Principal { name: b"ada", authentication, version, users: 9 }, Vec::new());
        principal.encode_with(|part| bytes.extend_from_slice(part));
        assert_eq!(bytes.len(), principal.encoded_len());
        assert!((3..bytes.len()).all(|end| Principal::split(&bytes[..end]).is_none()));
        bytes.extend_from_slice(b"command");
        assert_eq!(Principal::split(&bytes), Some((Some(principal), &b"command"[..])));
        assert_eq!(Principal::split(b"command"), Some((None, &b"command"[..])));
        bytes[1] = 4;
        assert_eq!(Principal::split(&bytes), None);
    }
}
