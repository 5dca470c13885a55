//! The thread of one session: it authenticates, and then executes requests one at a time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use kvorum_commands::acl::DEFAULT;
use kvorum_http::{Exchange, Response};
use serde::Deserialize;
use serde_json::json;

use super::api::{self, Session};
use super::error::Error;
use super::guard::Guard;
use super::node::Node;
use super::sessions::{Handle, Sessions};
use super::store::{Network, Store};
use super::watch::Watches;
use crate::published::PublishedUsers;

/// A session ends after this time without a request. A visible page sends one every second.
const IDLE_MAX: Duration = Duration::from_secs(30 * 60);

/// A session ends this long after its login.
const LIFETIME_MAX: Duration = Duration::from_secs(12 * 3600);

/// The most requests that wait for a session's thread.
const QUEUE_MAX: usize = 16;

const WRONG_PASSWORD: Error =
    Error::Unauthenticated("invalid user name or password, or the user is disabled");

/// The state that the console's threads share.
pub struct Context {
    /// The rules of the port.
    pub guard: Guard,
    /// Opens connections to the nodes.
    pub network: Arc<Network>,
    /// The node's users.
    pub users: PublishedUsers,
    /// The sessions.
    pub sessions: Sessions,
}

/// The body of a login. Without a user, the session is that of an unauthenticated client.
#[derive(Deserialize)]
struct Login {
    user: Option<String>,
    #[serde(default)]
    password: String,
}

/// Starts a thread that answers a login request, and then serves the session.
pub fn start(context: &Arc<Context>, login: Exchange) {
    let address = login.peer.ip();
    if let Err(error) = context.sessions.begin_login(address) {
        return login.respond(error.into());
    }
    let own = Arc::clone(context);
    let spawned = thread::Builder::new().name("kvorum-session".into()).spawn(move || {
        run(&own, login);
        own.sessions.finish_thread();
    });
    if let Err(error) = spawned {
        log::error!("cannot start the thread of a console session: {error}");
        context.sessions.finish_login(address);
        context.sessions.finish_thread();
    }
}

fn run(context: &Context, login: Exchange) {
    let opened =
        api::parse(&login.request.body).and_then(|body| log_in(context, login.peer, &body));
    context.sessions.finish_login(login.peer.ip());
    let token = format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>());
    let (requests, queue) = sync_channel(QUEUE_MAX);
    let registered = opened.and_then(|session| {
        let (name, profile) = (session.name.clone(), Arc::clone(&session.profile));
        let handle = Handle { token: token.clone(), name, profile, requests };
        context.sessions.insert(handle).map(|()| session)
    });
    match registered {
        Ok(session) => {
            login.respond(Response::json("200 OK", &json!({ "token": token })));
            serve(session, &queue, || context.sessions.end(&token));
        }
        Err(error) => login.respond(error.into()),
    }
}

/// Authenticates, and records the user against which the password was checked.
fn log_in(context: &Context, peer: SocketAddr, login: &Login) -> Result<Session, Error> {
    if context.users.get().is_none() {
        return Err(Error::Unavailable("the node is starting; try again shortly"));
    }
    let name = login.user.as_deref().unwrap_or(DEFAULT);
    let credentials = login.user.as_ref().map(|user| (user.as_bytes(), login.password.as_bytes()));
    // A node that lags learns of a new user or password during the first attempt.
    for _ in 0..2 {
        let before = context.users.profile(name);
        let is_open = before.as_ref().is_some_and(|profile| profile.is_open);
        if credentials.is_none() && (!is_open || context.guard.is_exposed) {
            return Err(Error::Unauthenticated("enter a user name and a password"));
        }
        if is_open && context.guard.is_exposed {
            let message = "beyond loopback, the console refuses users that have no password";
            return Err(Error::Forbidden(message.into()));
        }
        let mut node = Node::connect(&*context.network.clients, peer)?;
        node.hello(credentials).map_err(|error| match &error {
            Error::Reply(text) if text.starts_with("WRONGPASS") || text.starts_with("NOAUTH") => {
                WRONG_PASSWORD
            }
            _ => error,
        })?;
        let watches = Watches::connect(&*context.network.clients, peer, credentials)?;
        let after = context.users.profile(name);
        if let Some(profile) = after.filter(|after| before.as_ref() == Some(after)) {
            let login = credentials.map(|_| kvorum_client::Login::new(name, &login.password));
            let store = Store::new(Arc::clone(&context.network), peer, login, node);
            return Ok(Session::new(name, profile, context.users.clone(), store, watches));
        }
    }
    Err(Error::Unavailable("the user was changed during the login; try again"))
}

/// Executes requests until the session ends, and calls `end` before the last response.
fn serve(mut session: Session, queue: &Receiver<Exchange>, end: impl FnOnce()) {
    let start = Instant::now();
    while let Some(timeout) = wait_time(start.elapsed())
        && let Ok(exchange) = queue.recv_timeout(timeout)
    {
        match session.execute(&exchange.request) {
            Ok(result) => exchange.respond(Response::json("200 OK", &result)),
            Err(Error::Disconnected) => {
                end();
                return exchange.respond(Error::Disconnected.into());
            }
            Err(error) => exchange.respond(error.into()),
        }
    }
    end();
}

/// Returns how long a session of this age waits for a request, or `None` if it has expired.
fn wait_time(age: Duration) -> Option<Duration> {
    LIFETIME_MAX.checked_sub(age).map(|left| left.min(IDLE_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_expires_when_it_is_idle_or_old() {
        let second = Duration::from_secs(1);
        assert_eq!(wait_time(second), Some(IDLE_MAX));
        assert_eq!(wait_time(LIFETIME_MAX - second), Some(second));
        assert_eq!(wait_time(LIFETIME_MAX + second), None);
    }
}
