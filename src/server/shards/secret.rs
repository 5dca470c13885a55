//! The logins of other groups, during and after a rotation of the secret.
//!
//! A denied login may come from another cluster, or from a store that has removed the group. So the
//! group logs in once more, with a *query* as the password: the store's id, the expected cluster
//! id, its own number, and the version of its secret. The text of the denial is the answer.

use std::path::Path;
use std::time::Duration;

use kvorum_core::shards::{FORMING, LOST, Rejection, without_code};
use kvorum_core::{Instant, Node};
use kvorum_protocol::shards::{GROUP_USER, ROOT};

use super::Shards;
use super::verifier::RETRY_INTERVAL;
use crate::auth::{DELEGATION, Users, derived_password, is_same_secret};
use crate::discovery::{Directory, Recorder};
use crate::peer::{SecretError, read_secret_bytes};

/// The longest time for which the previous secret stays valid, while the groups get the new one.
const GRACE: Duration = Duration::from_secs(1);

/// An empty node counts as a group that has lost its data for this long after a group's login.
const EXPECTED_FOR: Duration = Duration::from_secs(5);

/// The time after a node's start by which a store that expects a group there has sent a query,
/// even if it was waiting for a silent host.
const FIRST_QUERY_MAX: Duration = Duration::from_secs(3);

/// An empty node opens its cluster port this long after its start, by when a store that expects a
/// group at its address has tried to log in.
pub const CLUSTER_PORT_DELAY: Duration = RETRY_INTERVAL.saturating_mul(2);

/// The answer to a [delegation](crate::auth::Access::delegation) that is outdated.
pub(super) const USER_CHANGED: &str =
    "this user was changed or deleted in group 1, and its group has yet to learn of it";

/// The answers to a query: the rejections, and that of a member which is in a rotation.
const ANSWERS: [(Option<Rejection>, &str); 3] = [
    (Some(Rejection::Removed), "the group has been removed from the store"),
    (Some(Rejection::Outdated), "the store has replaced the group's secret"),
    (None, "the two groups have different versions of the secret"),
];

/// Reads the answer to a query. Returns `None` if the server is not the expected member.
pub(super) fn parse_answer(denial: &str) -> Option<Option<Rejection>> {
    ANSWERS.iter().find(|(_, text)| denial.starts_with(text)).map(|(answer, _)| *answer)
}

/// All that a node needs to log in at another group.
#[derive(Clone)]
pub(super) struct Credentials {
    store: u64,
    group: u32,
    pub(super) version: u64,
    /// The secret, and then the earlier ones that the other group may still have.
    pub(super) secrets: Vec<String>,
}

impl Credentials {
    pub(super) fn of(node: &Node) -> Option<Credentials> {
        let (record, extension) = (node.store().slots.record()?, node.store().slots.extension());
        let secrets = std::iter::once(&record.secret).chain(&extension.former_secrets);
        let (store, group, version) = (record.map.store, record.map.own, extension.secret_version);
        Some(Credentials { store, group, version, secrets: secrets.cloned().collect() })
    }

    pub(super) fn query(&self, cluster: u64) -> String {
        format!("{} {cluster} {} {}", self.store, self.group, self.version)
    }
}

/// Returns the numbers of a query.
fn parse_query(password: &[u8]) -> Option<[u64; 4]> {
    let words = str::from_utf8(password).ok()?.splitn(4, ' ').map(|word| word.parse().ok());
    words.collect::<Option<Vec<u64>>>()?.try_into().ok()
}

fn answer(
    directory: Directory<'_>,
    [store, cluster, group, version]: [u64; 4],
) -> Option<&'static str> {
    let (map, extension) =
        (&directory.node.store().slots.record()?.map, directory.node.store().slots.extension());
    let group = group.try_into().ok()?;
    if (store, cluster) != (map.store, directory.cluster.0) {
        return None;
    }
    // The root has each secret first.
    let oldest =
        if group == ROOT { extension.secret_version } else { extension.confirmed_secret_version };
    let rejection = match map.removed.contains(&group) {
        true => Some(Rejection::Removed),
        false => (version < oldest).then_some(Rejection::Outdated),
    };
    ANSWERS.iter().find(|(answer, _)| *answer == rejection).map(|(_, text)| *text)
}

/// The state of the logins of other groups.
#[derive(Default)]
pub struct GroupLogins {
    /// The [`machine_password`], if a machine runs this node.
    pub machine_password: Option<String>,
    /// The secret as of the last refresh.
    secret: Option<String>,
    /// The previous secret, and the end of its grace period.
    previous: Option<(String, Instant)>,
    /// A query before this time shows that this node has lost a group's data, even if a client has
    /// written to it since its empty start.
    blank_until: Instant,
    /// The node counts as such a group until this time.
    lost_until: Option<Instant>,
}

/// Omits the secrets.
impl std::fmt::Debug for GroupLogins {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("GroupLogins")
    }
}

impl GroupLogins {
    /// Whether a machine runs this node.
    pub fn is_run_by_machine(&self) -> bool {
        self.machine_password.is_some()
    }

    /// Returns 16 bits of a hash of the machines' password, which are too few to help guess it.
    pub fn machine_secret_hash(&self) -> Option<u32> {
        self.machine_password.as_ref().map(|it| crc32fast::hash(it.as_bytes()) >> 16)
    }

    /// Whether this is the password of the machines.
    pub fn is_machine(&self, password: &[u8]) -> bool {
        self.machine_password.as_ref().is_some_and(|it| is_same_secret(it.as_bytes(), password))
    }

    /// Reads the secret again.
    pub(super) fn refresh(&mut self, now: Instant, node: &Node) {
        let Some(secret) = node.store().slots.record().map(|record| &record.secret) else { return };
        if let Some(previous) = self.secret.replace(secret.clone()).filter(|it| it != secret) {
            self.previous = Some((previous, now.after(GRACE)));
        }
        if node.store().slots.extension().former_secrets.is_empty() {
            self.previous.iter_mut().for_each(|(_, until)| *until = now);
        }
    }

    /// Returns the end of the grace period, or of the time as a lost group.
    #[inline]
    pub fn deadline(&self) -> Instant {
        let grace = self.previous.as_ref().map(|(_, until)| *until);
        grace.or(self.lost_until).unwrap_or(Instant::NEVER)
    }

    /// Returns true once at the end of a grace period. The connections that have logged in with an
    /// earlier secret must then be closed.
    #[inline]
    pub fn end_grace(&mut self, now: Instant) -> bool {
        self.previous.take_if(|(_, until)| *until <= now).is_some()
    }

    /// Records that the node has started without data.
    pub fn note_blank_start(&mut self, now: Instant) {
        self.blank_until = now.after(FIRST_QUERY_MAX);
    }

    /// Lets the node serve again once no store has asked for a group here for a while.
    #[inline]
    pub fn expire_lost(&mut self, now: Instant, node: &mut Node) {
        if self.lost_until.take_if(|until| *until <= now).is_some() {
            log::info!("no sharded store expects a group at this node any more");
            node.set_lost(false);
        }
    }
}

/// Derives the password with which the machines log in as a group. It does not reveal the secret in
/// the file, which may also authenticate the peers.
///
/// # Errors
/// The file is unreadable, accessible to all users, or too short.
pub fn machine_password(secret_file: &Path) -> Result<String, SecretError> {
    let secret = read_secret_bytes(secret_file, "secret of the machines")?;
    Ok(derived_password(&secret, "machine"))
}

/// Checks the password of a group or a machine. Returns the version of the secret if it is correct.
pub fn check_login(
    shards: &Shards,
    users: &Users,
    node: &Node,
    now: Instant,
    password: &[u8],
) -> Option<u64> {
    if shards.logins.is_machine(password) {
        return Some(node.store().slots.extension().secret_version);
    }
    let Some(record) = node.store().slots.record() else {
        let own = users.valid_own_password().filter(|_| node.replicated().is_blank())?;
        return is_same_secret(own.join_token.as_bytes(), password).then_some(0);
    };
    let version = node.store().slots.extension().secret_version;
    let previous = shards.logins.previous.iter().filter(|it| now < it.1);
    let previous = previous.map(|(secret, _)| (secret, version.saturating_sub(1)));
    let mut secrets = std::iter::once((&record.secret, version)).chain(previous);
    secrets.find(|(secret, _)| is_same_secret(secret.as_bytes(), password)).map(|it| it.1)
}

/// Notes a denied login. Returns the answer if it is the query of a group.
#[cold]
pub fn note_denied(
    shards: &mut Shards,
    recorder: &mut Recorder<'_>,
    user: &[u8],
    password: &[u8],
) -> Option<&'static str> {
    if user != GROUP_USER.as_bytes() {
        return None;
    }
    if password.starts_with(DELEGATION.as_bytes()) {
        return Some(USER_CHANGED);
    }
    let (query, now) = (parse_query(password)?, recorder.now.monotonic);
    let logins = &mut shards.logins;
    let was_blank = logins.lost_until.is_some() || now < logins.blank_until;
    if recorder.node.replicated().is_blank()
        || was_blank && !recorder.node.store().slots.is_sharded()
    {
        let is_forming = recorder.node.suspension() == Some(FORMING);
        // A follower may not have applied its leader's entry that starts the store.
        let may_lag = recorder.node.leader().is_some() && !recorder.node.leads();
        if logins.lost_until.replace(now.after(EXPECTED_FOR)).is_none() && !is_forming && !may_lag {
            log::error!("{}", without_code(LOST));
        }
        recorder.node.set_lost(true);
    }
    answer(recorder.directory(), query)
}
