//! Chooses the secret with which peers authenticate.
//!
//! A cluster secret or required TLS decides alone. Without them, all peers are on this host, and a
//! process of any user could ask for the data. So:
//!
//! - The hash of the password of `default` takes the place of the secret. A node tries the stored
//!   one and its own, because the two differ while the password is being replaced.
//! - A node accepts peers without a secret until its cluster has stored the password, so that nodes
//!   can get the password one at a time. A founder of a new cluster has no reason for that.
//! - If clients must authenticate, a peer that proves no valid password must run as the same user,
//!   which can read the data directory anyway.

use kvorum_config::{Config, TlsMode};
use kvorum_protocol::peer::{Introduction, Reason, Rejection, Secret};
use mio::net::TcpStream;

use super::socket_owner::socket_owner;
use crate::auth::Users;

/// The secrets that this node offers and accepts.
#[derive(Debug)]
pub struct Authentication {
    /// Whether a cluster secret or required TLS decides.
    is_fixed: bool,
    /// Whether the node has started without data.
    is_new: bool,
    /// Whether the node joins a cluster, which may have no password.
    joins: bool,
    /// The hash of the password with which it joins, which may be that of the other nodes.
    join_password: Option<Box<str>>,
    /// The secrets in the order in which a dialer tries them; `None` stands for no secret.
    choices: Vec<Option<Secret>>,
    /// The choice that a peer has last accepted.
    confirmed: usize,
    /// Whether clients must authenticate.
    is_closed: bool,
    /// Whether the secret is a valid password.
    is_valid: bool,
    /// The generation of the users from which `choices` are.
    generation: Option<u64>,
}

impl Authentication {
    /// `is_new`: the data directory is empty.
    pub fn new(
        config: &Config,
        secret: Option<Secret>,
        join_password: Option<Box<str>>,
        is_new: bool,
    ) -> Authentication {
        Authentication {
            is_fixed: secret.is_some() || config.peer_tls == TlsMode::Required,
            is_new,
            joins: !config.join.is_empty(),
            join_password,
            choices: vec![secret],
            confirmed: 0,
            is_closed: false,
            is_valid: false,
            generation: None,
        }
    }

    /// Replaces the cluster secret for new connections.
    pub fn set_secret(&mut self, secret: Secret) {
        self.choices = vec![Some(secret)];
    }

    /// Follows the changes of the passwords. Open connections stay.
    #[inline]
    pub fn follow(&mut self, users: &Users) {
        if !self.is_fixed && self.generation != Some(users.generation()) {
            self.choose(users);
        }
    }

    #[cold]
    fn choose(&mut self, users: &Users) {
        self.generation = Some(users.generation());
        let own = users.own_password().map(|it| &*it.hash);
        let stored = users.stored_file_password();
        let mut hashes =
            Vec::from_iter(stored.into_iter().chain(own).chain(self.join_password.as_deref()));
        hashes.dedup();
        self.choices = hashes.iter().map(|hash| Secret::new(hash.as_bytes().to_vec())).collect();
        self.confirmed = 0;
        self.is_closed = !users.allows_anonymous();
        self.is_valid = hashes.first().is_some_and(|hash| users.default_has_password(hash));
        let is_required = match stored {
            Some(_) => own.is_some() || self.is_valid,
            None => own.is_some() && self.is_new && !self.joins,
        };
        if !is_required {
            let is_likely = stored.is_none() && !self.is_new;
            self.choices.insert(if is_likely { 0 } else { hashes.len() }, None);
        }
    }

    /// Returns the secret for a dialer that was refused so many times.
    pub(super) fn offered(&self, refusals: usize) -> Option<Secret> {
        self.choices[refusals % self.choices.len()].clone()
    }

    /// Whether a dialer that was refused so many times has not tried all secrets yet.
    pub(super) fn has_another(&self, refusals: usize) -> bool {
        !refusals.is_multiple_of(self.choices.len())
    }

    /// Notes that a peer has accepted the [offered](Authentication::offered) secret.
    pub(super) fn confirm(&mut self, refusals: usize) {
        self.confirmed = refusals % self.choices.len();
    }

    /// Returns the secret that this node expects of a dialer.
    pub(super) fn expected(&self) -> Option<Secret> {
        self.choices[self.confirmed]
            .clone()
            .or_else(|| self.choices.iter().flatten().next().cloned())
    }

    /// Whether a dialer may have no secret.
    pub(super) fn is_optional(&self) -> bool {
        self.choices.iter().any(Option::is_none)
    }

    /// Refuses a peer of another user, if nothing else authenticates it.
    pub(super) fn check_user(
        &self,
        theirs: &Introduction,
        socket: &TcpStream,
    ) -> Result<(), Rejection> {
        if !self.is_closed || self.is_valid && theirs.has_secret {
            return Ok(());
        }
        let own = rustix::process::geteuid().as_raw();
        let owner = socket.peer_addr().and_then(|peer| socket_owner(peer, socket.local_addr()?));
        let user = match owner {
            Ok(user) if [own, 0].contains(&user) => return Ok(()),
            Ok(user) => format!("the user {user}"),
            Err(error) => format!("an unknown user ({error})"),
        };
        let sentence = format!(
            "node {} runs as {user} and node {} as the user {own}, and clients must authenticate; \
             give all nodes the same --cluster-secret-file",
            theirs.from, theirs.to
        );
        Err(Rejection { reason: Reason::Secret, sentence })
    }
}
