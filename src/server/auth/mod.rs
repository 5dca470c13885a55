//! This node's parsed copy of the replicated users, rebuilt when their fingerprint in the state
//! changes. `logins` checks and throttles passwords, `hashes` is the hashing thread,
//! `confirmations` checks that a password is not outdated, and `own_password` has the rule for
//! `--password-file`.

mod confirmations;
mod hashes;
mod logins;
mod own_password;
mod protection;
mod published;

use std::collections::HashMap;
use std::fmt;
use std::rc::Rc;

use hmac::{Hmac, KeyInit as _, Mac as _};
use kvorum_commands::acl::{DEFAULT, Denial, Denials, EtcdGrants, EtcdUse, Reason, Refusal, User};
use kvorum_console::PublishedUsers;
use kvorum_core::shards::FORMING;
use kvorum_core::{Authentication, Node, Principal, UndecidedUsers};
use kvorum_protocol::limits::{PASSWORD_BYTES_MAX, USERS};
use kvorum_protocol::shards::{GROUP_USER, ROOT};
use kvorum_protocol::{LogIndex, NodeId, Request};
use kvorum_replica::blocking::Credentials;
use sha2::{Digest as _, Sha256};

use crate::admission::QuotaHandle;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use confirmations::Confirmations;
pub use hashes::{HashThread, Job, check_modifier, is_same_secret, sha256};
use logins::Logins;
pub use logins::{Answer, Digest, Target, Ticket, Verdict};
pub use own_password::{Overruled, OwnPassword};
pub use protection::{Protection, is_remote};

/// The start of a [delegation](Access::delegation).
pub const DELEGATION: &str = "for ";

/// A user and its name.
#[derive(Debug)]
struct Account {
    name: Box<str>,
    user: User,
    /// Its etcd permissions with those of its roles.
    etcd: EtcdGrants,
    /// The entries that have created the user and last changed it; 0 if it is not stored.
    created: LogIndex,
    version: LogIndex,
    /// The fingerprint of all users when this one was read.
    users: u64,
    /// For `default`: the digest of its replicated rules, which lack this node's own password.
    stored_rules: Option<Digest>,
}

fn digest_of(user: &User) -> Digest {
    Sha256::digest(user.rules()).into()
}

impl Account {
    /// Returns an account with all permissions that is not stored.
    fn implicit(name: &str, users: u64) -> Account {
        let (user, created, version) = (User::initial_default(), LogIndex(0), LogIndex(0));
        Account {
            name: name.into(),
            etcd: user.etcd().clone(),
            user,
            created,
            version,
            users,
            stored_rules: None,
        }
    }

    /// Identifies the user with its present rules and passwords.
    fn delegation(&self) -> String {
        let digest = self.stored_rules.unwrap_or_else(|| digest_of(&self.user));
        format!("{DELEGATION}{} {}", hex::encode(digest), self.name)
    }
}

/// A permission that a call on the etcd keyspace needs.
#[derive(Clone, Copy, Debug)]
pub enum EtcdNeed<'a> {
    /// For the keys that a `key` and a `range_end` select.
    Range(EtcdUse, &'a [u8], &'a [u8]),
    /// For at least one key. A user who may write counts as a reader too.
    Any(EtcdUse),
    /// For the whole keyspace.
    All(EtcdUse),
}

impl<'a> EtcdNeed<'a> {
    /// Returns whether it is for reading or for writing.
    pub fn usage(&self) -> EtcdUse {
        let (EtcdNeed::Range(usage, ..) | EtcdNeed::Any(usage) | EtcdNeed::All(usage)) = *self;
        usage
    }

    /// Returns the first key of a range.
    pub fn key(&self) -> Option<&'a [u8]> {
        if let EtcdNeed::Range(_, key, _) = self { Some(key) } else { None }
    }
}

/// A client's identity and permissions.
#[derive(Clone, Debug)]
pub struct Access {
    /// `None` if the client must authenticate first.
    account: Option<Rc<Account>>,
    has_logged_in: bool,
    /// Whether the client may have a user once this node's users [are known](Users::are_known).
    pub is_undecided: bool,
    /// Whether the client must authenticate only because of [protected mode](protection).
    pub is_protected: bool,
    /// The barrier that confirms a [provisional](confirmations) login.
    pub unconfirmed_until: Option<u64>,
    /// Whether its commands need authorization. False for an unrestricted user.
    pub is_restricted: bool,
    /// Whether its next request takes the slow path, on which it is checked. Always true for a
    /// restricted user.
    pub is_checked: bool,
    /// Whether the client is another group of the store.
    pub is_group: bool,
    /// The version of the secret that a group has presented.
    pub secret_version: u64,
    /// The handle on the user's quota. `None` before authentication, or without per-user limits.
    pub quota: Option<QuotaHandle>,
}

impl Credentials for Access {
    fn principal(&self) -> Option<Principal<'_>> {
        Access::principal(self)
    }
}

impl Access {
    fn new(account: Option<Rc<Account>>, has_logged_in: bool) -> Access {
        let is_restricted = account.as_ref().is_none_or(|account| !account.user.is_unrestricted());
        let (is_checked, is_group, unconfirmed_until, quota) = (true, false, None, None);
        Access {
            account,
            has_logged_in,
            is_undecided: false,
            is_protected: false,
            unconfirmed_until,
            is_restricted,
            is_checked,
            is_group,
            secret_version: 0,
            quota,
        }
    }

    /// Returns the access of another group, which does not depend on the users.
    pub fn of_group(secret_version: u64) -> Access {
        let account = Account::implicit(GROUP_USER, 0);
        Access { is_group: true, secret_version, ..Access::new(Some(Rc::new(account)), true) }
    }

    /// Returns the name of its user; `default` before authentication.
    pub fn user(&self) -> &str {
        self.account.as_ref().map_or(DEFAULT, |account| &account.name)
    }

    /// Returns the rules of its user; `None` if the client must authenticate first.
    #[inline]
    pub fn rules(&self) -> Option<&User> {
        self.account.as_ref().map(|account| &account.user)
    }

    /// Whether its user is unrestricted, or has rules that pass `test`.
    #[inline]
    pub fn passes(&self, test: impl FnOnce(&User) -> bool) -> bool {
        !self.is_restricted || self.rules().is_some_and(test)
    }

    /// Returns a copy that does not count toward the user's quota.
    pub fn without_quota(&self) -> Access {
        Access { account: self.account.clone(), quota: None, ..*self }
    }

    /// Returns the password with which a group's connection to the root takes on this user.
    pub fn delegation(&self) -> String {
        self.account.as_deref().map(Account::delegation).unwrap_or_default()
    }

    /// Returns the principal of its writes; `None` for another group that relays for no user.
    #[inline]
    pub fn principal(&self) -> Option<Principal<'_>> {
        let Account { name, version, users, .. } =
            self.account.as_deref().filter(|it| !self.is_group || &*it.name != GROUP_USER)?;
        let authentication = match (self.has_logged_in, self.unconfirmed_until) {
            (false, _) => Authentication::Anonymous,
            (true, None) => Authentication::Confirmed,
            (true, Some(_)) => Authentication::Provisional,
        };
        Some(Principal { name: name.as_bytes(), authentication, version: *version, users: *users })
    }

    /// Confirms a provisional login that precedes the barrier with this number.
    pub fn confirm(&mut self, barrier: u64) {
        self.unconfirmed_until.take_if(|needed| *needed <= barrier);
    }

    /// Whether the requests that `former` has permitted are still permitted. A provisional login
    /// may have overtaken the reads of another user.
    pub fn is_same_as(&self, former: &Access) -> bool {
        let version = |access: &Access| access.account.as_ref().map(|account| account.version);
        version(self) == version(former) && self.unconfirmed_until.is_none()
    }

    /// Whether its user may execute a request that was authorized before the user changed.
    pub fn still_permits(&self, request: &Request<'_>) -> bool {
        self.account.as_ref().is_some_and(|it| it.user.still_permits(it.name.as_bytes(), request))
    }

    /// Returns the reason why its user may not make a request, if any.
    pub fn denial_of(&self, request: &Request<'_>) -> Option<Denial> {
        self.account.as_ref()?.user.permits_request(request).err()
    }

    /// Like [`denial_of`](Access::denial_of), for permissions in the etcd keyspace.
    pub fn etcd_denial_of<'k>(
        &self,
        needs: impl IntoIterator<Item = EtcdNeed<'k>>,
    ) -> Option<Denial> {
        let need = needs.into_iter().find(|need| !self.permits_etcd(*need))?;
        let object = [b"etcd~", need.key().unwrap_or(b"*")].concat().into();
        Some(Denial { reason: Reason::Key, object })
    }

    /// Whether its user has a permission in the etcd keyspace.
    pub fn permits_etcd(&self, need: EtcdNeed<'_>) -> bool {
        let grants = self.account.as_ref().map(|account| &account.etcd);
        grants.is_some_and(|grants| match need {
            EtcdNeed::Range(usage, key, range_end) => grants.permit(usage, key, range_end),
            EtcdNeed::Any(usage) => grants.permit_any(usage) || grants.permit_any(EtcdUse::Write),
            EtcdNeed::All(usage) => grants.permit_all(usage),
        })
    }

    /// Whether the client has presented a password or a certificate.
    pub fn has_logged_in(&self) -> bool {
        self.has_logged_in
    }

    /// Whether the client must authenticate first.
    #[inline]
    pub fn needs_login(&self) -> bool {
        self.account.is_none()
    }

    /// Returns the refusal of a client that [needs a login](Access::needs_login).
    pub fn login_refusal(&self) -> Refusal {
        match (self.is_undecided, self.is_protected) {
            (true, _) => Refusal::UsersOutdated,
            (false, true) => Refusal::ProtectedMode,
            (false, false) => Refusal::LoginRequired,
        }
    }
}

/// All users, and the logins of this node.
pub struct Users {
    accounts: HashMap<Box<str>, Rc<Account>>,
    /// The users' fingerprint when `accounts` was built.
    seen: Option<u64>,
    /// The cluster version at that time.
    cluster_version: u16,
    /// How often `accounts` was built.
    generation: u64,
    /// The user changes at the end of the log at startup, until they are applied or truncated.
    undecided: Option<UndecidedUsers>,
    /// Whether the node had not received the store's users when `accounts` was built.
    lacks_data: bool,
    /// `--require-login`.
    requires_login: bool,
    own_password: Option<OwnPassword>,
    stored_file_password: Option<Box<str>>,
    /// Whether the cluster is probably about to store this node's password.
    pub is_password_changing: bool,
    /// Recent denials, for `ACL LOG`.
    pub denials: Denials,
    /// The copy for the console, if it is enabled.
    pub published: Option<PublishedUsers>,
    /// The settings for clients without a password.
    pub protection: Protection,
    /// Whether the store had etcd keys when `accounts` was built.
    has_etcd_data: bool,
    /// Password checks and their throttling.
    pub logins: Logins,
    /// The read barriers of correct passwords.
    pub confirmations: Confirmations,
    /// The HMAC key for cached password digests. Random per process, and never exposed.
    secret: [u8; 32],
}

/// Omits the secrets.
impl fmt::Debug for Users {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Users({})", self.accounts.len())
    }
}

impl Users {
    /// Creates a table without users until the state is [loaded](Users::reload).
    pub fn new(
        requires_login: bool,
        own_password: Option<OwnPassword>,
        undecided: Option<UndecidedUsers>,
    ) -> Users {
        Users {
            accounts: HashMap::new(),
            seen: None,
            cluster_version: 0,
            generation: 0,
            undecided,
            lacks_data: true,
            requires_login,
            own_password,
            stored_file_password: None,
            is_password_changing: false,
            denials: Denials::default(),
            published: None,
            protection: Protection::default(),
            has_etcd_data: false,
            logins: Logins::default(),
            confirmations: Confirmations::default(),
            secret: rand::random(),
        }
    }

    /// Whether the users in the state have changed since they were last read.
    #[inline]
    pub fn are_outdated(&self, node: &Node) -> bool {
        // While loading, the state has no users, which would grant every client full access.
        !node.replicated().is_loading()
            && (self.seen != Some(node.replicated().users_print())
                || self.cluster_version != node.cluster_version()
                || self.has_etcd_data != node.replicated().has_etcd_data()
                || self.undecided.as_ref().is_some_and(|it| is_decided(it, node))
                || self.lacks_data && !lacks_data(node))
    }

    /// Whether this node has the store's users, and its log has no undecided change of them.
    pub fn are_known(&self) -> bool {
        !self.lacks_data && self.undecided.is_none()
    }

    /// Whether this node has not received the store's users yet.
    pub fn lacks_data(&self) -> bool {
        self.lacks_data
    }

    /// Reloads the users from the state.
    pub fn reload(&mut self, node: &Node) {
        let (store, users) = (node.store(), node.replicated().users_print());
        self.seen = Some(users);
        self.cluster_version = node.cluster_version();
        self.generation += 1;
        self.has_etcd_data = node.replicated().has_etcd_data();
        self.undecided.take_if(|it| is_decided(it, node));
        self.lacks_data = lacks_data(node);
        let mut accounts = HashMap::new();
        let mut stored = HashMap::new();
        store.database(USERS).each(|item| {
            let name: Box<str> = String::from_utf8_lossy(item.key()).into();
            stored.insert(name, (User::parse(item.value()), item.created(), item.version()));
        });
        let implicit = || (User::initial_default(), LogIndex(0), LogIndex(0));
        let (default, ..) = stored.entry(DEFAULT.into()).or_insert_with(implicit);
        let stored_default = digest_of(default);
        self.apply_own_password(default, node);
        for (name, (user, created, version)) in &stored {
            let etcd = user.etcd().with_roles(|role| stored.get(role).map(|(it, ..)| it.etcd()));
            let (user, created, version) = (user.clone(), *created, *version);
            let stored_rules = (&**name == DEFAULT).then_some(stored_default);
            let account =
                Account { name: name.clone(), user, etcd, created, version, users, stored_rules };
            accounts.insert(name.clone(), Rc::new(account));
        }
        self.accounts = accounts;
        self.logins.note_changed_users();
        self.publish();
    }

    /// Returns a number that changes whenever the users may have changed.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Whether there is a user besides `default`, or a client must authenticate.
    pub fn is_configured(&self) -> bool {
        self.accounts.len() > 1 || !self.allows_anonymous()
    }

    fn account(&self, name: &[u8]) -> Option<&Rc<Account>> {
        self.accounts.get(str::from_utf8(name).ok()?)
    }

    /// Returns the account that a client of an enabled user gets. An undecided change of an open
    /// `default` user may have been acknowledged, so the strictest version of that user applies.
    fn enabled(&self, name: &[u8]) -> Option<Rc<Account>> {
        let applied = self.account(name)?;
        let account = match &self.undecided {
            Some(undecided) if &*applied.name == DEFAULT && self.is_open(applied) => {
                let user = strictest(&applied.user, &undecided.defaults)?.clone();
                // The roles are left out, because they may have changed too.
                let (name, etcd) = (DEFAULT.into(), user.etcd().clone());
                Rc::new(Account { name, user, etcd, ..**applied })
            }
            _ => Rc::clone(applied),
        };
        account.user.is_on().then(|| self.confine(account))
    }

    /// Whether a user exists.
    pub fn has(&self, name: &[u8]) -> bool {
        self.account(name).is_some()
    }

    /// Returns a user's rules.
    pub fn get(&self, name: &str) -> Option<&User> {
        self.accounts.get(name).map(|account| &account.user)
    }

    /// Yields all users with their names, in any order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &User)> {
        self.accounts.values().map(|account| (&*account.name, &account.user))
    }

    /// Whether this node has `--require-login`.
    pub fn requires_login(&self) -> bool {
        self.requires_login
    }

    /// Whether this node accepts any password for a user.
    fn is_open(&self, account: &Account) -> bool {
        account.user.needs_no_password() && !self.requires_login
    }

    /// Whether this node admits anonymous clients if `default` has these rules.
    fn admits_anonymous(&self, default: &User) -> bool {
        let is_open = default.is_on() && default.needs_no_password();
        is_open && !self.requires_login && self.own_password.is_none()
    }

    /// Whether clients are served without authentication.
    pub fn allows_anonymous(&self) -> bool {
        self.anonymous_access().account.is_some()
    }

    /// Whether any enabled user can authenticate.
    pub fn can_authenticate(&self) -> bool {
        let can_authenticate =
            |account: &Rc<Account>| self.is_open(account) || account.user.passwords().len() > 0;
        self.accounts.values().any(|account| account.user.is_on() && can_authenticate(account))
    }

    /// Returns the access of an unauthenticated client.
    pub fn anonymous_access(&self) -> Access {
        let account = self.enabled(DEFAULT.as_bytes()).filter(|it| self.is_open(it));
        let mut defaults = self.undecided.iter().flat_map(|it| &it.defaults);
        let is_undecided = account.is_none() && defaults.any(|it| self.admits_anonymous(it));
        Access { is_undecided, ..Access::new(account, false) }
    }

    /// Recomputes a client's access after the users have changed. Returns `None` if the connection
    /// must close: its user is deleted or disabled, or loses a password during a provisional login,
    /// or the client `listens` and its permissions have changed to restricted ones.
    pub fn renew(&self, access: &Access, listens: bool) -> Option<Access> {
        let renewed = match access.has_logged_in {
            true if access.is_group => access.clone(),
            true => {
                let (quota, unconfirmed_until) = (access.quota.clone(), access.unconfirmed_until);
                Access { quota, unconfirmed_until, ..self.admit(access.user())? }
            }
            false => self.anonymous_access(),
        };
        let Some(old) = &access.account else { return Some(renewed) };
        let new = renewed.account.as_ref()?;
        let is_another_user = new.created != old.created && old.created > LogIndex(0);
        let may_be_outdated =
            access.unconfirmed_until.is_some() && !new.user.has_passwords_of(&old.user);
        let may_leak_events = new.user != old.user && renewed.is_restricted && listens;
        (!is_another_user && !may_be_outdated && !may_leak_events).then_some(renewed)
    }

    /// Returns the access of an etcd call without credentials.
    pub fn anonymous_etcd_access(&self) -> Access {
        let anonymous = self.anonymous_access();
        let default = anonymous.account.as_ref().or_else(|| self.account(DEFAULT.as_bytes()));
        let may_open = self.undecided.is_none() && !self.requires_login;
        match default.and_then(|it| Some((it, it.user.etcd().needs_login()?))) {
            Some((_, true)) => Access::new(None, false),
            // It must not change users, which would give it the data of the other ports.
            Some((default, false)) if may_open && anonymous.needs_login() => {
                let (name, user, etcd) = (DEFAULT.into(), User::default(), EtcdGrants::all());
                Access::new(Some(Rc::new(Account { name, user, etcd, ..**default })), false)
            }
            _ => anonymous,
        }
    }

    /// Returns the access with which an authenticated user makes etcd calls.
    pub fn for_etcd(&self, access: Access) -> Access {
        let Some(account) = &access.account else { return access };
        let accepts_any_password = &*account.name == DEFAULT && self.is_open(account);
        let is_anonymous = accepts_any_password && account.user.etcd().needs_login() == Some(true)
            || account.etcd.awaits_auth() && self.is_etcd_open();
        if is_anonymous { self.anonymous_etcd_access() } else { access }
    }

    /// Whether etcd clients must authenticate.
    pub fn etcd_needs_login(&self) -> bool {
        self.anonymous_etcd_access().needs_login()
    }

    /// Whether anonymous clients have the whole etcd keyspace, as in etcd without authentication.
    pub fn is_etcd_open(&self) -> bool {
        let anonymous = self.anonymous_etcd_access();
        let has_all = |usage| anonymous.permits_etcd(EtcdNeed::All(usage));
        has_all(EtcdUse::Read) && has_all(EtcdUse::Write)
    }

    /// Returns the access of an authenticated user. `None` if the user is unknown or disabled.
    pub fn admit(&self, name: &str) -> Option<Access> {
        Some(Access::new(Some(self.enabled(name.as_bytes())?), true))
    }

    /// Returns the access of a group that relays a request of a user, unless that group has
    /// authorized it against other rules. Any later change of the user refuses the request too.
    pub fn delegate(&self, group: &Access, delegation: &[u8]) -> Option<Access> {
        let name = delegation.splitn(3, |byte| *byte == b' ').nth(2)?;
        let account = self.account(name).map(|it| self.confine(Rc::clone(it)));
        let account = account.filter(|it| it.delegation().as_bytes() == delegation)?;
        let (account, unconfirmed_until) = (Some(account), Some(u64::MAX));
        Some(Access { account, unconfirmed_until, ..group.without_quota() })
    }

    /// Returns the hashes to check a password against: none for an unknown user. `None` if any
    /// password is accepted.
    pub fn hashes(&self, name: &[u8], password: &[u8]) -> Option<Vec<Box<str>>> {
        let Some(account) = self.enabled(name).filter(|_| password.len() <= PASSWORD_BYTES_MAX)
        else {
            return Some(Vec::new());
        };
        if self.is_open(&account) {
            return None;
        }
        Some(account.user.passwords().map(Into::into).collect())
    }

    /// Returns a keyed hash of `words`.
    pub fn digest<'a>(&self, words: impl Iterator<Item = &'a [u8]>) -> Digest {
        keyed_hash(&self.secret, words)
    }
}

/// Whether there is a leader, and the last of the changes is applied or truncated.
#[cold]
fn is_decided(UndecidedUsers { last, .. }: &UndecidedUsers, node: &Node) -> bool {
    node.leader().is_some() && (node.applied() >= *last || node.status().last < *last)
}

/// Whether a node's group decides about its users, and does not copy those of a root.
pub fn has_own_users(node: &Node) -> bool {
    node.store().slots.record().is_none_or(|record| record.map.own == ROOT)
}

/// Whether a node is empty, or its store has not formed.
#[cold]
fn lacks_data(node: &Node) -> bool {
    !node.raft().has_data() && !node.raft().membership().is_alone()
        || node.awaits_machines()
        || node.suspension() == Some(FORMING)
}

/// Returns the version of the `default` user that permits no more than any other. Returns `None` if
/// several versions have different restrictions.
fn strictest<'a>(applied: &'a User, others: &'a [User]) -> Option<&'a User> {
    let initial = User::initial_default();
    let mut restricted = others.iter().chain([applied]).filter(|user| **user != initial);
    let first = restricted.next().unwrap_or(applied);
    restricted.all(|user| user == first).then_some(first)
}

/// Derives a password for one purpose from a secret.
pub fn derived_password(secret: &[u8], purpose: &str) -> String {
    hex::encode(keyed_hash(secret, [purpose.as_bytes()].into_iter()))
}

fn keyed_hash<'a>(key: &[u8], words: impl Iterator<Item = &'a [u8]>) -> Digest {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC accepts any key length");
    for word in words {
        mac.update(&(word.len() as u64).to_le_bytes());
        mac.update(word);
    }
    mac.finalize().into_bytes().into()
}

// The tokens of etcd clients.
//
// A token has a user's name, the id of the member that issued it, and a MAC of the name and the
// user's password hashes. The key of the MAC is a random record of that member in the replicated
// state. So every member accepts a token, also after a restart, until a password changes. No
// command returns the key, so the hashes in `ACL LIST` do not suffice to make a token.

impl Users {
    /// Returns the token of an enabled user. `key` is the key of `member`.
    pub fn issue_token(&self, name: &str, member: NodeId, key: &str) -> String {
        let hashes = self.hashes(name.as_bytes(), &[]);
        let kind: &[u8] = if hashes.is_some() { b"passwords" } else { b"nopass" };
        let hashes = hashes.iter().flatten().map(|hash| hash.as_bytes());
        let mac = keyed_hash(key.as_bytes(), [name.as_bytes(), kind].into_iter().chain(hashes));
        format!("{}.{member}.{}", URL_SAFE_NO_PAD.encode(name), URL_SAFE_NO_PAD.encode(mac))
    }

    /// Returns the access of a valid token's user. `key_of` returns the key of a member.
    pub fn verify_token<'k>(
        &self,
        token: &[u8],
        key_of: impl FnOnce(NodeId) -> Option<&'k str>,
    ) -> Option<Access> {
        let mut parts = str::from_utf8(token).ok()?.split('.');
        let name = String::from_utf8(URL_SAFE_NO_PAD.decode(parts.next()?).ok()?).ok()?;
        let member = NodeId(parts.next()?.parse().ok()?);
        let expected = self.issue_token(&name, member, key_of(member)?);
        self.admit(&name).filter(|_| is_same_secret(expected.as_bytes(), token))
    }
}
