//! The state that a request uses, and the checks that all requests have in common.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use kvorum_commands::AuditClass;
use kvorum_commands::acl::{Denial, Reason};
use kvorum_consul::{Action, Context, Request, Response, Route, Settings, Waits};
use kvorum_core::Instant;
use kvorum_protocol::cluster_version::RELEASE_0_1_4;
use kvorum_protocol::{Command, Op};

use super::cache::Cache;
use super::queue::Queue;
use crate::service::{Access, Client, Host, Pause, free_later, response_bytes_max};

/// The interval at which a request checks a condition that wakes no connection.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The state that all connections share.
pub struct Shared {
    pub settings: Settings,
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
            is_extended: node.replicated().versions().supports(RELEASE_0_1_4),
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
        if self.host.has_other_consul_database() {
            let own = self.shared.settings.database;
            let cause = format!(
                "other nodes do not have --consul-database {own}; use the same value on all nodes"
            );
            return Err(Response::text(500, cause));
        }
        Ok(())
    }

    pub fn authorize(&mut self, action: &Action) -> Result<(), Response> {
        let (access, database) = (self.access, self.shared.settings.database);
        let mut check = |request| match self.client.authorize(self.host, access, &request) {
            true => Ok(()),
            false => Err(Response::denied(
                &access
                    .denial_of(&request)
                    .map(|it| explain(access.user(), database, &it))
                    .unwrap_or_default(),
            )),
        };
        match action {
            _ if !access.is_restricted => Ok(()),
            Action::Read(read) => {
                read.needs.iter().try_for_each(|need| check(need.request(database, access.rules())))
            }
            Action::Write(write) => {
                check(kvorum_protocol::Request::Write(Command::new(Op::Call(write.call()))))
            }
        }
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
