//! Checks the effects of a write that its command does not show: the services that it changes, and
//! the sessions that it can end.
//!
//! A session that depends on a check trusts the user that has registered the check. Otherwise any
//! user could attach a session to an instance, and so keep its owner from removing it.

use kvorum_commands::acl::{DEFAULT, User};
use kvorum_commands::consul::{Operation, Verb};
use kvorum_commands::keyspace::Permissions as _;
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::USERS;
use kvorum_protocol::resp::Args;

use super::{Action, Checked, Registration, SERF_HEALTH, Update};
use crate::metadata::StateMetadata;
use crate::store::Store;
use crate::store::registry::{
    Check, Link, Lock, Node, Service, Session, Status, default_node_name,
};

/// The user of a write, with the state that the write is checked against.
pub struct Author<'a> {
    store: &'a Store,
    metadata: &'a StateMetadata,
    name: &'a str,
    user: User,
}

impl<'a> Author<'a> {
    /// Finds a user.
    ///
    /// # Errors
    /// The text of an error reply, if it does not exist.
    pub fn new(store: &'a Store, metadata: &'a StateMetadata, name: &'a str) -> Checked<Self> {
        let stored = store.item(USERS, name.as_bytes()).map(|it| User::parse(it.value()));
        // Only the initial `default` user is not stored.
        let user = stored.or_else(|| (name == DEFAULT).then(User::unrestricted));
        Ok(Author { store, metadata, name, user: user.ok_or("NOPERM the user has been deleted")? })
    }

    /// Checks that the user may end or renew a session: its own, or one whose keys it may write.
    /// That includes keys that the owner could still acquire, because any user can attach a key.
    ///
    /// # Errors
    /// The text of an error reply.
    pub fn may_control(&self, session: &Session) -> Checked {
        if session.owner == self.name {
            return Ok(());
        }
        let locks = self.store.registry.linked::<Lock>(Link::LocksOf(&session.id));
        let mut held = locks.filter_map(|it| Some((it.record, it.item(self.store)?)));
        if let Ok(owner) = Author::new(self.store, self.metadata, &session.owner)
            && !(self.user.writes_all_keys_of(&owner.user) || self.user.is_administrator())
        {
            return Err("NOPERM the session belongs to another user".into());
        }
        held.try_for_each(|(lock, item)| {
            let database = self.metadata.database_at(item.database()).unwrap_or(0);
            let unlock =
                Operation { verb: Verb::Unlock, key: (&lock.key).into(), ..Operation::default() };
            let call = Operation::encode_all(database, &[unlock]);
            let permitted = self.user.permits(Args::new().load(Call::written(&call)), database);
            permitted.or(Err("NOPERM the session holds a key that this user may not write".into()))
        })
    }

    /// Checks a registration on its node.
    pub(super) fn may_register(&self, it: &Registration) -> Checked {
        let (node, old) = (&it.node.name, self.store.registry.node(&it.node.name));
        let is_kept = |old: &Node| it.keeps_node || !old.is_agent && *old == it.node;
        if it.caller.is_empty() && !old.is_some_and(|old| is_kept(&old)) {
            self.may_change_node(node)?;
        }
        if let Some(service) = &it.service {
            self.has_service(&service.name)?;
            self.may_change_instance(node, &service.id)?;
        }
        it.checks.iter().try_for_each(|check| {
            self.may_change_instance(node, &check.service)?;
            self.may_change_check(node, &check.id)
        })
    }

    /// Checks an update on a node.
    pub(super) fn may_update(&self, action: Action, node: &str, update: &Update) -> Checked {
        let (registry, id) = (&self.store.registry, &update.id);
        match action {
            // A heartbeat ends no session.
            Action::Renew if update.status() != Status::Critical => {
                let check = registry.get::<Check>(node, id);
                check.map_or(Ok(()), |check| self.has_instance(node, &check.service))
            }
            Action::Renew | Action::Report | Action::RemoveCheck => self.may_change_check(node, id),
            Action::RemoveService => self.may_change_instance(node, id),
            Action::StartMaintenance | Action::EndMaintenance => self.has_instance(node, id),
            Action::NameNode => self.has_all_services(node),
            Action::RemoveNode => {
                self.may_change_node(node)?;
                registry.on::<Check>(node).try_for_each(|it| self.may_fail(node, &it.id))?;
                self.may_end(Link::SessionsOn(node))
            }
        }
    }

    fn has_service(&self, name: &str) -> Checked {
        let refusal = || format!("NOPERM user {} needs the ACL rule service~{name}", self.name);
        if self.user.has_service(name) { Ok(()) } else { Err(refusal()) }
    }

    fn has_all_services(&self, node: &str) -> Checked {
        if self.user.has_all_services() {
            return Ok(());
        }
        let user = self.name;
        Err(format!(
            "NOPERM user {user} is limited to some services, and this affects all of {node}"
        ))
    }

    /// Checks the name of an instance. An empty id stands for the whole node.
    fn has_instance(&self, node: &str, id: &str) -> Checked {
        match self.store.registry.get::<Service>(node, id) {
            Some(service) => self.has_service(&service.name),
            None if id.is_empty() => self.may_change_node(node),
            None => Ok(()),
        }
    }

    /// A node's address and checks apply to all its instances. The node of a host can get any
    /// instance later.
    fn may_change_node(&self, node: &str) -> Checked {
        let registry = &self.store.registry;
        // DNS ignores case, so a node with such a name would add its address to the other one.
        let has_twin = || {
            registry.all::<Node>().any(|it| it.name != node && it.name.eq_ignore_ascii_case(node))
        };
        if self.user.has_all_services()
            || has_twin()
            || node.to_ascii_lowercase().starts_with(&default_node_name(""))
            || registry.node(node).is_some_and(|it| it.is_agent)
        {
            return self.has_all_services(node);
        }
        registry.on::<Service>(node).try_for_each(|it| self.has_service(&it.name))
    }

    /// Any check of an instance can deregister it, and so remove its other checks.
    fn may_change_instance(&self, node: &str, id: &str) -> Checked {
        self.has_instance(node, id)?;
        let checks = self.store.registry.linked::<Check>(Link::ChecksOf(node, id));
        checks.filter(|_| !id.is_empty()).try_for_each(|check| self.may_fail(node, &check.id))
    }

    fn may_change_check(&self, node: &str, id: &str) -> Checked {
        if id == SERF_HEALTH {
            self.may_change_node(node)?;
        }
        let check = self.store.registry.get::<Check>(node, id);
        check.map_or(Ok(()), |check| self.may_change_instance(node, &check.service))?;
        self.may_fail(node, id)
    }

    fn may_fail(&self, node: &str, id: &str) -> Checked {
        match self.store.registry.get::<Check>(node, id) {
            // Every session depends on `serfHealth` by default.
            Some(check) if check.owner == self.name && id != SERF_HEALTH => Ok(()),
            _ => self.may_end(Link::SessionsWith(node, id)),
        }
    }

    fn may_end(&self, sessions: Link<'_>) -> Checked {
        self.store.registry.linked::<Session>(sessions).try_for_each(|it| self.may_control(&it))
    }
}
