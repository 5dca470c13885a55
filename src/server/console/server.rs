//! The console's HTTP thread. It serves the page, and passes API requests to the session threads.

use std::io;
use std::sync::Arc;
use std::thread;

use kvorum_http::{Exchange, HttpServer, Policy, Refused, Request, Response};
use kvorum_tls::{ClientFiles, ServerConfig};
use serde_json::json;

use super::api::permits;
use super::error::Error;
use super::guard::{Guard, check_origin};
use super::session::{self, Context};
use super::sessions::Sessions;
use super::store::Network;
use crate::admin::MonitorHandle;
use crate::admin::files::{self, page_files};
use crate::auth::PublishedUsers;
use crate::config::Settings;
use crate::listener::Listener;
use crate::shards::{PublishedMap, tls_of};

/// The longest body of a request without a session. It fits any user name and password.
const LOGIN_BYTES_MAX: usize = 32 << 10;

/// The longest body of a request in a session.
const BODY_BYTES_MAX: usize = 2 << 20;

const LOGIN: &str = "/api/login";

const NO_USERS: &str = "beyond loopback, the console requires a user with a password; create one \
    with `kvorum user add`";

const FILES: &[(&str, &str)] = page_files![
    "activity.js",
    "api.js",
    "bytes.js",
    "clients.js",
    "collection.js",
    "command.css",
    "command.js",
    "completion.js",
    "confirm.js",
    "console.css",
    "consumers.js",
    "dialog.js",
    "edit.js",
    "editor.js",
    "etcd.js",
    "json.js",
    "key.js",
    "keys.css",
    "keys.js",
    "largest.js",
    "levels.js",
    "locks.js",
    "login.js",
    "main.js",
    "panel.js",
    "purge.js",
    "route.js",
    "search.js",
    "services.js",
    "string.js",
    "text.js",
    "tree.js",
    "widgets.js",
    "words.js",
];

/// The listeners that the node must serve for the console, and the copies that it must update.
pub struct Console {
    /// Yields the connections for the client port.
    pub clients: Listener,
    /// Yields the connections for the etcd port.
    pub etcd: Option<Listener>,
    /// The users.
    pub users: PublishedUsers,
    /// The groups of a sharded store.
    pub map: PublishedMap,
}

/// Starts serving `listener`.
///
/// # Errors
/// A system call fails.
pub fn open(
    listener: Listener,
    guard: Guard,
    settings: &Settings,
    monitor: MonitorHandle,
) -> io::Result<Console> {
    let config = &settings.base;
    let (clients, to_clients) = Listener::local()?;
    let (etcd, to_etcd) = config.etcd_port.is_some().then(Listener::local).transpose()?.unzip();
    let (users, map) = (PublishedUsers::default(), PublishedMap::default());
    let network = Arc::new(Network {
        clients: to_clients,
        etcd: to_etcd,
        memcached_database: settings.memcached.as_ref().map(|port| port.database),
        consul_database: settings.consul.listen.as_ref().map(|_| settings.consul.database),
        has_catalog: settings.consul.listen.is_some() || settings.consul.dns_listen.is_some(),
        map: map.clone(),
        tls: tls_of(config)
            .map(|it| ClientFiles { authority: it.authority, identity: it.identity }),
        kept: Arc::default(),
    });
    let sessions = Sessions::new(users.clone());
    let context = Arc::new(Context { guard, network, users: users.clone(), sessions });
    let mut http = HttpServer::new(Some(listener), Arc::clone(&context))?;
    let serve = move || {
        while let Some(arrived) = http.receive(None) {
            arrived.into_iter().for_each(|exchange| route(&context, &monitor, exchange));
        }
    };
    // The thread runs until the process exits.
    thread::Builder::new().name("kvorum-console".into()).spawn(serve)?;
    Ok(Console { clients, etcd, users, map })
}

impl Policy for Context {
    fn admit(&self, head: &Request) -> Result<(), Response> {
        let refuse = |status, cause: &str| Response::text(status, format!("{cause}\n"));
        self.guard.check(head).map_err(|cause| refuse("403 Forbidden", cause))?;
        let is_api = head.path.starts_with("/api/");
        let body_max = if is_api && head.path != LOGIN {
            check_origin(head)?;
            self.sessions.find(head)?;
            BODY_BYTES_MAX
        } else if self.guard.is_exposed && !has_protected_user(&self.users) {
            return Err(refuse("503 Service Unavailable", NO_USERS));
        } else if is_api {
            check_origin(head)?;
            LOGIN_BYTES_MAX
        } else {
            head.is_read().then_some(0).ok_or_else(|| Response::refusal(Refused::Method))?
        };
        if head.body_bytes > body_max { Err(Response::refusal(Refused::Body)) } else { Ok(()) }
    }

    fn tls(&self) -> Option<Arc<ServerConfig>> {
        self.guard.tls()
    }
}

/// Whether any user has a password. A node that is still starting refuses the login instead.
fn has_protected_user(users: &PublishedUsers) -> bool {
    users.get().is_none_or(|users| users.values().any(|user| user.is_protected()))
}

fn route(context: &Arc<Context>, monitor: &MonitorHandle, mut exchange: Exchange) {
    let path = exchange.request.path.clone();
    if path == LOGIN {
        return session::start(context, exchange);
    }
    let Some(name) = path.strip_prefix("/api/") else {
        let page = (path == "/").then(|| files::page(include_str!("page/index.html")));
        let file = page.or_else(|| files::find(FILES, &path));
        let missing = || Response::text("404 Not Found", "not found; the console is at /\n");
        return exchange.respond(file.unwrap_or_else(missing));
    };
    let session = match context.sessions.find(&exchange.request) {
        Ok(session) => session,
        Err(error) => return exchange.respond(error.into()),
    };
    match name {
        "logout" => {
            context.sessions.end(&session.token);
            exchange.respond(Response::json("200 OK", &json!({})));
        }
        "status.json" | "history.json" if permits(&session.profile.user, &[b"INFO"]) => {
            exchange.request.path = format!("/{name}");
            monitor.forward(exchange);
        }
        "status.json" | "history.json" => {
            let message = "NOPERM this user has no permissions to run the 'info' command";
            exchange.respond(Error::Forbidden(message.into()).into());
        }
        // If the queue is full, the dropped exchange asks the page to try again.
        _ => drop(session.requests.try_send(exchange)),
    }
}
