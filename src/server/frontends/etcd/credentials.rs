//! Finds the user of a call, and checks its permissions.
//!
//! Credentials belong to a call, because a proxy may share a connection among users. A token
//! selects the user. Without one, the client certificate does if it names an enabled user,
//! or else the call is anonymous. Each call follows the changes of the users.
//!
//! | call | required permission |
//! |---|---|
//! | Range, Watch, a comparison, `prev_kv` | read access to every key of the range |
//! | Put, DeleteRange | write access to every key of the range |
//! | Txn | those of its comparisons and of both branches |
//! | Lock, Election | read and write access to `name/*`; Leader and Observe only read |
//! | LeaseGrant, LeaseKeepAlive | write access to any key |
//! | LeaseRevoke, a Put with a lease | write access to the keys of the lease |
//! | LeaseTimeToLive, LeaseLeases | access to any key; `keys` needs read access to those keys |
//! | Compact | `etcd%W~*` |
//! | HashKV, Snapshot | `etcd%R~*`; Snapshot also needs the permission for backups |
//! | administration of members, leadership, users and roles | that for `ACL SETUSER` |

use std::rc::Rc;

use kvorum_commands::AuditClass;
use kvorum_commands::acl::{Denial, EtcdUse};
use kvorum_etcd::Error;
use kvorum_protocol::{ErrorCode, Request};

use super::status::Status;
use super::task::Context;
use crate::service::{ACCEPTED, Access, Client, EtcdNeed, Host, Login, is_same_secret};

/// The credentials that a connection has presented.
pub struct Credentials {
    /// The user that its certificate names.
    certified: Option<String>,
    /// The last valid token, with the generation of the users and the result of its check.
    verified: Option<(Box<[u8]>, u64, Rc<Access>)>,
}

impl Credentials {
    /// Creates the state of a connection whose certificate names this user.
    pub fn new(certified: Option<String>) -> Credentials {
        Credentials { certified, verified: None }
    }

    fn identify(
        &mut self,
        token: Option<&[u8]>,
        client: &mut Client<'_>,
        host: &mut Host<'_>,
    ) -> Result<Rc<Access>, Status> {
        let (users, generation) = (host.users(), host.users().generation());
        let users_are_known = users.are_known();
        let Some(token) = token else {
            let Some(access) = self.certified.as_ref().and_then(|name| users.admit(name)) else {
                let access = client.protect(host, users.anonymous_etcd_access());
                if access.is_protected && users_are_known {
                    return Err(match users.allows_anonymous() {
                        true => Status::PROTECTED_MODE,
                        false => Status::AUTH_DISABLED,
                    });
                }
                let anonymous = Some(access).filter(|it| !it.needs_login());
                // This lifts the limits of a connection that has yet to authenticate.
                if let Some(access) = anonymous.as_ref().filter(|_| client.access().needs_login()) {
                    count_connection(access, client, host)?;
                }
                let error = match self.certified {
                    _ if !users_are_known => Error::NoLeader,
                    Some(_) => Error::PermissionDenied,
                    None => Error::UserEmpty,
                };
                return anonymous.map(Rc::new).ok_or(error.into());
            };
            // The user has been created or enabled since the handshake.
            if !client.access().has_logged_in() {
                count_connection(&access, client, host)?;
            }
            return for_etcd(access, host);
        };
        if let Some((known, checked, access)) = &self.verified
            && *checked == generation
            && is_same_secret(known, token)
        {
            return Ok(Rc::clone(access));
        }
        let access = users.verify_token(token, |member| host.token_key(member));
        let access = access.ok_or(Error::InvalidAuthToken)?;
        count_connection(&access, client, host)?;
        let access = for_etcd(access, host)?;
        Ok(Rc::clone(&self.verified.insert((token.into(), generation, access)).2))
    }
}

fn for_etcd(access: Access, host: &Host<'_>) -> Result<Rc<Access>, Status> {
    let access = host.users().for_etcd(access);
    if access.needs_login() { Err(Error::PermissionDenied.into()) } else { Ok(Rc::new(access)) }
}

/// Applies the quotas of a user to the connection, and makes CLIENT LIST show that user.
fn count_connection(
    access: &Access,
    client: &mut Client<'_>,
    host: &mut Host<'_>,
) -> Result<(), Error> {
    match client.switch_user(host, access.clone()) {
        Login::Done => Ok(()),
        _ => Err(Error::TooManyRequests),
    }
}

/// The user of a call.
pub struct Caller {
    token: Option<Box<[u8]>>,
    /// The generation of the users for which `access` is valid.
    generation: Option<u64>,
    access: Result<Rc<Access>, Status>,
    /// Whether the users have changed since the call began.
    has_changed: bool,
}

impl Caller {
    pub fn new(token: Option<Box<[u8]>>) -> Caller {
        Caller { token, generation: None, access: Err(Error::UserEmpty.into()), has_changed: false }
    }

    /// Identifies the user again if the users have changed, and returns whether they have. An
    /// invalid token is always checked again, because this node may not have had its key.
    pub fn update(
        &mut self,
        credentials: &mut Credentials,
        client: &mut Client<'_>,
        host: &mut Host<'_>,
    ) -> bool {
        let generation = host.users().generation();
        let before = self.generation.replace(generation);
        if before != Some(generation) || self.has_unknown_user() {
            self.access = credentials.identify(self.token.as_deref(), client, host);
        }
        let is_new = before.is_some_and(|before| before != generation);
        self.has_changed |= is_new;
        is_new
    }

    /// Whether the users have changed since the call began.
    pub fn has_changed(&self) -> bool {
        self.has_changed
    }

    /// Returns the user's permissions for a write that outlasts this step of the call.
    pub fn share(&self) -> Result<Rc<Access>, Status> {
        self.access.clone()
    }

    /// Whether the call has no user, but may have one in a later state.
    pub fn has_unknown_user(&self) -> bool {
        let errors = [Error::InvalidAuthToken, Error::PermissionDenied, Error::NoLeader];
        self.access.as_ref().is_err_and(|status| {
            [Status::PROTECTED_MODE, Status::AUTH_DISABLED].contains(status)
                || errors.map(Status::from).contains(status)
        })
    }

    /// Returns the user's permissions, or the reason why the call has no user.
    pub fn access(&self) -> Result<&Access, Status> {
        self.access.as_deref().map_err(Status::clone)
    }
}

impl Context<'_, '_> {
    /// Checks that the caller has all these permissions, without an entry in the audit log.
    pub fn check<'k>(
        &mut self,
        needs: impl IntoIterator<Item = EtcdNeed<'k>>,
    ) -> Result<(), Status> {
        self.caller.access()?.etcd_denial_of(needs).map_or(Ok(()), |denial| self.deny(denial))
    }

    fn deny(&mut self, denial: Denial) -> Result<(), Status> {
        let entry = self.client.denial_entry(self.caller.access()?.user(), denial);
        match self.defers_denial {
            true => self.unlogged.push(entry),
            false => entry(self.host),
        }
        Err(Error::PermissionDenied.into())
    }

    /// Runs `attempt`, and returns `None` if it must be repeated after a barrier. A denial is final
    /// only then, because another member may have answered a grant that this node has not applied.
    pub fn try_before_barrier<T>(
        &mut self,
        attempt: impl FnOnce(&mut Self) -> Result<T, Status>,
    ) -> Option<Result<T, Status>> {
        let may_lag = self.host.node().may_lag();
        self.defers_denial = may_lag;
        let result = attempt(self);
        self.defers_denial = false;
        let needs_grant = |it: &Status| it.is_denied() || *it == Error::UserEmpty.into();
        if may_lag && result.as_ref().is_err_and(needs_grant) {
            return None;
        }
        self.unlogged.drain(..).for_each(|add| add(self.host));
        Some(result)
    }

    /// Repeats a [check](Context::check) after a wait, if the users have changed.
    pub fn check_again<'k>(
        &mut self,
        needs: impl IntoIterator<Item = EtcdNeed<'k>>,
    ) -> Result<(), Status> {
        if self.caller.has_changed() { self.check(needs) } else { Ok(()) }
    }

    /// Checks that the caller has all these permissions, and audits the call.
    pub fn authorize(&mut self, needs: &[EtcdNeed<'_>]) -> Result<(), Status> {
        let result = self.check(needs.iter().copied());
        self.audit_check(needs, result)
    }

    /// Checks that the caller may make a request of kvorum's own protocol.
    pub fn check_request(&mut self, request: &Request<'_>) -> Result<(), Status> {
        self.caller.access()?.denial_of(request).map_or(Ok(()), |denial| self.deny(denial))
    }

    /// Checks that the caller may change users and members.
    pub fn check_administrator(&mut self) -> Result<(), Status> {
        self.check_request(&Request::Transfer { to: None })
    }

    /// Like [`check_administrator`](Context::check_administrator), and audits the call.
    pub fn authorize_administrator(&mut self) -> Result<(), Status> {
        let result = self.check_administrator();
        self.audit_check(&[], result)
    }

    /// Audits a call with the result of checking its permissions, and returns that result.
    pub fn audit_check(
        &mut self,
        needs: &[EtcdNeed<'_>],
        result: Result<(), Status>,
    ) -> Result<(), Status> {
        if self.host.has_audit_log() {
            let outcome = match result {
                Ok(()) => ACCEPTED,
                Err(_) if self.caller.access().is_ok() => ErrorCode::Denied.word(),
                Err(_) => ErrorCode::LoginRequired.word(),
            };
            let mut keys: Vec<_> = needs.iter().filter_map(EtcdNeed::key).collect();
            keys.dedup();
            let only_reads =
                !needs.is_empty() && needs.iter().all(|it| it.usage() == EtcdUse::Read);
            self.audit(&keys, only_reads, outcome);
        }
        result
    }

    /// Adds the call to the audit log.
    pub fn audit(&mut self, names: &[&[u8]], only_reads: bool, outcome: &str) {
        let Some(method) = self.method else { return };
        let class = if only_reads { AuditClass::Read } else { method.class() };
        let user = self.caller.access().map_or("", Access::user);
        let call = ("etcd", method.name(), class);
        match self.defers_denial && outcome != ACCEPTED {
            true => self.unlogged.push(self.client.audit_entry(user, call, names, outcome)),
            false => self.client.audit(self.host, user, call, names, outcome),
        }
    }
}
