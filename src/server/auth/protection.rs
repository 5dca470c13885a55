//! Limits the clients that present no password.
//!
//! In protected mode, such a client must connect over loopback. Other users keep their access from
//! any host, with a password or a certificate. While the etcd keyspace is closed to such a client,
//! it cannot administer the server, because an administrator can give itself any key.

use std::net::IpAddr;
use std::rc::Rc;

use kvorum_commands::acl::{DEFAULT, EtcdGrants, EtcdUse, administers};
use kvorum_core::Node;

use super::{Access, Account, Users};

/// The problem of an upgraded store without a password.
const FORMER_CLIENTS: &str = "this store comes from a release that served all hosts without a \
    password, and protected mode refuses those clients; set a password with --password-file, keep \
    the server open with --protected-mode=false, or confirm with --protected-mode=true that all \
    clients use loopback or authenticate";

/// The problem of an upgraded store that has a password, and `etcdnologin`.
const FORMER_ETCD_CLIENTS: &str = "this store comes from a release that served etcd clients of \
    all hosts without a password, and protected mode refuses those clients; keep serving them with \
    --protected-mode=false, or start with --protected-mode=true and run `etcdctl auth enable`";

/// The problem of an upgraded store whose DNS port listens beyond loopback.
const FORMER_DNS_CLIENTS: &str = "this store comes from a release that answered the DNS queries of \
    all hosts, and protected mode refuses them; keep answering them with --dns-anonymous, or \
    confirm with --protected-mode=true that all DNS clients use loopback";

/// This node's settings for clients without a password.
#[derive(Clone, Copy, Debug, Default)]
pub struct Protection {
    /// `--protected-mode`, which is on unless it is given.
    pub mode: Option<bool>,
    /// Whether other hosts can reach a client port.
    pub is_exposed: bool,
    /// Whether other hosts can reach the DNS port, and it refuses them.
    pub refuses_dns_clients: bool,
    /// `--tls-cert-login=false`.
    pub ignores_certificates: bool,
}

impl Protection {
    /// Whether protected mode is on.
    pub fn is_on(self) -> bool {
        self.mode != Some(false)
    }
}

/// Whether a client connects from another address than loopback. The clients of the Unix socket
/// have a loopback address.
pub fn is_remote(client: IpAddr) -> bool {
    !client.to_canonical().is_loopback()
}

impl Users {
    /// Whether protected mode is on, and the `default` user needs no password.
    pub fn is_protected(&self) -> bool {
        self.protection.is_on() && self.allows_anonymous()
    }

    /// Returns `access`, or none if protected mode withholds it from a client at this address.
    pub fn protect(&self, access: Access, client: IpAddr) -> Access {
        let is_anonymous = !access.has_logged_in && !access.needs_login();
        if is_anonymous && self.protection.is_on() && is_remote(client) {
            return Access { is_protected: true, ..Access::new(None, false) };
        }
        access
    }

    /// Whether protected mode refuses a login, because its user accepts any password.
    pub fn refuses_login(&self, name: &[u8], client: IpAddr) -> bool {
        is_remote(client)
            && self.is_protected()
            && self.enabled(name).is_some_and(|account| self.is_open(&account))
    }

    /// Returns the problem and its remedy if the store may have anonymous remote clients from
    /// before protected mode, and the operator has not decided about them. The upgrade must not go
    /// on to the next node then.
    pub fn former_clients_problem(&self, node: &Node) -> Option<&'static str> {
        let Protection { mode, is_exposed, refuses_dns_clients, .. } = self.protection;
        if mode.is_some() || !node.replicated().versions().predates_protected_mode() {
            None
        } else if is_exposed && self.allows_anonymous() {
            Some(FORMER_CLIENTS)
        } else if is_exposed && !self.etcd_needs_login() {
            Some(FORMER_ETCD_CLIENTS)
        } else {
            refuses_dns_clients.then_some(FORMER_DNS_CLIENTS)
        }
    }

    /// Whether anonymous clients have more access to the etcd keys than to the Redis keys, although
    /// `default` has no `etcdnologin` that asks for it.
    pub fn leaves_etcd_open(&self) -> bool {
        self.anonymous_access().account.is_some_and(|default| {
            default.user.etcd().needs_login().is_none() && default.user.has_wider_etcd_access()
        })
    }

    /// Takes the administration from a `default` user that needs no password, if the etcd keyspace
    /// is closed to it. Returns any other account unchanged.
    pub(super) fn confine(&self, account: Rc<Account>) -> Rc<Account> {
        if &*account.name != DEFAULT || !self.is_open(&account) {
            return account;
        }
        let etcd = match account.user.etcd().needs_login() {
            Some(true) => EtcdGrants::default(),
            _ if self.withholds_etcd_keys(&account) => account.etcd.clone(),
            _ => return account,
        };
        let user = account.user.clone().without_administration();
        Rc::new(Account { name: DEFAULT.into(), user, etcd, ..*account })
    }

    /// Whether there are etcd keys for which `default` has no rule, and another administrator.
    fn withholds_etcd_keys(&self, default: &Account) -> bool {
        self.has_etcd_data
            && ![EtcdUse::Read, EtcdUse::Write].into_iter().all(|it| default.etcd.permit_all(it))
            && self.iter().any(|(name, user)| name != DEFAULT && administers(user))
    }
}
