//! The routes. `keys`, `sessions`, `catalog`, `agent` and `members` each serve one part of the API;
//! `registration` and `checks` have the writes of the catalog, and `views` its JSON.

mod agent;
mod catalog;
mod checks;
mod keys;
mod members;
mod registration;
mod sessions;
mod views;

use kvorum_protocol::limits::{CONSUL_BODY_BYTES_MAX, CONSUL_TRANSACTION_BYTES_MAX};
use kvorum_state::consul::Action::{RemoveCheck, RemoveService};
use kvorum_state::consul::Status::{Critical, Passing, Warning};
use kvorum_state::consul::has_catalog;

use crate::action::{Action, Context, Settings};
use crate::request::Request;
use crate::response::{Checked, Response};

type Handler = fn(&Context<'_>) -> Checked<Action>;

/// A method and a path of the API.
pub struct Route {
    /// The HTTP method.
    pub method: &'static str,
    /// The path after `/v1/`. If it ends with a slash, an [argument](Request::argument) follows.
    pub path: &'static str,
    handler: Handler,
}

const fn get(path: &'static str, handler: Handler) -> Route {
    Route { method: "GET", path, handler }
}

const fn put(path: &'static str, handler: Handler) -> Route {
    Route { method: "PUT", path, handler }
}

/// The first path that matches selects the route.
const ROUTES: &[Route] = &[
    get("kv/", keys::get),
    put("kv/", keys::put),
    Route { method: "DELETE", path: "kv/", handler: keys::delete },
    put("txn", keys::transact),
    put("session/create", sessions::create),
    put("session/destroy/", sessions::destroy),
    put("session/renew/", sessions::renew),
    get("session/info/", sessions::info),
    get("session/list", sessions::list),
    get("session/node/", |it| it.request.required("node name").and_then(|_| sessions::list(it))),
    put("agent/check/pass/", |it| registration::renew(it, Passing)),
    put("agent/check/warn/", |it| registration::renew(it, Warning)),
    put("agent/check/fail/", |it| registration::renew(it, Critical)),
    put("agent/check/update/", registration::update_check),
    put("agent/check/register", registration::add_check),
    put("agent/check/deregister/", |it| registration::remove(it, RemoveCheck)),
    put("agent/service/register", registration::add_service),
    put("agent/service/deregister/", |it| registration::remove(it, RemoveService)),
    put("agent/service/maintenance/", |it| {
        it.request.required("service ID").and_then(|_| registration::maintain(it))
    }),
    put("agent/maintenance", registration::maintain),
    get("agent/service/", agent::service),
    get("agent/services", agent::services),
    get("agent/checks", agent::checks),
    get("agent/health/service/id/", agent::health_by_id),
    get("agent/health/service/name/", agent::health_by_name),
    get("agent/version", |_| Action::local(members::version)),
    put("agent/self", registration::name_node),
    get("agent/self", |_| Action::local(members::own)),
    get("agent/members", |_| Action::local(members::list)),
    put("catalog/register", registration::register),
    put("catalog/deregister", registration::deregister),
    get("catalog/datacenters", |_| {
        Action::local(|it| Ok(Response::json([&it.settings.datacenter])))
    }),
    get("catalog/nodes", catalog::nodes),
    get("catalog/node/", |it| catalog::node(it, true)),
    get("catalog/node-services/", |it| catalog::node(it, false)),
    get("catalog/services", catalog::services),
    get("catalog/service/", catalog::instances),
    get("health/service/", catalog::health),
    get("health/checks/", catalog::service_checks),
    get("health/node/", catalog::node_checks),
    get("health/state/", catalog::checks_by_status),
    get("status/leader", |_| Action::local(members::leader)),
    get("status/peers", |_| Action::local(members::peers)),
    get("operator/raft/configuration", |_| Action::local(members::configuration)),
];

/// The parts of Consul that kvorum lacks, by the starts of their paths.
const ABSENT: [(&[&str], &str); 9] = [
    (
        &["agent/metrics", "agent/monitor", "agent/host"],
        "an agent's diagnostics; use --http-listen",
    ),
    (&["operator/autopilot"], "Autopilot; use kvorum status, or /readyz of --http-listen"),
    (
        &["agent/join", "agent/leave", "agent/force-leave", "coordinate", "operator/keyring"],
        "gossip or agents; use kvorum member for servers, and /v1/catalog/deregister for clients",
    ),
    (
        &[
            "connect",
            "agent/connect",
            "catalog/connect",
            "catalog/gateway-services",
            "health/connect",
            "health/ingress",
            "config",
            "discovery-chain",
        ],
        "Connect or configuration entries",
    ),
    (&["namespace", "partition", "peering"], "namespaces, partitions or peering"),
    (&["query"], "prepared queries"),
    (&["event"], "events; watch a key instead"),
    (&["snapshot"], "Consul's snapshots; use kvorum backup"),
    (&["internal"], "Consul's web page; use --console-listen"),
];

/// Returns the redirect that removes repeated slashes. With the status 301, as in Consul, no client
/// repeats a recursive delete of `/` for the empty prefix.
fn redirect(head: &kvorum_http::Request) -> Option<Response> {
    let mut path = Vec::from_iter(head.path.contains("//").then(|| head.path.chars())?);
    path.dedup_by(|next, last| [*next, *last] == ['/'; 2]);
    // A browser reads a backslash as a slash, and so as the start of another host.
    let path = String::from_iter(path).replace('\\', "%5C");
    let mut response = Response::text(301, format!("Moved Permanently: use {path}"));
    let separator = if head.query.is_empty() { "" } else { "?" };
    response.header = Some(format!("Location: {path}{separator}{}", head.query).into());
    Some(response)
}

fn unknown(path: &str) -> Response {
    let path = if path == "/" || path.starts_with("/ui") {
        "internal"
    } else {
        path.trim_start_matches("/v1/")
    };
    match ABSENT.iter().find(|(starts, _)| starts.iter().any(|start| path.starts_with(start))) {
        Some((_, what)) => Response::text(501, format!("kvorum does not support {what}")),
        None if path.starts_with("acl/") => Response::text(401, "ACL support disabled"),
        None if path.starts_with('/') => {
            Response::text(404, "Invalid URL path: the API is at /v1/")
        }
        // Clients take a 404 to mean that a key or a service does not exist.
        None => Response::text(501, "Invalid URL path: kvorum does not support this endpoint"),
    }
}

impl Route {
    /// Finds the route of a request, and decodes its head.
    ///
    /// # Errors
    /// The response to an invalid request.
    pub fn find(
        head: &kvorum_http::Request,
        settings: &Settings,
    ) -> Checked<(&'static Route, Request)> {
        // A browser adds `Origin` to every write, also to one that DNS rebinding has made
        // same-origin.
        if head.method != "GET" && head.header("origin").or(head.header("sec-fetch-site")).is_some()
        {
            return Err(Response::denied("this port refuses the writes of web pages"));
        }
        let path = head.path.strip_prefix("/v1/").unwrap_or_default();
        let path = if path == "kv" && head.method == "GET" { "kv/" } else { path };
        let mut redirect = redirect(head);
        redirect.take_if(|_| !path.starts_with("kv/")).map_or(Ok(()), Err)?;
        let matches =
            |it: &&Route| path == it.path || it.path.ends_with('/') && path.starts_with(it.path);
        let found = ROUTES.iter().find(matches).ok_or_else(|| unknown(&head.path))?.path;
        let route = ROUTES.iter().find(|it| it.path == found && it.method == head.method);
        let route = route
            .ok_or_else(|| Response::text(405, format!("method {} not allowed", head.method)))?;
        let mut request = Request::new(head, &path[found.len()..])?;
        request.redirect = redirect.map(Box::new);
        check_datacenter(request.get("dc").unwrap_or_default(), settings)?;
        if ["ns", "partition", "peer", "sameness-group"]
            .iter()
            .any(|name| request.given(name).is_some_and(|it| it != "default"))
        {
            return Err(Response::invalid(
                "kvorum does not support namespaces, partitions or peering",
            ));
        }
        Ok((route, request))
    }

    /// Whether it needs no token. Load balancers probe these routes.
    #[must_use]
    pub fn is_public(&self) -> bool {
        self.path.starts_with("status/")
    }

    /// Whether it reads or writes keys.
    #[must_use]
    pub fn uses_keys(&self) -> bool {
        matches!(self.path, "kv/" | "txn")
    }

    /// Returns a text that two GETs share only if the same state gives them the same response.
    #[must_use]
    pub fn variant(&self, Context { request, user, rules, .. }: &Context<'_>) -> Option<String> {
        let parameters = request
            .parameters
            .iter()
            .filter(|(name, _)| !["index", "wait", "token"].contains(&name.as_str()));
        let inputs =
            (self.path, &request.argument, Vec::from_iter(parameters), rules.map(|_| user));
        // These routes also depend on the client's node.
        (!self.path.starts_with("agent/")).then(|| format!("{inputs:?}"))
    }

    /// Checks the length of a body, or of the part that has arrived.
    ///
    /// # Errors
    /// The response to a body that is too long.
    pub fn check_body(&self, bytes: usize, settings: &Settings) -> Checked<()> {
        let value = settings.limits.value_bytes_max;
        let (limit, remedy) = match self.path {
            "kv/" => (value, "; raise --value-bytes-max"),
            "txn" => {
                (CONSUL_TRANSACTION_BYTES_MAX.max(value + value / 2), "; split the transaction")
            }
            _ => (CONSUL_BODY_BYTES_MAX, ""),
        };
        if bytes <= limit {
            Ok(())
        } else {
            Err(Response::text(
                413,
                format!("Request body too large, max size: {limit} bytes{remedy}"),
            ))
        }
    }

    /// Returns the work for a complete request.
    ///
    /// # Errors
    /// The response to an invalid request.
    pub fn plan(&self, context: &Context<'_>) -> Checked<Action> {
        if !has_catalog(&context.state.store) {
            let cause = "only group 1 of a sharded store serves Consul's API; use its members";
            return Err(Response::text(500, cause));
        }
        // Other protocols and earlier releases can store keys with repeated slashes.
        if let Some(redirect) = &context.request.redirect
            && !keys::exist(context)?
        {
            return Err(Response::clone(redirect));
        }
        (self.handler)(context)
    }
}

fn check_datacenter(name: &str, Settings { datacenter, .. }: &Settings) -> Checked<()> {
    if name.is_empty() || name.eq_ignore_ascii_case(datacenter) {
        return Ok(());
    }
    Err(Response::text(
        500,
        format!("No path to datacenter: the only one is {datacenter}; see --consul-datacenter"),
    ))
}

/// Formats a number as a UUID.
fn uuid(number: u128) -> String {
    let mut text = format!("{number:032x}");
    [20, 16, 12, 8].into_iter().for_each(|at| text.insert(at, '-'));
    text
}
