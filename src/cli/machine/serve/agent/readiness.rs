//! Reports the end of a machine's start, and its lasting problems.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_server::ServiceManager;

use crate::Error;
use crate::machine::serve::layout::Layout;
use crate::machine::serve::processes::{Processes, Startup};
use crate::machine::serve::spawn;

/// The interval at which a lasting problem is logged again.
const REMINDER: Duration = Duration::from_secs(60);

pub(super) struct Readiness {
    manager: ServiceManager,
    processes: Arc<Processes>,
    has_announced: bool,
    /// When each recent problem was logged.
    logged: BTreeMap<String, Instant>,
}

impl Readiness {
    pub fn new(manager: ServiceManager, processes: Arc<Processes>) -> Readiness {
        Readiness { manager, processes, has_announced: false, logged: BTreeMap::new() }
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
    pub fn announce(&mut self, layout: &Layout, is_founding: bool) -> Result<(), Error> {
        let has_ended = layout.placement().is_some_and(|it| it.is_formed() || it.problem.is_some());
        let is_forming = is_founding && layout.is_alone() && !has_ended && self.logged.is_empty();
        if let (false, Startup::Ready(listen)) =
            (self.has_announced || is_forming, self.processes.startup())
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
