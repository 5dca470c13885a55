//! The console's HTTP thread. It serves the page, and passes API requests to the session threads.

use std::io;
use std::sync::Arc;
use std::thread;

use kvorum_http::{Exchange, HttpServer, Listen, Policy, Refused, Request, Response};
use kvorum_tls::ServerConfig;
use serde_json::json;

use super::error::Error;
use super::guard::{Guard, check_origin};
use super::session::{self, Context};
use super::sessions::Sessions;
use super::store::Network;
use crate::published::PublishedUsers;

/// The longest body of a request without a session. It fits any user name and password.
const LOGIN_BYTES_MAX: usize = 32 << 10;

/// The longest body of a request in a session.
const BODY_BYTES_MAX: usize = 2 << 20;

const LOGIN: &str = "/api/login";

const NO_USERS: &str = "beyond loopback, the console requires a user with a password; create one \
    with `kvorum user add`";

/// The parts of the console that the node serves.
pub trait Pages: Send + 'static {
    /// Returns the page, or another of its files.
    fn file(&self, path: &str) -> Option<Response>;

    /// Answers a request as the monitoring endpoint would.
    fn monitor(&self, exchange: Exchange);
}

/// Starts serving `listener`.
///
/// # Errors
/// A system call fails.
pub fn serve(
    listener: impl Listen,
    guard: Guard,
    network: Network,
    users: PublishedUsers,
    pages: impl Pages,
) -> io::Result<()> {
    let sessions = Sessions::new(users.clone());
    let context = Arc::new(Context { guard, network: Arc::new(network), users, sessions });
    let mut http = HttpServer::new(Some(listener), Arc::clone(&context))?;
    let serve = move || {
        while let Some(arrived) = http.receive(None) {
            arrived.into_iter().for_each(|exchange| route(&context, &pages, exchange));
        }
    };
    // The thread runs until the process exits.
    thread::Builder::new().name("kvorum-console".into()).spawn(serve).map(drop)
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

fn route(context: &Arc<Context>, pages: &dyn Pages, mut exchange: Exchange) {
    let path = exchange.request.path.clone();
    if path == LOGIN {
        return session::start(context, exchange);
    }
    let Some(name) = path.strip_prefix("/api/") else {
        let missing = || Response::text("404 Not Found", "not found; the console is at /\n");
        return exchange.respond(pages.file(&path).unwrap_or_else(missing));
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
        "status.json" | "history.json"
            if session.profile.user.permits_words(&[b"INFO"], 0).is_ok() =>
        {
            exchange.request.path = format!("/{name}");
            pages.monitor(exchange);
        }
        "status.json" | "history.json" => {
            let message = "NOPERM this user has no permissions to run the 'info' command";
            exchange.respond(Error::Forbidden(message.into()).into());
        }
        // If the queue is full, the dropped exchange asks the page to try again.
        _ => drop(session.requests.try_send(exchange)),
    }
}
