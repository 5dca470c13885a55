//! Reports the end of a machine's start, and its lasting problems.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::sync::Arc;
use std::time::Instant;

use kvorum_core::shards::is_complete;
use kvorum_protocol::shards::Status;
use kvorum_server::ServiceManager;

use crate::Error;
use crate::connection::Connection;
use crate::serve::failures::REMINDER;
use crate::serve::layout::Layout;
use crate::serve::processes::{Processes, Startup};
use crate::serve::spawn;

pub(super) struct Readiness {
    manager: ServiceManager,
    processes: Arc<Processes>,
    has_announced: bool,
    /// Whether this is a new or restored single machine whose groups do not serve yet.
    is_forming: bool,
    /// When each recent problem was logged.
    logged: BTreeMap<String, Instant>,
}

impl Readiness {
    pub fn new(manager: ServiceManager, processes: Arc<Processes>, is_forming: bool) -> Readiness {
        Readiness { manager, processes, has_announced: false, is_forming, logged: BTreeMap::new() }
    }

    pub fn has_served(&self) -> bool {
        self.has_announced
    }

    /// Whether the ready line waits for a member's start.
    pub fn is_starting(&self) -> bool {
        !self.has_announced && matches!(self.processes.startup(), Startup::Pending)
    }

    /// Prints the ready line once. It waits for the groups of a new single machine, but never for
    /// other machines.
    pub fn announce(
        &mut self,
        layout: &Layout,
        connection: Option<&Connection>,
    ) -> Result<(), Error> {
        self.is_forming =
            self.is_forming && self.logged.is_empty() && !has_formed(layout, connection);
        let has_changed = layout.record().is_some_and(|it| it.policy != layout.settings.policy);
        let is_unregistered = has_changed && layout.is_alone() && self.logged.is_empty();
        if let (false, Startup::Ready(listen)) =
            (self.has_announced || self.is_forming || is_unregistered, self.processes.startup())
        {
            let id = layout.state.id;
            self.has_announced = true;
            self.manager.ready(&format!("machine {id} is listening on {listen}"));
            // A parent that does not read standard output must not block the machine.
            spawn("kvorum-ready", move || {
                _ = writeln!(io::stdout(), "kvorum ready id={id} listen={listen}");
            })?;
        }
        Ok(())
    }

    /// Logs a problem. If no member runs, the machine waits for the operator.
    pub fn warn(&mut self, problem: String) {
        match self.processes.startup() {
            Startup::Idle | Startup::Failed(_) => self.wait_for_operator(problem),
            Startup::Pending | Startup::Ready(_) => self.log(problem),
        }
    }

    /// Ends the start without a ready line, because the operator acts after `systemctl start`.
    pub fn wait_for_operator(&mut self, problem: String) {
        self.manager.ready(&problem);
        self.processes.monitor.set_waiting(Some(problem.clone()));
        self.log(problem);
    }

    pub fn end_wait(&self) {
        self.processes.monitor.set_waiting(None);
    }

    fn log(&mut self, problem: String) {
        self.logged.retain(|_, at| at.elapsed() < REMINDER);
        // The cause after the colon varies with the server that was tried last.
        let subject = problem.split(": ").next().unwrap_or_default();
        self.logged.entry(subject.to_owned()).or_insert_with(|| {
            log::warn!("{problem}");
            Instant::now()
        });
    }
}

/// Whether all groups serve their slots, or the controller has reported why they do not.
fn has_formed(layout: &Layout, connection: Option<&Connection>) -> bool {
    let Some((placement, connection)) = layout.placement().zip(connection) else { return false };
    let is_joined = |root: &Status| root.map.iter().all(is_complete) && root.uninformed.is_empty();
    placement.problem.is_some()
        || placement.is_formed() && connection.root.report().is_ok_and(|it| is_joined(&it.status))
}
