//! The users as this node has them at hand: parsed, and made anew when those in the state change,
//! which one number tells. `logins` compares passwords, and `hashes` is the thread that does the
//! work; `rights` asks all of that for a connection.

mod hashes;
mod logins;
mod rights;

use std::collections::HashMap;
use std::fmt;
use std::rc::Rc;

use hmac::{Hmac, KeyInit as _, Mac as _};
use kvorum_protocol::LogIndex;
use kvorum_protocol::keyspace::USERS;
use kvorum_protocol::limits::PASSWORD_BYTES_MAX;
use kvorum_protocol::resp::acl::{DEFAULT, Denials, User};
use sha2::Sha256;

use super::shares::Share;
use crate::core::Node;

pub use hashes::{HashThread, sha256};
pub use logins::Answer;
use logins::{Digest, Logins};
pub use rights::{Login, Lookup, Unhashed, refused};

/// A user and its name.
#[derive(Debug, PartialEq, Eq)]
struct Account {
    name: Box<str>,
    user: User,
}

/// Who a client is, and so what it may do.
#[derive(Clone, Debug)]
pub struct Access {
    /// `None`: it has to log in first.
    account: Option<Rc<Account>>,
    has_logged_in: bool,
    /// Whether each of its commands is looked at; not where it may do everything.
    pub is_judged: bool,
    /// Its part in what its user uses; `None`: it has not logged in, or users have no limits.
    pub share: Option<Share>,
}

impl Access {
    fn new(account: Option<Rc<Account>>, has_logged_in: bool) -> Access {
        let is_judged = account.as_ref().is_none_or(|account| !account.user.may_do_all());
        Access { account, has_logged_in, is_judged, share: None }
    }

    /// The name of its user; `default` before a login.
    pub fn user(&self) -> &str {
        self.account.as_ref().map_or(DEFAULT, |account| &account.name)
    }

    /// Whether it has to log in before anything else.
    #[inline]
    pub fn needs_login(&self) -> bool {
        self.account.is_none()
    }
}

/// All users, and the logins of this node.
pub struct Users {
    accounts: HashMap<Box<str>, Rc<Account>>,
    /// What stood for the users in the state when `accounts` was made.
    seen: Option<u64>,
    /// An entry that changes users stood last in the log when this node started, and whether it
    /// counts is not decided: nobody comes in before that is known.
    awaited: LogIndex,
    /// `--require-login`.
    requires_login: bool,
    /// The hash of what `--password-file` holds.
    password: Option<Box<str>>,
    /// What this node has denied lately.
    pub denials: Denials,
    /// Passwords that are compared.
    pub logins: Logins,
    /// Keys the digests of passwords that are known to be right. Drawn at start, and never told.
    secret: [u8; 32],
}

/// Without what it keeps secret.
impl fmt::Debug for Users {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Users({})", self.accounts.len())
    }
}

impl Users {
    /// Nobody but `default`, until the state has been [read](Users::read). `password` is the
    /// SHA-256 that this node asks of `default`, and `awaited` what is to be
    /// [decided](crate::core::Recovery::open_change_of_users) first.
    pub fn new(requires_login: bool, password: Option<String>, awaited: LogIndex) -> Users {
        Users {
            accounts: HashMap::new(),
            seen: None,
            awaited,
            requires_login,
            password: password.map(String::into),
            denials: Denials::default(),
            logins: Logins::default(),
            secret: rand::random(),
        }
    }

    /// Whether the users in the state are others than at the last look.
    #[inline]
    pub fn are_outdated(&self, node: &Node) -> bool {
        // An empty state has no users, and every client might do everything.
        !node.is_loading()
            && (self.seen != Some(node.store().print_of(USERS))
                || self.awaited > LogIndex(0) && self.is_decided(node))
    }

    /// Whether what was awaited counts or has been replaced: a leader has committed something since
    /// then, and all of that is applied.
    #[cold]
    fn is_decided(&self, node: &Node) -> bool {
        let is_led = node.status().leader.is_some();
        is_led && (node.applied() >= self.awaited || node.status().last < self.awaited)
    }

    /// Looks at the users in the state.
    pub fn read(&mut self, node: &Node) {
        let store = node.store();
        self.seen = Some(store.print_of(USERS));
        if self.is_decided(node) {
            self.awaited = LogIndex(0);
        }
        let default = Account { name: DEFAULT.into(), user: User::anybody() };
        let mut accounts = HashMap::from([(default.name.clone(), Rc::new(default))]);
        store.each(USERS, |item| {
            let name: Box<str> = String::from_utf8_lossy(item.key()).into();
            let account = Account { name: name.clone(), user: User::parse(item.value()) };
            accounts.insert(name, Rc::new(account));
        });
        self.accounts = accounts;
        self.logins.note_changed_users();
    }

    /// The password of `default` on this node is another one from now on.
    pub fn set_password(&mut self, sha256: String) {
        self.password = Some(sha256.into());
        // Who has not logged in may have to.
        self.seen = None;
    }

    fn account(&self, name: &[u8]) -> Option<&Rc<Account>> {
        self.accounts.get(str::from_utf8(name).ok()?)
    }

    /// Whether there is such a user.
    pub fn has(&self, name: &[u8]) -> bool {
        self.account(name).is_some()
    }

    /// Whether any password will do for a user on this node.
    fn is_open(&self, account: &Account) -> bool {
        let is_default = &*account.name == DEFAULT;
        account.user.needs_no_password()
            && !self.requires_login
            && !(is_default && self.password.is_some())
    }

    /// Whether whoever comes is served without a login.
    pub fn serve_anybody(&self) -> bool {
        self.welcome().account.is_some()
    }

    /// Whether there is anybody who can be served.
    pub fn can_be_used(&self) -> bool {
        let has_way = |account: &Rc<Account>| {
            let is_default = &*account.name == DEFAULT;
            self.is_open(account)
                || account.user.passwords().len() > 0
                || is_default && self.password.is_some()
        };
        self.accounts.values().any(|account| account.user.is_on() && has_way(account))
    }

    /// What a client may do that has not logged in.
    pub fn welcome(&self) -> Access {
        let is_known = self.awaited == LogIndex(0);
        let default = self.account(DEFAULT.as_bytes()).filter(|_| is_known);
        let default = default.filter(|account| account.user.is_on() && self.is_open(account));
        Access::new(default.cloned(), false)
    }

    /// What a client may do now that was allowed this before. `None`: its user is gone or switched
    /// off, or its rights are less and it hears things that it may have lost the right to.
    pub fn renew(&self, access: &Access, listens: bool) -> Option<Access> {
        let renewed = match access.has_logged_in {
            true => Access { share: access.share.clone(), ..self.admit(access.user())? },
            false => self.welcome(),
        };
        let has_lost = access.account.is_some() && renewed.account.is_none();
        let has_changed = access.account != renewed.account;
        let may_hear_too_much = has_changed && renewed.is_judged && listens;
        (!has_lost && !may_hear_too_much).then_some(renewed)
    }

    /// What a user may do who has proved its name. `None`: there is no such user, or it is off.
    pub fn admit(&self, name: &str) -> Option<Access> {
        let account = self.account(name.as_bytes()).filter(|account| account.user.is_on())?;
        Some(Access::new(Some(Rc::clone(account)), true))
    }

    /// What a password of this user is compared with; nothing if there is no such user. `None`: any
    /// will do.
    fn hashes(&self, name: &[u8], password: &[u8]) -> Option<Vec<Box<str>>> {
        let account = self.account(name).filter(|account| account.user.is_on());
        let Some(account) = account.filter(|_| password.len() <= PASSWORD_BYTES_MAX) else {
            return Some(Vec::new());
        };
        if self.is_open(account) {
            return None;
        }
        let own = self.password.iter().filter(|_| &*account.name == DEFAULT).cloned();
        Some(account.user.passwords().map(Into::into).chain(own).collect())
    }

    /// Stands for all of these words together.
    fn digest<'a>(&self, words: impl Iterator<Item = &'a [u8]>) -> Digest {
        let mac = Hmac::<Sha256>::new_from_slice(&self.secret);
        let mut mac = mac.expect("any length will do");
        for word in words {
            mac.update(&(word.len() as u64).to_le_bytes());
            mac.update(word);
        }
        mac.finalize().into_bytes().into()
    }
}
