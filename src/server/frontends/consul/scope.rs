//! The state that a request uses, and the checks that all requests have in common.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use kvorum_commands::AuditClass;
use kvorum_commands::acl::{Denial, Reason};
use kvorum_consul::{Action, Context, Request, Response, Route, Settings, Waits};
use kvorum_core::Instant;
use kvorum_protocol::{Command, Op};

use super::cache::Cache;
use super::queue::Queue;
use crate::service::{Access, Client, Host, Pause, free_later, response_bytes_max};

/// The interval at which a request checks a condition that wakes no connection.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The state that all connections share.
pub struct Shared {
    pub settings: Settings,
    /// Whether the database in `settings` is known.
    pub has_database: bool,
    pub queue: Queue,
    pub waits: Waits,
    pub cache: Cache,
    /// The long body for the connection that is being served.
    pub pieces: Vec<Bytes>,
    /// The number of blocking queries that wait.
    pub blocked: usize,
    /// The number of responses, by method, route and status.
    pub responses: BTreeMap<(&'static str, &'static str, u16), u64>,
    /// The statuses of the failures that were logged since the last sweep.
    pub logged_statuses: BTreeSet<u16>,
    /// Whether the node is shutting down.
    pub is_draining: bool,
    /// Whether the node [is evacuating](kvorum_core::Health::is_evacuating).
    pub is_evacuating: bool,
}

/// The state of a request after it has advanced.
pub enum Step {
    Done(Response),
    /// It waits until its connection is woken, but no longer than this.
    Wait(Pause, Instant),
}

/// Everything that a request uses while it advances.
pub struct Scope<'a, 'h, 'c> {
    pub host: &'a mut Host<'h>,
    pub client: &'a Client<'c>,
    pub shared: &'a mut Shared,
    pub route: &'static Route,
    pub request: &'a Request,
    pub access: &'a Access,
    pub caller: IpAddr,
}

impl Scope<'_, '_, '_> {
    pub fn context(&self) -> Context<'_> {
        let node = self.host.node();
        Context {
            request: self.request,
            caller: self.caller,
            user: self.access.user(),
            rules: self.access.rules().filter(|_| self.access.is_restricted),
            settings: &self.shared.settings,
            state: node.state(),
            members: node.members(),
            leader: node.leader(),
            random: rand::random,
            response_bytes_max: response_bytes_max(self.host.output_usage().1),
            free: free_later,
        }
    }

    /// Requires the database that most Consul ports serve. In two databases, a lock would have two
    /// holders.
    pub fn check_database(&self) -> Result<(), Response> {
        if !self.shared.has_database {
            let cause = match self.host.node().leader() {
                Some(_) => {
                    "no database is reserved for Consul's keys yet; try again, or set \
                            --consul-database if none from 1 to 14 is unused"
                }
                None => "No cluster leader",
            };
            return Err(Response::text(500, cause));
        }
        if self.host.has_other_consul_database() {
            let own = self.shared.settings.database;
            let cause = format!(
                "other nodes do not have --consul-database {own}; use the same value on all nodes"
            );
            return Err(Response::text(500, cause));
        }
        Ok(())
    }

    /// Whether the applied users permit an action.
    pub fn permits(&self, action: &Action) -> bool {
        denied_request(self.access, self.shared.settings.database, action).is_none()
    }

    pub fn authorize(&mut self, action: &Action) -> Result<(), Response> {
        let database = self.shared.settings.database;
        let Some(request) = denied_request(self.access, database, action) else { return Ok(()) };
        // This adds the denial to `ACL LOG`.
        self.client.authorize(self.host, self.access, &request);
        let denial = self.access.denial_of(&request);
        let cause = denial.map(|it| explain(self.access.user(), database, &it));
        Err(Response::denied(&cause.unwrap_or_default()))
    }

    pub fn audit(&mut self, action: &Action, outcome: &str) {
        let names: Vec<_> = match action {
            Action::Read(read) => {
                let keys = read.needs.iter().map(|it| it.key().unwrap_or(&self.request.argument));
                keys.map(str::as_bytes).collect()
            }
            Action::Write(write) => write.names.iter().map(String::as_bytes).collect(),
        };
        let name = if self.route.method == "DELETE" {
            "kv/delete"
        } else {
            self.route.path.trim_end_matches('/')
        };
        self.client.audit(
            self.host,
            self.access.user(),
            ("consul", name, class_of(action)),
            &names,
            outcome,
        );
    }

    pub fn quorum_deadline(&self) -> Instant {
        self.host.now().after(self.host.node().config().quorum_timeout)
    }

    pub fn poll(&self) -> Step {
        Step::Wait(Pause::Replies, self.host.now().after(POLL_INTERVAL))
    }
}

fn explain(user: &str, database: u8, denial: &Denial) -> String {
    let object = String::from_utf8_lossy(&denial.object);
    match denial.reason {
        Reason::Command => format!("user {user} needs the ACL rule +{object}"),
        Reason::Database => format!("user {user} needs database {database} in its ACL rule db="),
        _ => format!("the key patterns of user {user} do not permit this use of {object:?}"),
    }
}

pub fn class_of(action: &Action) -> AuditClass {
    if let Action::Read(_) = action { AuditClass::Read } else { AuditClass::Change }
}

/// Returns the first request of an action that its user may not make.
fn denied_request<'r>(
    access: &'r Access,
    database: u8,
    action: &'r Action,
) -> Option<kvorum_protocol::Request<'r>> {
    let is_denied = |request: &kvorum_protocol::Request<'_>| access.denial_of(request).is_some();
    match action {
        _ if !access.is_restricted => None,
        Action::Read(read) => {
            read.needs.iter().map(|it| it.request(database, access.rules())).find(is_denied)
        }
        Action::Write(write) => {
            let command = Command::new(Op::Call(write.call()));
            Some(kvorum_protocol::Request::Write(command)).filter(is_denied)
        }
    }
}
