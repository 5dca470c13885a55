//! Keeps a machine in line with the placement.
//!
//! After `startup`, each round reads the placement, checks this machine's `admission`, updates its
//! `registration`, and starts and deletes `members`. The members follow a saved copy of the
//! placement, so they also start while the root is down. `readiness` reports the outcome.

mod admission;
mod members;
mod readiness;
mod registration;
mod removal;
mod startup;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant};

use kvorum_config::MachineSettings;
use kvorum_placement::{Limits, Placement, Request};
use kvorum_protocol::NodeId;
use kvorum_protocol::shards::ROOT;
use kvorum_server::ServiceManager;

use super::archives::Sweeper;
use super::failures::{Failures, OUTAGE_DELAY};
use super::layout::Layout;
use super::processes::{Processes, Startup};
use crate::connection::{Connection, Stored};
use crate::directory::{self, OwnFiles, State};
use crate::{Error, Seeds};
use admission::{JoinDecision, admit, request_of_pod, size_refusal};
use readiness::Readiness;

pub use registration::VOTERS_DEFAULT;

/// The interval between two rounds: short for some time after a change, and long otherwise.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);
const BUSY_FOR: Duration = Duration::from_secs(3);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

struct Agent {
    layout: Layout,
    files: OwnFiles,
    processes: Arc<Processes>,
    readiness: Readiness,
    /// Starts a round of the controller, which connects to these seeds if it has to.
    controller: SyncSender<Seeds>,
    sweeper: Option<Sweeper>,
    /// Whether this start creates the root's member from `--member`.
    is_founding: bool,
    /// Whether this start adopts a node, and may lack other members of its host.
    is_adopting: bool,
    /// The node that was last started for each group; `None` while it is being stopped.
    started: BTreeMap<u32, Option<NodeId>>,
    /// Whether the last round has left a member for after the root's start.
    has_deferred: bool,
    /// Whether the machine has found itself in the placement since its start and its last outage.
    is_following: bool,
    failures: Failures,
    changed_at: Instant,
}

/// Runs until the machine stops.
pub(super) fn run(
    settings: MachineSettings,
    processes: Arc<Processes>,
    manager: ServiceManager,
    controller: SyncSender<Seeds>,
) -> Result<(), Error> {
    let (layout, files, is_founding) = startup::open(settings, &processes)?;
    let is_new = layout.is_alone() && layout.placement().is_none() && !layout.state.is_adopted;
    let readiness = Readiness::new(manager, Arc::clone(&processes), is_new);
    let is_adopting = layout.state.is_adopted && layout.placement().is_none();
    let (started, changed_at) = (BTreeMap::new(), Instant::now());
    Agent {
        sweeper: Sweeper::new(&layout.settings.base),
        layout,
        files,
        processes,
        readiness,
        controller,
        is_founding,
        is_adopting,
        started,
        has_deferred: false,
        is_following: false,
        failures: Failures::default(),
        changed_at,
    }
    .run()
}

impl Agent {
    fn run(mut self) -> Result<(), Error> {
        let (mut connection, mut read_at) = (None, Instant::now());
        loop {
            self.update_members(connection.as_ref());
            let is_busy = self.changed_at.elapsed() < BUSY_FOR;
            if !self.processes.wait(if is_busy { BUSY_INTERVAL } else { IDLE_INTERVAL }) {
                return Ok(());
            }
            if self.has_deferred {
                // The ready line must wait for those members too.
                self.update_members(connection.as_ref());
            }
            if !self.has_deferred {
                self.readiness.announce(&self.layout, connection.as_ref())?;
            }
            if is_busy && self.readiness.is_starting() {
                // A request to a root without a leader would delay the ready line.
                continue;
            }
            // After a failure, a new connection reads the credentials again, and tries all seeds.
            let connect = || {
                Connection::new(Seeds {
                    servers: self.layout.seeds(),
                    options: self.layout.access()?,
                })
            };
            let opened = connection.take().map_or_else(connect, Ok);
            match opened.and_then(|it| it.read().map(|stored| (it, stored))) {
                Ok((mut opened, stored)) => {
                    self.is_following &= read_at.elapsed() < OUTAGE_DELAY;
                    read_at = Instant::now();
                    connection = self.follow(&mut opened, stored)?.then_some(opened);
                }
                Err(error) => match self.processes.startup() {
                    // Without the root, no command can replace the members.
                    Startup::Failed(code) if !self.readiness.has_served() => {
                        return Err(Error::MemberExited(code));
                    }
                    _ if read_at.elapsed() < OUTAGE_DELAY => {}
                    _ => self.readiness.warn(format!(
                        "cannot read the placement until most machines run, with --groups and \
                         the same secret: {error}"
                    )),
                },
            }
        }
    }

    fn data(&self) -> &Path {
        &self.layout.settings.base.data
    }

    /// Takes over the stored placement. Returns whether to keep the connection.
    fn follow(&mut self, connection: &mut Connection, mut stored: Stored) -> Result<bool, Error> {
        // `update_members` reports an unreadable identity.
        let Ok(root) = directory::identity(self.data(), ROOT) else { return Ok(true) };
        match admit(&self.layout, root, self.is_founding, &stored) {
            JoinDecision::Exit(cause) => return Err(Error::Refused(cause)),
            JoinDecision::Removed => return Err(self.leave(connection, stored.required()?)),
            JoinDecision::Wait(mut cause) => {
                if let Some(request) = request_of_pod(&self.layout, root, &stored) {
                    self.is_founding = false;
                    if let Some(member) = root {
                        if self.stop(ROOT) {
                            // It may have acknowledged writes before a placement was saved.
                            if crate::set_aside::has_replicated(self.data(), ROOT, &member) {
                                crate::set_aside::keep(self.data(), ROOT, &member)?;
                            }
                            directory::delete(self.data(), ROOT)?;
                        }
                        return Ok(true);
                    }
                    match self.request(connection, &mut stored, &request) {
                        Ok(()) => return Ok(true),
                        Err(error) => cause = format!("this pod cannot join yet: {error}"),
                    }
                }
                self.readiness.wait_for_operator(cause);
                return Ok(false);
            }
            JoinDecision::Join => {
                let observed = self.failures.check("measure the store", connection.observe());
                let Some((placement, survey)) = observed else { return Ok(false) };
                let refusal = size_refusal(&self.layout, &Limits::new(&placement, &survey));
                refusal.map_or(Ok(()), |cause| Err(Error::Refused(cause)))?;
            }
            JoinDecision::Follow => {
                match self.old_copy().or_else(|| self.forgotten_member(connection)) {
                    Some(problem) => self.readiness.wait_for_operator(problem),
                    None => self.readiness.end_wait(),
                }
            }
        }
        let root = root.filter(|_| self.processes.is_ready(ROOT));
        if let Err(error) = self.register(connection, &mut stored, root) {
            let until = match error {
                Error::Refused(_) => "",
                _ => " until the leader of group 1 runs with --groups and the same secret",
            };
            self.readiness.warn(format!("cannot register this machine{until}: {error}"));
            return Ok(false);
        }
        if root.is_some_and(|it| stored.members.leader == Some(it.node))
            && let Some(options) = self.failures.check("plan for the store", self.layout.access())
        {
            // The channel is full while the controller is busy.
            _ = self.controller.try_send(Seeds { servers: self.layout.seeds(), options });
        }
        let State { id, token, .. } = self.layout.state;
        let is_own = |it: &Placement| it.machine(id).is_some_and(|it| it.token == Some(token));
        if let Some(placement) = stored.placement.filter(is_own) {
            placement.disagreement().into_iter().for_each(|problem| self.readiness.warn(problem));
            self.is_following = true;
            self.sweeper.iter_mut().for_each(|sweeper| sweeper.follow(connection, &placement));
            if let Err(error) = self.save(|state| state.follow(placement)) {
                self.readiness.warn(error.to_string());
            }
        }
        Ok(true)
    }

    /// Records a request, unless another party has changed the placement first.
    fn request(
        &mut self,
        connection: &mut Connection,
        stored: &mut Stored,
        request: &Request,
    ) -> Result<(), Error> {
        let (survey, _) = connection.survey(stored.required()?)?;
        let (placement, _) = request.check(stored.required()?, &survey).map_err(Error::Refused)?;
        if connection.replace(stored, placement)? {
            let verb = if matches!(request, Request::Add(_)) { "adding" } else { "replacing" };
            log::info!("the volume is empty; {verb} machine {}", self.layout.state.id);
            self.changed_at = Instant::now();
        }
        Ok(())
    }

    /// Changes the state once the change is durable.
    fn save(&mut self, change: impl FnOnce(&mut State)) -> Result<(), Error> {
        let mut state = self.layout.state.clone();
        change(&mut state);
        if state != self.layout.state {
            self.files.save(&state)?;
            let had_port = self.layout.first("cluster_listen").is_some();
            self.layout.state = state;
            self.changed_at = Instant::now();
            self.layout.publish(&self.processes.monitor);
            // A restored machine that is not in its --member learns its address only now.
            if !had_port && self.layout.first("cluster_listen").is_some() {
                self.processes.restart(ROOT);
            }
        }
        Ok(())
    }
}
