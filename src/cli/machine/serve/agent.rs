//! Registers a machine in the placement, and runs the members that the placement assigns to it.
//!
//! The agent works from its saved copy of the placement, so the members start while the root is
//! down. It saves an assignment before the member has data, and deletes data only if one placement
//! has assigned it and a later one of the same store has dropped it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant};

use kvorum_client::Options;
use kvorum_placement::{self as placement, Goal, Group, Machine, Member, Placement, Stage};
use kvorum_protocol::shards::ROOT;
use kvorum_protocol::{NodeId, Role};
use kvorum_server::ServiceManager;
use kvorum_server::config::{Evict, MachineSettings};

use super::directory::{self, OwnFiles, State};
use super::layout::{Layout, Origin, lowered};
use super::processes::{Processes, Startup};
use super::{access, spawn};
use crate::Error;
use crate::machine::connection::{Connection, Stored};
use crate::servers::ClientFlags;

/// The interval between two rounds: short for some time after a change, and long otherwise.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);
const BUSY_FOR: Duration = Duration::from_secs(3);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// The time for which an empty machine looks for its store before it starts a new one.
const SEARCH_MAX: Duration = Duration::from_millis(700);

/// The root may be unreachable for this long without a warning, as in an election.
const OUTAGE_DELAY: Duration = Duration::from_secs(5);

/// The interval at which a lasting problem is logged again.
const REMINDER: Duration = Duration::from_secs(60);

/// The number of voters if neither the settings nor an existing cluster have one.
pub(crate) const VOTERS_DEFAULT: usize = 3;

pub(super) struct Agent {
    layout: Layout,
    data: PathBuf,
    files: OwnFiles,
    processes: Arc<Processes>,
    manager: ServiceManager,
    /// Starts a round of the controller, which connects with these flags if it has to.
    controller: SyncSender<ClientFlags>,
    connection: Option<Connection>,
    /// Whether the machine has started without data.
    was_blank: bool,
    /// Whether a root member without data may start from `--member`; `None` before the search.
    may_found: Option<bool>,
    is_ready: bool,
    changed_at: Instant,
    read_at: Instant,
    /// When each recent problem was logged.
    logged: BTreeMap<String, Instant>,
}

impl Agent {
    /// Checks the settings against the data directory, and changes nothing unless they fit.
    pub fn start(
        settings: MachineSettings,
        processes: Arc<Processes>,
        manager: ServiceManager,
        controller: SyncSender<ClientFlags>,
    ) -> Result<Agent, Error> {
        let (data, id) = (settings.base.data.clone(), u32::from(settings.base.id.0));
        let root = directory::identity(&data, ROOT)?;
        let saved =
            directory::read_state(&data)?.filter(|it| root.is_some() || it.placement.is_some());
        // After the deletion of a damaged state, the same settings must start again.
        let is_recreated = directory::is_machine(&data) && settings.base.cluster_port.is_none();
        let state = saved.clone().unwrap_or_else(|| State {
            id: root
                .map(|it| it.node.0)
                .filter(|it| *it < placement::SPARE_IDS_START)
                .map_or(id, u32::from),
            is_adopted: root.is_some(),
            began_sharded: (root.is_none() || is_recreated) && settings.policy.groups > 1,
            placement: None,
        });
        if state.id != id {
            return Err(Error::Refused(format!(
                "{} has the data of machine {}, but --id is {id}; correct --id or --data",
                data.display(),
                state.id
            )));
        }
        let was_blank = root.is_none() && saved.is_none();
        let mut layout = Layout { settings, state };
        layout.refusal(was_blank).map_or(Ok(()), |cause| Err(Error::Refused(cause)))?;
        layout.check_ports()?;
        if let Some(secret_file) = &layout.settings.secret_file {
            access(&layout.settings.base, secret_file)?;
        }
        layout.publish(&processes.monitor);
        if let Some(address) = &layout.settings.base.http_listen {
            layout.settings.values.insert("http_listen", vec![processes.monitor.open(address)?]);
        }
        let files = OwnFiles::open(&data)?;
        if layout.settings.secret_file.is_none() {
            files.generate_secret()?;
        }
        if saved.is_none() {
            files.save(&layout.state)?;
        }
        processes.memory.set_reserve(layout.needs_memory_reserve());
        let must_search = was_blank && layout.is_founder() && !layout.is_alone();
        Ok(Agent {
            may_found: (!must_search).then(|| was_blank && layout.is_founder()),
            layout,
            data,
            files,
            processes,
            manager,
            controller,
            connection: None,
            was_blank,
            is_ready: false,
            changed_at: Instant::now(),
            read_at: Instant::now(),
            logged: BTreeMap::new(),
        })
    }

    /// Runs until the machine stops.
    pub fn run(mut self) -> Result<(), Error> {
        loop {
            self.start_members();
            let is_busy = self.changed_at.elapsed() < BUSY_FOR
                || !self.is_ready && self.may_found == Some(true);
            if !self.processes.wait(if is_busy { BUSY_INTERVAL } else { IDLE_INTERVAL }) {
                return Ok(());
            }
            self.announce()?;
            match self.read() {
                Ok((connection, stored)) => {
                    self.read_at = Instant::now();
                    self.check_store(&stored)?;
                    if let Err(error) = self.follow(&connection, stored) {
                        self.warn(error.to_string());
                    }
                    self.connection = Some(connection);
                }
                Err(error) => {
                    self.may_found.get_or_insert(true);
                    if self.read_at.elapsed() >= OUTAGE_DELAY {
                        self.warn_of_outage(&error);
                    }
                }
            }
            // The placement may have replaced the members that have failed.
            if let (false, Startup::Failed(code)) = (self.is_ready, self.processes.startup()) {
                return Err(Error::Exited(code));
            }
        }
    }

    fn warn(&mut self, problem: String) {
        self.logged.retain(|_, at| at.elapsed() < REMINDER);
        self.logged.entry(problem).or_insert_with_key(|problem| {
            log::warn!("{problem}");
            Instant::now()
        });
    }

    /// Logs why the machine has no members. The operator acts after `systemctl start` has returned.
    fn wait_for_operator(&mut self, problem: String) {
        self.manager.ready(&problem);
        self.processes.monitor.set_waiting(Some(problem.clone()));
        self.warn(problem);
    }

    fn warn_of_outage(&mut self, error: &Error) {
        let problem = format!(
            "cannot read the placement: {error}; check that the other machines run, with --groups \
             and the same secret"
        );
        if self.was_blank && !self.is_ready {
            self.wait_for_operator(problem)
        } else {
            self.warn(problem)
        }
    }

    /// Prints the ready line once. It never waits for other machines.
    fn announce(&mut self) -> Result<(), Error> {
        let is_formed =
            self.layout.placement().is_some_and(|it| it.is_formed() || it.problem.is_some());
        let awaits_groups =
            self.was_blank && self.layout.is_alone() && self.logged.is_empty() && !is_formed;
        if let (false, Startup::Ready(listen)) =
            (self.is_ready || awaits_groups, self.processes.startup())
        {
            let id = self.layout.state.id;
            self.is_ready = true;
            self.manager.ready(&format!("machine {id} is listening on {listen}"));
            // A parent that does not read standard output must not block the machine.
            spawn("kvorum-ready", move || {
                _ = writeln!(io::stdout(), "kvorum ready id={id} listen={listen}");
            })?;
        }
        Ok(())
    }

    /// Reads the placement. After a failure, the next connection reads the credentials again.
    fn read(&mut self) -> Result<(Connection, Stored), Error> {
        let is_search = |it: &Connection| u128::from(it.flags.timeout_ms) == SEARCH_MAX.as_millis();
        let connection = match self.connection.take().filter(|it| !is_search(it)) {
            Some(connection) => connection,
            None => {
                let options = access(&self.layout.settings.base, &self.layout.secret_file())?;
                let is_urgent =
                    self.may_found.is_none() || !self.is_ready && self.read_at.elapsed() < BUSY_FOR;
                let timeout = if is_urgent { SEARCH_MAX } else { options.timeout };
                Connection::new(self.layout.seeds(), Options { timeout, ..options })?
            }
        };
        connection.read().map(|stored| (connection, stored))
    }

    /// Fails if the store has no use for this machine.
    fn check_store(&self, stored: &Stored) -> Result<(), Error> {
        let (id, groups) = (self.layout.state.id, self.layout.settings.policy.groups);
        let Some(placement) = &stored.placement else { return Ok(()) };
        if placement.removed.contains(&id)
            && self.layout.placement().is_some_and(|it| it.id == placement.id)
        {
            return Err(Error::Refused(format!(
                "machine {id} was removed from its store; to use it again, empty {} and run \
                 `kvorum machine add`",
                self.data.display()
            )));
        }
        match placement
            .policy
            .as_ref()
            .filter(|_| self.was_blank && self.layout.placement().is_none())
        {
            Some(policy) if groups < policy.groups => {
                Err(Error::Refused(lowered(groups, policy.groups)))
            }
            _ => Ok(()),
        }
    }

    /// Takes over the stored placement, after adding this machine's own facts to it.
    fn follow(&mut self, connection: &Connection, mut stored: Stored) -> Result<(), Error> {
        let (id, root) = (self.layout.state.id, directory::identity(&self.data, ROOT)?);
        let record = stored.placement.as_ref().and_then(|it| it.machine(id));
        let is_listed = stored.members.members.get(self.layout.settings.base.id).is_some();
        let may_found = *self.may_found.get_or_insert(record.is_none() && is_listed);
        let is_continued = |saved: &Placement| {
            stored
                .placement
                .as_ref()
                .is_some_and(|it| it.id == saved.id && it.version >= saved.version)
        };
        let data = self.data.display();
        let problem = if !self.layout.placement().is_none_or(is_continued)
            || root.is_some_and(|it| Some(it.cluster) != stored.members.cluster)
        {
            Some(format!(
                "the servers belong to another store than {data}, or run on older data; check \
                 --data, --member and --join"
            ))
        } else if self.layout.placement().is_none()
            && record
                .and_then(|it| it.directory)
                .is_some_and(|it| Some(it) != root.map(|it| it.incarnation))
        {
            Some(format!(
                "machine {id} has had other data than {data} holds; check --id and --data, or run \
                 `kvorum machine replace {id}` if that data is lost"
            ))
        } else {
            (record.is_none() && root.is_none() && !may_found).then(|| {
                let add = format!("kvorum machine add {id}=CLIENT/PEER");
                format!("machine {id} is not in the store yet; run `{add}`")
            })
        };
        if let Some(problem) = problem {
            self.wait_for_operator(problem);
            return Ok(());
        }
        self.processes.monitor.set_waiting(None);
        let root = root.filter(|_| self.processes.is_ready(ROOT));
        if let Some(mut placement) =
            root.and_then(|it| self.registered(&stored, it.node, it.incarnation))
        {
            self.adopt_members(connection, &mut placement);
            // A lost race or an election only postpones the registration.
            if !connection.replace(&mut stored, placement).unwrap_or(false) {
                self.changed_at = Instant::now();
            }
        }
        if root.is_some_and(|it| stored.members.leader == Some(it.node)) {
            let options = access(&self.layout.settings.base, &self.layout.secret_file())?;
            // The channel is full while the controller is busy.
            _ = self.controller.try_send(ClientFlags::new(self.layout.seeds(), options));
        }
        let Some(placement) = stored.placement.filter(|it| it.machine(id).is_some()) else {
            return Ok(());
        };
        placement.disagreement().into_iter().for_each(|problem| self.warn(problem));
        if self.layout.placement() != Some(&placement) {
            self.changed_at = Instant::now();
            if self.delete_members(&placement)? {
                let state = State { placement: Some(placement), ..self.layout.state.clone() };
                self.files.save(&state)?;
                let had_port = self.layout.first("cluster_listen").is_some();
                self.layout.state = state;
                // A machine that is not in its --member learns its address only now.
                if !had_port && self.layout.first("cluster_listen").is_some() {
                    self.processes.restart(ROOT);
                }
                self.processes.memory.set_reserve(self.layout.needs_memory_reserve());
                self.layout.publish(&self.processes.monitor);
            }
        }
        Ok(())
    }

    /// Returns the placement with this machine's settings, if `node` is its member of the root.
    fn registered(&self, stored: &Stored, node: NodeId, incarnation: u64) -> Option<Placement> {
        let Layout { settings: MachineSettings { base, policy, zone, .. }, state } = &self.layout;
        let (members, cluster) = (&stored.members.members, stored.members.cluster?);
        let (id, entry) = (state.id, members.get(node)?.clone());
        let mut placement = stored.placement.clone().unwrap_or_else(|| {
            let kept =
                if state.is_adopted || policy.groups == 1 { members.voters().count() } else { 0 };
            let voters = kept.max(VOTERS_DEFAULT).try_into().expect("voters are few");
            Placement::new(rand::random(), cluster.0, voters)
        });
        let record = placement.machine(id).cloned();
        match placement.root().member(node) {
            Some(member) if member.machine == id && member.goal() != Goal::Leaving => {}
            None if record.is_none() && !placement.removed.contains(&id) => {
                let goal = if entry.role == Role::Voter { Goal::Voter } else { Goal::Learner };
                placement.groups[0].members.push(Member::new(node, id, goal, Stage::Started));
            }
            _ => return None,
        }
        placement.put_machine(Machine {
            id,
            client: entry.client,
            peer: entry.peer,
            zone: zone.clone(),
            directory: Some(incarnation),
            policy: policy.clone(),
            capacity: self.processes.memory.limit().filter(|_| base.evict == Evict::None),
            ..record.unwrap_or_default()
        });
        Some(placement)
    }

    /// Assigns to this machine the members that the operator or a restore has put into its
    /// directory, if they belong to this store.
    fn adopt_members(&mut self, connection: &Connection, placement: &mut Placement) {
        let id = self.layout.state.id;
        for number in directory::groups(&self.data) {
            let is_known = |placement: &Placement| {
                placement
                    .group(number)
                    .is_some_and(|it| it.members.is_empty() || it.on(id).is_some())
            };
            if is_known(placement)
                || self.layout.placement().is_some_and(is_known)
                || !self.processes.is_ready(number)
            {
                continue;
            }
            let report = |group| {
                let address = placement::address_in_range(&placement.machine(id)?.client, group);
                connection.root.report_of(&address).ok()?.status.map
            };
            let (Some(root), Some(own), Ok(Some(identity))) =
                (report(ROOT), report(number), directory::identity(&self.data, number))
            else {
                continue;
            };
            let cluster = Some(identity.cluster.0);
            let group = placement.group(number).cloned();
            let mut group = group.unwrap_or(Group { number, cluster, ..Group::default() });
            if (own.store, own.own, cluster) == (root.store, number, group.cluster)
                && group.member(identity.node).is_none()
            {
                group.members.push(Member::new(identity.node, id, Goal::Voter, Stage::Started));
                placement.put_group(group);
            } else {
                self.warn(format!(
                    "{} is no member of group {number} of this store; stop the machine, and move \
                     that directory away",
                    directory::of_group(&self.data, number).display()
                ));
            }
        }
    }

    /// Stops and deletes the members that `next` has dropped. Returns false while one still runs.
    fn delete_members(&self, next: &Placement) -> Result<bool, Error> {
        let id = self.layout.state.id;
        let is_leaving = next.machine(id).is_some_and(|it| it.state() == placement::State::Leaving);
        for (group, member) in self.layout.placement().iter().flat_map(|it| it.members_on(id)) {
            let (number, node) = (group.number, member.id());
            let successor = next.group(number).filter(|it| it.created == group.created);
            if successor.and_then(|it| it.on(id)).is_some_and(|it| it.id() == node) {
                continue;
            }
            if !self.processes.remove(number) {
                return Ok(false);
            }
            let is_checked = directory::identity(&self.data, number)?.is_some_and(|it| {
                it.node == node && group.cluster.is_none_or(|cluster| cluster == it.cluster.0)
            });
            if successor.is_some_and(|it| it.members.is_empty()) {
                // The data of an abandoned group may be the last copy.
                let path = directory::of_group(&self.data, number);
                log::info!(
                    "group {number} has left the store; {} is no longer used",
                    path.display()
                );
            } else if is_checked && !(number == ROOT && is_leaving) {
                directory::delete(&self.data, number)?;
                log::info!("deleted the data of node {node}, which has left group {number}");
            }
        }
        Ok(true)
    }

    /// Starts the members that have data or an assignment, and are not running.
    fn start_members(&mut self) {
        let placement = self.layout.placement().into_iter();
        let assigned =
            placement.flat_map(|it| it.members_on(self.layout.state.id)).map(|it| it.0.number);
        let groups: BTreeSet<u32> =
            assigned.chain([ROOT]).chain(directory::groups(&self.data)).collect();
        for group in groups {
            if self.processes.is_due(group)
                && let Err(error) = self.start_member(group)
            {
                self.warn(error.to_string());
            }
        }
    }

    fn start_member(&mut self, number: u32) -> Result<(), Error> {
        let placed = self.layout.placement().and_then(|it| Some((it, it.group(number)?)));
        let has_ports = number == ROOT || self.layout.first("advertise").is_some();
        if !has_ports || placed.is_some_and(|(_, group)| group.members.is_empty()) {
            return Ok(());
        }
        let member = placed.and_then(|(_, group)| group.on(self.layout.state.id)).copied();
        let servers =
            placed.map(|(placement, group)| placement.addresses(group)).unwrap_or_default();
        let cluster = placed.and_then(|(_, group)| group.cluster);
        let path = directory::of_group(&self.data, number).display().to_string();
        let rebuild = |node: NodeId| match servers.len() {
            ..=1 => "restore the store from a backup".to_owned(),
            _ => format!(
                "rebuild it with `kvorum member remove {node} --servers {}`",
                servers.join(",")
            ),
        };
        let (node, origin) = match (directory::identity(&self.data, number)?, member) {
            (Some(found), Some(member))
                if found.node != member.id() || cluster.is_some_and(|it| it != found.cluster.0) =>
            {
                return Err(Error::Shard(format!(
                    "{path} does not have node {} of group {number} of this store; check --data, \
                     or move those files away",
                    member.id()
                )));
            }
            (Some(found), _) => (found.node, Origin::Data),
            (None, None) if number == ROOT && placed.is_none() && self.may_found == Some(true) => {
                (self.layout.settings.base.id, Origin::Founder)
            }
            (None, None) => return Ok(()),
            (None, Some(member)) => match (member.goal(), member.stage()) {
                (Goal::Leaving, _) | (_, Stage::Planned) => return Ok(()),
                (_, Stage::Founding) => (member.id(), Origin::Founder),
                (_, Stage::Added) => (member.id(), Origin::Join(servers.clone())),
                (_, Stage::Started) => {
                    return Err(Error::Shard(format!(
                        "{path} has lost the member of group {number}; put its files back, or {}",
                        rebuild(member.id())
                    )));
                }
            },
        };
        if self.processes.keeps_failing(number) {
            let remedy = rebuild(node);
            self.warn(format!(
                "the member of group {number} keeps failing; if {path} is damaged, {remedy}"
            ));
        }
        self.processes.start(number, self.layout.flags(number, node, origin))
    }
}
