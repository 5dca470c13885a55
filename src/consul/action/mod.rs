//! The interface between the routes and the server, which executes their reads and writes.

mod elements;
mod estimate;
mod listing;
mod rendering;

use core::net::IpAddr;
use std::time::Duration;

use kvorum_commands::Needed;
use kvorum_commands::acl::User;
use kvorum_protocol::command::Call;
use kvorum_protocol::{Limits, MemberList, NodeId, Watch};
use kvorum_state::State;
use kvorum_state::consul::{Keys, Registry};
use kvorum_state::store::{Wanted, needed_items};
pub(crate) use listing::{Listing, entry};
pub(crate) use rendering::{Budget, Stage};
pub use rendering::{Rendering, SLICE_BYTES, Slice};

use crate::request::{Freshness, Request};
use crate::response::{Checked, Response};
use crate::target::Networks;
use crate::waits::Subject;

/// The encoded call `CATALOG LIST`.
const CATALOG_LIST: &[u8] = b"\0\x02\0\0\0\x07\0\0\0CATALOG\x04\0\0\0LIST";

/// The settings of a member.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The database of the keys.
    pub database: u8,
    /// The name of the only datacenter.
    pub datacenter: String,
    /// The networks that any check may connect to.
    pub check_networks: Networks,
    /// Whether sessions and critical instances end without Consul's grace periods.
    pub has_exact_timers: bool,
    /// The member's own address, which its loopback clients share.
    pub address: IpAddr,
    /// The limits of keys and values.
    pub limits: Limits,
}

impl Settings {
    /// Returns the address of the node of a client that connects from `source`.
    #[must_use]
    pub fn node_address(&self, source: IpAddr) -> IpAddr {
        let source = source.to_canonical();
        // Within one machine, a client can bind 127.0.0.2 to act as another host.
        let is_alias = self.address.is_loopback()
            && source.is_ipv4()
            && source != IpAddr::from([127, 0, 0, 1]);
        if source.is_loopback() && !is_alias { self.address } else { source }
    }
}

/// Everything that a route can read.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// The request.
    pub request: &'a Request,
    /// The [address of the client's node](Settings::node_address).
    pub caller: IpAddr,
    /// The name of the client's user.
    pub user: &'a str,
    /// Its rules, if it has any restriction.
    pub rules: Option<&'a User>,
    /// The member's settings.
    pub settings: &'a Settings,
    /// The member's state.
    pub state: &'a State,
    /// All members.
    pub members: &'a MemberList,
    /// The leader, if it is known.
    pub leader: Option<NodeId>,
    /// Returns an unpredictable number.
    pub random: fn() -> u128,
    /// The most memory for a long response.
    pub response_bytes_max: usize,
    /// Drops data without delaying the caller.
    pub free: fn(Box<dyn Send>),
}

impl<'a> Context<'a> {
    pub(crate) fn registry(&self) -> &'a Registry {
        &self.state.store.registry
    }

    pub(crate) fn keys(&self) -> Checked<Keys<'a>> {
        let db_index = self.state.metadata.db_index(self.settings.database);
        Keys::new(&self.state.store, db_index).map_err(Response::of_error)
    }

    /// Returns the [parts](listable_parts) of the prefix in the argument.
    fn listable_parts(&self) -> Vec<&'a str> {
        listable_parts(self.settings.database, &self.request.argument, self.rules)
    }

    /// Checks the memory of an incomplete response.
    fn check_memory(&self, bytes: usize) -> Checked<()> {
        let limit = self.response_bytes_max;
        if bytes <= limit {
            return Ok(());
        }
        let cause = format!(
            "the response needs more memory than three quarters of --client-output-max \
             ({limit} bytes); narrow the query, or raise that limit"
        );
        Err(Response::text(413, cause))
    }

    /// Returns the name of the client's node.
    pub(crate) fn node(&self) -> String {
        self.registry().agent_at(&self.caller.to_string())
    }
}

/// A permission that a read needs.
#[derive(Debug)]
pub enum Need {
    /// That of `CATALOG LIST`.
    Catalog,
    /// That of `GET` for a key.
    Key(String),
    /// That of `LIST` for a prefix.
    Tree(String),
    /// That of `LIST` for some part of a prefix. The response omits the other keys.
    Listing(String),
}

fn watch(database: u8, key: &str, is_whole_key: bool) -> kvorum_protocol::Request<'_> {
    kvorum_protocol::Request::Watch(Watch {
        database,
        prefix: key.as_bytes(),
        is_whole_key,
        from: None,
    })
}

impl Need {
    /// Returns its key or prefix.
    #[must_use]
    pub fn key(&self) -> Option<&str> {
        match self {
            Need::Catalog => None,
            Need::Key(key) | Need::Tree(key) | Need::Listing(key) => Some(key),
        }
    }

    /// Returns a request of kvorum's own protocol that needs the same permission of a user.
    #[must_use]
    pub fn request<'a>(
        &'a self,
        database: u8,
        rules: Option<&'a User>,
    ) -> kvorum_protocol::Request<'a> {
        match self {
            Need::Catalog => kvorum_protocol::Request::Read(kvorum_protocol::Read::Call(
                Call::written(CATALOG_LIST),
            )),
            Need::Key(key) => watch(database, key, true),
            Need::Tree(prefix) => watch(database, prefix, false),
            Need::Listing(prefix) => {
                let parts = listable_parts(database, prefix, rules);
                watch(database, parts.first().unwrap_or(&prefix.as_str()), false)
            }
        }
    }
}

/// Returns the disjoint prefixes within `prefix` that a user may list, in order.
fn listable_parts<'a>(database: u8, prefix: &'a str, rules: Option<&'a User>) -> Vec<&'a str> {
    let Some(user) = rules else { return vec![prefix] };
    let starts =
        user.read_patterns(database).filter_map(|it| str::from_utf8(it).ok()?.strip_suffix('*'));
    let mut parts: Vec<_> =
        starts.filter(|start| start.starts_with(prefix)).chain([prefix]).collect();
    parts.retain(|part| user.permits_request(&watch(database, part, false)).is_ok());
    parts.sort_unstable();
    parts.dedup_by(|part, earlier| part.starts_with(*earlier));
    parts
}

/// The work for a request.
pub enum Action {
    /// A read of the state.
    Read(Read),
    /// A log entry.
    Write(Write),
}

type Begin = dyn Fn(&Context<'_>) -> Checked<Stage>;
type Finish = dyn Fn(&Context<'_>, &[u8]) -> Checked;

/// A read of the state.
pub struct Read {
    /// The permissions that it needs.
    pub needs: Vec<Need>,
    /// The states that it accepts.
    pub freshness: Freshness,
    /// The part of the state that its result depends on, if it can block.
    pub subject: Option<Subject>,
    /// The index and the longest wait of a blocking query.
    pub blocking: Option<(u64, Duration)>,
    begin: Box<Begin>,
}

impl Read {
    /// Whether it needs the keys in order.
    #[must_use]
    pub fn lists_keys(&self) -> bool {
        self.needs.iter().any(|need| matches!(need, Need::Tree(_) | Need::Listing(_)))
    }

    /// Calls `each` for the items whose values it needs to begin.
    fn needed_items<'a>(&self, context: &Context<'a>, each: &mut dyn FnMut(Wanted<'a>)) {
        let Context { state, settings, .. } = *context;
        let db_index = state.metadata.db_index(settings.database);
        let mut visit = |needed| needed_items(&state.store, db_index, needed, each);
        for need in &self.needs {
            match need {
                Need::Key(key) => visit(Needed::string(key.as_bytes())),
                Need::Tree(prefix) => visit(Needed::tree(prefix)),
                Need::Listing(_) | Need::Catalog => {}
            }
        }
    }
}

/// A log entry, and the conversion of its reply.
pub struct Write {
    call: Vec<u8>,
    /// The keys or the id that it changes, for the audit log.
    pub names: Vec<String>,
    finish: Box<Finish>,
}

impl Write {
    /// Returns the command of the entry.
    #[must_use]
    pub fn call(&self) -> Call<'_> {
        Call::trusted(&self.call)
    }

    /// Returns the response for the reply of the entry.
    #[must_use]
    pub fn finish(&self, context: &Context<'_>, reply: &[u8]) -> Response {
        let reply = reply.strip_suffix(b"\r\n").unwrap_or(reply);
        match reply.strip_prefix(b"$").and_then(|bulk| bulk.splitn(2, |it| *it == b'\n').nth(1)) {
            Some(result) => (self.finish)(context, result).unwrap_or_else(|error| error),
            None => Response::of_error(String::from_utf8_lossy(reply).trim_start_matches('-')),
        }
    }
}

impl Action {
    pub(crate) fn read(
        request: &Request,
        needs: Vec<Need>,
        subject: Option<Subject>,
        run: impl Fn(&Context<'_>) -> Checked + 'static,
    ) -> Checked<Action> {
        Action::sliced(request, needs, subject, move |context| run(context).map(Stage::Done))
    }

    /// Returns a read whose response may be long.
    pub(crate) fn sliced(
        request: &Request,
        needs: Vec<Need>,
        subject: Option<Subject>,
        begin: impl Fn(&Context<'_>) -> Checked<Stage> + 'static,
    ) -> Checked<Action> {
        let (freshness, blocking) = (request.freshness()?, request.blocking()?);
        if freshness != Freshness::Current && request.has("consistent") {
            return Err(Response::invalid(
                "Cannot specify ?stale with ?consistent, conflicting semantics.",
            ));
        }
        Ok(Action::Read(Read { needs, freshness, subject, blocking, begin: Box::new(begin) }))
    }

    /// Returns a read that needs neither a permission nor a leader.
    pub(crate) fn local(run: fn(&Context<'_>) -> Checked) -> Checked<Action> {
        Ok(Action::Read(Read {
            needs: Vec::new(),
            freshness: Freshness::Any,
            subject: None,
            blocking: None,
            begin: Box::new(move |context| run(context).map(Stage::Done)),
        }))
    }

    pub(crate) fn write(
        call: Vec<u8>,
        names: Vec<String>,
        finish: impl Fn(&Context<'_>, &[u8]) -> Checked + 'static,
    ) -> Checked<Action> {
        Ok(Action::Write(Write { call, names, finish: Box::new(finish) }))
    }
}
