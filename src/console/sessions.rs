//! The table of sessions and of logins in progress. Both are bounded.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use kvorum_http::{Exchange, Request};

use super::error::{Error, SESSION_ENDED};
use crate::published::{Profile, PublishedUsers};

const SESSIONS_MAX: usize = 64;

/// A further login ends the user's least recently used session, since closed tabs leave theirs.
const SESSIONS_PER_USER_MAX: usize = 16;

/// The most logins in progress. A login with a wrong password takes up to a few seconds.
const LOGINS_MAX: usize = 32;
const LOGINS_PER_ADDRESS_MAX: usize = 4;

/// The most session threads, including those of ended sessions that still execute a request.
pub const THREADS_MAX: usize = SESSIONS_MAX + LOGINS_MAX;

/// A session, as the HTTP thread sees it. Its thread ends when all copies are dropped.
#[derive(Clone)]
pub struct Handle {
    /// The secret that identifies the session.
    pub token: String,
    /// The user's name.
    pub name: String,
    /// The user at the time of the login.
    pub profile: Arc<Profile>,
    /// The queue of the session's thread.
    pub requests: SyncSender<Exchange>,
}

#[derive(Default)]
struct Table {
    /// The sessions by token, each with the time of its last use.
    sessions: HashMap<String, (Handle, Instant)>,
    /// The address of each login in progress.
    logins: Vec<IpAddr>,
    threads: usize,
}

/// The sessions of all users.
pub struct Sessions {
    table: Mutex<Table>,
    users: PublishedUsers,
}

impl Sessions {
    /// Creates an empty table.
    pub fn new(users: PublishedUsers) -> Sessions {
        Sessions { table: Mutex::default(), users }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the session of a request. Ends it if its user has changed in any way.
    pub fn find(&self, request: &Request) -> Result<Handle, Error> {
        let token = request.header("authorization").and_then(|value| value.strip_prefix("Bearer "));
        let (token, mut table) = (token.unwrap_or_default(), self.table());
        let (handle, used_at) = table.sessions.get_mut(token).ok_or(SESSION_ENDED)?;
        if self.is_current(handle) {
            *used_at = Instant::now();
            return Ok(handle.clone());
        }
        table.sessions.remove(token);
        Err(Error::Unauthenticated("the session has ended because its user was changed"))
    }

    fn is_current(&self, handle: &Handle) -> bool {
        self.users.profile(&handle.name).is_some_and(|profile| profile == handle.profile)
    }

    /// Counts a new thread and its login. The thread must call [`finish_login`](Self::finish_login)
    /// and [`finish_thread`](Self::finish_thread).
    pub fn begin_login(&self, address: IpAddr) -> Result<(), Error> {
        let mut table = self.table();
        let own = table.logins.iter().filter(|other| **other == address).count();
        if own == LOGINS_PER_ADDRESS_MAX
            || table.logins.len() == LOGINS_MAX
            || table.threads == THREADS_MAX
        {
            return Err(Error::Unavailable("too many logins are in progress; try again shortly"));
        }
        table.logins.push(address);
        table.threads += 1;
        Ok(())
    }

    /// Stops counting a login.
    pub fn finish_login(&self, address: IpAddr) {
        let logins = &mut self.table().logins;
        let position = logins.iter().position(|other| *other == address);
        logins.swap_remove(position.expect("the login was counted"));
    }

    /// Stops counting a thread.
    pub fn finish_thread(&self) {
        self.table().threads -= 1;
    }

    /// Adds the session of a user that has authenticated.
    pub fn insert(&self, handle: Handle) -> Result<(), Error> {
        let sessions = &mut self.table().sessions;
        sessions.retain(|_, (other, _)| self.is_current(other));
        let own = || sessions.values().filter(|(other, _)| other.name == handle.name);
        let is_full = own().count() == SESSIONS_PER_USER_MAX || sessions.len() == SESSIONS_MAX;
        if is_full {
            let (oldest, _) =
                own().min_by_key(|(_, used_at)| *used_at).ok_or(Error::Unavailable(
                    "this node has 64 console sessions; log out of one, or use another node",
                ))?;
            sessions.remove(&oldest.token.clone());
        }
        sessions.insert(handle.token.clone(), (handle, Instant::now()));
        Ok(())
    }

    /// Ends a session, if it still exists.
    pub fn end(&self, token: &str) {
        self.table().sessions.remove(token);
    }
}
