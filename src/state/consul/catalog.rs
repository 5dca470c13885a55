//! Registers and removes nodes, services and checks.

use kvorum_protocol::limits::{
    CONSUL, CONSUL_OUTPUT_BYTES_MAX, CONSUL_TAG_BYTES_MAX, CONSUL_TAGS_MAX, LEASES,
};
use kvorum_protocol::shards::ROOT;
use prost::Message;

use super::hosts::{resolve_check, resolve_service};
use super::{
    Action, Catalog, Change, Checked, INVALID, NOT_FOUND, Registration, Timer, Update, Writer,
    check_limit, check_names, copies,
};
use crate::store::Store;
use crate::store::registry::{
    Check, Kind, Link, Node, Probe, Registry, Service, Session, Status, default_node_name,
};

/// The check of an agent's node. It always passes, because kvorum does not monitor hosts.
pub const SERF_HEALTH: &str = "serfHealth";

/// The most [callers](Service::callers) of an instance.
const CALLERS_MAX: usize = 32;

/// Returns the id of the check that puts an instance, or without an id its node, into maintenance.
#[must_use]
pub fn maintenance_id(service: &str) -> String {
    match service {
        "" => "_node_maintenance".into(),
        id => format!("_service_maintenance:{id}"),
    }
}

fn maintenance_check(service: String, mut notes: String) -> Check {
    notes.truncate(notes.floor_char_boundary(CONSUL_OUTPUT_BYTES_MAX));
    let name = format!("{} Maintenance Mode", if service.is_empty() { "Node" } else { "Service" });
    Check { id: maintenance_id(&service), name, notes, service, ..Check::default() }
}

fn unknown(kind: &str, id: &str) -> String {
    format!("{NOT_FOUND} Unknown {kind} ID \"{id}\"")
}

/// Returns the time after which a check with this status removes its instance; 0 for never.
fn countdown_ms(check: &Check) -> u64 {
    if check.status() == Status::Critical { check.deregister_ms } else { 0 }
}

/// Whether a group has the catalog and the sessions. In a sharded store, only the root does.
#[must_use]
pub fn has_catalog(store: &Store) -> bool {
    store.slots.record().is_none_or(|it| it.map.own == ROOT)
}

impl Check {
    /// Whether it puts its instance or its node into maintenance.
    #[must_use]
    pub fn is_maintenance(&self) -> bool {
        self.id == maintenance_id(&self.service)
    }

    /// Whether its status is only stored, as after an import.
    #[must_use]
    pub fn is_frozen(&self) -> bool {
        self.ttl_ms == 0 && self.probe.is_none() && self.id != SERF_HEALTH && !self.is_maintenance()
    }

    /// Returns the part of an output that it stores.
    #[must_use]
    pub fn shorten<'o>(&self, output: &'o str) -> &'o str {
        let own = Some(self.output_bytes_max as usize).filter(|max| *max > 0);
        &output
            [..output.floor_char_boundary(own.unwrap_or(usize::MAX).min(CONSUL_OUTPUT_BYTES_MAX))]
    }
}

impl Node {
    /// Returns its check `serfHealth`.
    #[must_use]
    pub fn serf_health(&self) -> Check {
        Check {
            node: self.name.clone(),
            id: SERF_HEALTH.into(),
            name: "Serf Health Status".into(),
            status: Status::Passing.into(),
            output: "Agent alive and reachable".into(),
            ..Check::default()
        }
    }
}

impl Registry {
    /// Whether an instance has a [frozen](Check::is_frozen) check of its own.
    #[must_use]
    pub fn is_frozen(&self, service: &Service) -> bool {
        self.linked::<Check>(Link::ChecksOf(&service.node, &service.id)).any(|it| it.is_frozen())
    }

    /// Returns the encoded [`Catalog`].
    pub(crate) fn encode_catalog(&self) -> Vec<u8> {
        let mut checks: Vec<Check> = copies(self.all());
        for probe in checks.iter_mut().flat_map(|check| &mut check.probe) {
            *probe = Probe {
                is_http: probe.is_http,
                is_grpc: probe.is_grpc,
                interval_ms: probe.interval_ms,
                ..Probe::default()
            };
        }
        Catalog { nodes: copies(self.all()), services: copies(self.all()), checks }.encode_to_vec()
    }
}

impl Writer<'_, '_> {
    /// Returns the instance that a registration by a client of the node `own` continues.
    fn instance_for(&self, own: &str, registration: &Registration) -> Option<&Service> {
        let Registration { service, checks, caller, .. } = registration;
        let existing = match service {
            // Many hosts use the same id, so only its address shows that an instance is the same.
            Some(new) => self
                .registry()
                .find_service(own, &new.id)
                .filter(|old| !new.address.is_empty() && old.address == new.address),
            None => {
                resolve_service(self.keys.store, self.rules(), caller, &checks.first()?.service)
            }
        };
        existing.map(|it| it.record)
    }

    /// Selects the node of a registration, and validates and authorizes it.
    fn prepare(&self, own: &str, it: &mut Registration) -> Checked {
        if !it.caller.is_empty() {
            let old = self.instance_for(own, it);
            let (name, address) = (old.map_or(own, |old| &old.node).to_owned(), it.caller.clone());
            if let Some((new, old)) = it.service.as_mut().zip(old) {
                new.callers.clone_from(&old.callers);
                if name != own && !old.callers.contains(&address) {
                    new.callers.insert(0, address.clone());
                    new.callers.truncate(CALLERS_MAX);
                }
            }
            it.node = Node { name, address, is_agent: true, ..Node::default() };
        }
        if !self.rules().extends_consul {
            it.strip_extensions();
        }
        self.validate(it)?;
        self.authorize(&it.user, |author| author.may_register(it))
    }

    pub(super) fn register(&mut self, mut registration: Registration) -> Checked {
        let is_agent = !registration.caller.is_empty();
        let own = match is_agent {
            true => self.registry().agent_at(&registration.caller),
            false => registration.node.name.clone(),
        };
        self.prepare(&own, &mut registration)?;
        let Registration { mut node, service, mut checks, only_adds, .. } = registration;
        let (name, registry) = (node.name.clone(), self.registry());
        if only_adds {
            if service.as_ref().is_some_and(|it| registry.get::<Service>(&name, &it.id).is_some()) {
                return Ok(());
            }
            checks.retain(|it| registry.get::<Check>(&name, &it.id).is_none());
        }

        let old = registry.node(&name);
        if old.is_none() || !(is_agent || only_adds || registration.keeps_node) {
            node.is_agent |= old.is_some_and(|old| old.is_agent);
            self.put_node(node);
        }
        if let Some(service) = service {
            let old = self.registry().linked::<Check>(Link::ChecksOf(&name, &service.id));
            let drops_frozen = is_agent && self.rules().extends_consul;
            let is_kept = |old: &Check| {
                !(registration.replaces_checks || drops_frozen && old.is_frozen())
                    || old.is_maintenance()
                    || checks.iter().any(|it| it.id == old.id)
            };
            for check in copies(old.filter(|check| !is_kept(check))) {
                self.remove_check(&name, &check.id);
            }
            self.remove_tombstone::<Service>(&own, &service.id);
            self.put(Service { node: name.clone(), ..service });
        }
        for mut check in checks {
            // An application that registers again stays in service.
            if is_agent && let Some(old) = self.registry().get::<Check>(&name, &check.id) {
                check.status = old.status;
                // The output of an imported check states that it does not run.
                if old.ttl_ms > 0 || old.probe.is_some() {
                    check.output.clone_from(&old.output);
                }
            }
            self.remove_tombstone::<Check>(&own, &check.id);
            self.define_check(Check {
                node: name.clone(),
                owner: registration.user.clone(),
                ..check
            });
        }
        Ok(())
    }

    fn validate(&self, Registration { node, service, checks, .. }: &Registration) -> Checked {
        let names = service.iter().flat_map(|it| [&it.id, &it.name]).chain([&node.name]);
        check_names(names.chain(checks.iter().map(|it| &it.id)), checks.len())?;
        if let Some(Service { tags, .. }) = service {
            check_limit("the number of tags", tags.len(), CONSUL_TAGS_MAX)?;
            check_limit(
                "the length of all tags",
                tags.iter().map(String::len).sum(),
                CONSUL_TAG_BYTES_MAX,
            )?;
        }
        if self.keys.database != CONSUL && checks.iter().any(|it| it.probe.is_some()) {
            return Err("ERR register HTTP and TCP checks on the port of --consul-listen".into());
        }
        let is_known = |id: &String| {
            id.is_empty()
                || service.as_ref().is_some_and(|it| it.id == *id)
                || self.registry().get::<Service>(&node.name, id).is_some()
        };
        let orphan = checks.iter().find(|check| !is_known(&check.service));
        orphan.map_or(Ok(()), |check| Err(unknown("service", &check.service)))
    }

    fn put_node(&mut self, node: Node) {
        let check = node.is_agent.then(|| node.serf_health());
        self.put(node);
        check.into_iter().for_each(|check| self.define_check(check));
    }

    /// Moves the node of the clients at `address`, with all its records, to another name.
    fn rename_node(&mut self, old: &str, name: String, address: String) -> Checked {
        check_names([&name, &address], 0)?;
        let registry = self.registry();
        if name == old {
            return Ok(());
        } else if registry.all::<Node>().any(|it| it.name.eq_ignore_ascii_case(&name)) {
            return Err(format!("{INVALID} another node is named {name}; deregister it first"));
        } else if name.to_ascii_lowercase().starts_with(&default_node_name(""))
            && name != default_node_name(&address)
        {
            return Err(format!("{INVALID} {name} is the name of another address; choose another"));
        }
        let node = registry.node(old).map(|it| it.record.clone()).unwrap_or_default();
        let (services, checks) =
            (copies::<Service>(registry.on(old)), copies::<Check>(registry.on(old)));
        let links = checks.iter().map(|it| Link::SessionsWith(old, &it.id));
        let sessions = links.chain([Link::SessionsOn(old)]).flat_map(|it| registry.linked(it));
        for mut session in copies::<Session>(sessions) {
            let nodes = session.checks.iter_mut().map(|it| &mut it.node).chain([&mut session.node]);
            nodes.filter(|it| *it == old).for_each(|it| it.clone_from(&name));
            self.put(session);
        }
        self.remove_node(old);
        self.put_node(Node { name: name.clone(), address, is_agent: true, ..node });
        services.into_iter().for_each(|it| self.put(Service { node: name.clone(), ..it }));
        checks.into_iter().for_each(|it| self.define_check(Check { node: name.clone(), ..it }));
        self.remove_unused_node(&name);
        Ok(())
    }

    pub(super) fn update(&mut self, update: Update) -> Checked {
        let is_known = |it: &Action| *it != Action::NameNode || self.rules().extends_consul;
        let action = Action::try_from(update.action).ok().filter(is_known);
        let action = action.ok_or("ERR the action is unknown")?;
        let node = self.node_of(action, &update)?;
        self.authorize(&update.user, |author| author.may_update(action, &node, &update))?;
        let Update { caller, id, status, output, version, user, .. } = update;
        match action {
            Action::Renew | Action::Report => {
                let check = self
                    .registry()
                    .get::<Check>(&node, &id)
                    .ok_or_else(|| unknown("check", &id))?;
                if action == Action::Renew && check.ttl_ms == 0 {
                    return Err(format!(
                        "{NOT_FOUND} CheckID \"{id}\" does not have associated TTL; register it \
                         with one"
                    ));
                }
                if action == Action::Report && check.modified != version {
                    return Ok(());
                }
                // The first failure starts the deregistration of a check that has begun as
                // critical.
                let has_effect = (check.status, &check.output) != (status, &output)
                    || check.status() == Status::Critical;
                let changed = has_effect.then(|| Check { status, output, ..check.record.clone() });
                self.set_timer(Timer::Ttl, &Check::name_of(&node, &id), check.ttl_ms);
                changed.into_iter().for_each(|check| self.put_result(check));
                return Ok(());
            }
            Action::RemoveCheck => self.remove_check(&node, &id),
            Action::StartMaintenance => {
                let checks = vec![maintenance_check(id, output)];
                self.register(Registration {
                    caller,
                    checks,
                    user,
                    only_adds: true,
                    ..Registration::default()
                })?;
            }
            Action::EndMaintenance => self.remove_check(&node, &maintenance_id(&id)),
            Action::RemoveService => self.remove_service(&node, &id),
            Action::RemoveNode => self.remove_node(&node),
            Action::NameNode => self.rename_node(&node, id, caller)?,
        }
        self.remove_unused_node(&node);
        Ok(())
    }

    /// Returns the name of the node that an update applies to.
    fn node_of(&self, action: Action, Update { caller, node, id, .. }: &Update) -> Checked<String> {
        if caller.is_empty() {
            return check_names([node], 0).map(|()| node.clone());
        }
        let (store, own) = (&*self.keys.store, self.registry().agent_at(caller));
        match action {
            Action::RemoveNode | Action::StartMaintenance | Action::NameNode => Ok(own),
            Action::EndMaintenance if id.is_empty() => Ok(own),
            Action::EndMaintenance | Action::RemoveService => {
                let service = resolve_service(store, self.rules(), caller, id);
                Ok(service.ok_or_else(|| unknown("service", id))?.node.clone())
            }
            Action::Renew | Action::Report | Action::RemoveCheck => {
                let check =
                    resolve_check(store, self.rules(), caller, id).filter(|_| id != SERF_HEALTH);
                Ok(check.ok_or_else(|| unknown("check", id))?.node.clone())
            }
        }
    }

    /// Adds or replaces a check, and restarts its timers. A TTL check has not failed before its
    /// first result or its expiry, even if it is critical.
    fn define_check(&mut self, check: Check) {
        let name = Check::name_of(&check.node, &check.id);
        let countdown = if check.ttl_ms == 0 { countdown_ms(&check) } else { 0 };
        self.set_timer(Timer::Ttl, &name, check.ttl_ms);
        self.set_timer(Timer::Deregistration, &name, countdown);
        self.put_check(check);
    }

    /// Stores a result. The countdown to the deregistration continues while the results are
    /// critical.
    fn put_result(&mut self, check: Check) {
        let (name, countdown) = (Check::name_of(&check.node, &check.id), countdown_ms(&check));
        let timer = self.keys.store.item(LEASES, &Timer::Deregistration.key(&name));
        if countdown == 0 || timer.is_none() {
            self.set_timer(Timer::Deregistration, &name, countdown);
        }
        self.put_check(check);
    }

    /// Stores a check, and ends its sessions if it is critical.
    fn put_check(&mut self, mut check: Check) {
        check.output.truncate(check.shorten(&check.output).len());
        if check.status() == Status::Critical {
            self.end_sessions(Link::SessionsWith(&check.node, &check.id));
        }
        let old = self.registry().get::<Check>(&check.node, &check.id);
        let change = old
            .filter(|old| old.status() != check.status())
            .map(|_| Change::Status(check.node.clone(), check.id.clone(), check.status()));
        self.put(check);
        change.into_iter().for_each(|change| self.note(change));
    }

    pub(super) fn expire_check(&mut self, check: Check) {
        let output = match check.output.as_str() {
            last if last.is_empty() || last.starts_with("TTL expired") => "TTL expired".into(),
            last => format!("TTL expired (last output before timeout follows): {last}"),
        };
        self.put_result(Check { status: Status::Critical.into(), output, ..check });
    }

    fn remove_check(&mut self, node: &str, id: &str) {
        let name = Check::name_of(node, id);
        if self.registry().record(&name).is_some() {
            self.set_timer(Timer::Ttl, &name, 0);
            self.set_timer(Timer::Deregistration, &name, 0);
            self.end_sessions(Link::SessionsWith(node, id));
            self.remove(&name);
            self.put_tombstone::<Check>(node, id, Link::ChecksWithId(id));
        }
    }

    pub(super) fn remove_service(&mut self, node: &str, id: &str) {
        if self.registry().get::<Service>(node, id).is_some() {
            for check in copies::<Check>(self.registry().linked(Link::ChecksOf(node, id))) {
                self.remove_check(node, &check.id);
            }
            self.remove(&Service::name_of(node, id));
            self.put_tombstone::<Service>(node, id, Link::ServicesWithId(id));
        }
    }

    fn remove_node(&mut self, node: &str) {
        for service in copies::<Service>(self.registry().on(node)) {
            self.remove_service(node, &service.id);
        }
        for check in copies::<Check>(self.registry().on(node)) {
            self.remove_check(node, &check.id);
        }
        self.end_sessions(Link::SessionsOn(node));
        self.remove(&Node::name_of(node, ""));
    }

    /// Removes a node that only its registrations have created, after the last of them. Its
    /// sessions stay. Otherwise the addresses of past containers would fill the catalog.
    pub(super) fn remove_unused_node(&mut self, name: &str) {
        let registry = self.registry();
        let is_implicit = |it: &Node| {
            it.is_agent && it.meta.is_empty() && it.name == default_node_name(&it.address)
        };
        let is_implied =
            |it: &Check| it.id == SERF_HEALTH && it.ttl_ms == 0 && it.deregister_ms == 0;
        if registry.node(name).is_some_and(|node| is_implicit(&node))
            && registry.on::<Service>(name).next().is_none()
            && registry.on::<Check>(name).all(|check| is_implied(&check))
        {
            self.remove(&Check::name_of(name, SERF_HEALTH));
            self.remove(&Node::name_of(name, ""));
        }
    }

    fn end_sessions(&mut self, link: Link<'_>) {
        for session in copies::<Session>(self.registry().linked(link)) {
            self.end_session(&session);
        }
    }
}
