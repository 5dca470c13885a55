//! TLS settings and credentials for a client's connections.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kvorum_tls::{ClientConfig, ClientFiles, FileStamp, Identity, Session, stamps};

use super::endpoint::is_unix_socket;
use super::error::{Cause, Error, ErrorKind};
use super::failure::Failure;

/// How long a rejected login is not retried at the same server. A retry would most likely fail, and
/// servers throttle password guessing.
const LOGIN_AGAIN_AFTER: Duration = Duration::from_secs(10);

/// TLS for all connections of a client. The default trusts the system's CAs and presents no client
/// certificate:
///
/// ```
/// # use kvorum_client::{Options, Tls};
/// let tls = Tls { authority: Some("ca.crt".into()), ..Tls::default() };
/// let options = Options { tls: Some(tls), ..Options::default() };
/// ```
///
/// The files are in PEM format. If they change, the next connection reloads them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// The CA certificates that verify the servers. Default: the system's CAs.
    pub authority: Option<PathBuf>,
    /// The client certificate, for servers that request one. Default: none.
    pub identity: Option<Identity>,
    /// The name that all server certificates must match. Default: the host part of the server's
    /// address.
    pub server_name: Option<String>,
}

/// The credentials for all connections of a client. The password is never printed.
///
/// If a server rejects them, the call fails immediately with [`Denied`](crate::Cause::Denied), and
/// the client does not try them on that server again for ten seconds.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    user: String,
    password: String,
}

impl Login {
    /// Creates credentials from a user name and a password.
    pub fn new(user: impl Into<String>, password: impl Into<String>) -> Login {
        Login { user: user.into(), password: password.into() }
    }

    /// Returns the user name.
    #[must_use]
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Returns the password.
    #[doc(hidden)]
    pub fn password(&self) -> &str {
        &self.password
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

/// The loaded TLS settings and credentials, used to open connections.
#[derive(Debug, Default)]
pub(crate) struct Access {
    pub(crate) login: Option<Login>,
    tls: Option<Arc<Settings>>,
    /// The time and reason of each server's last login rejection.
    refusals: Mutex<BTreeMap<String, (Instant, Failure)>>,
    /// Host names of the servers that are contacted by IP address.
    names: Mutex<BTreeMap<String, String>>,
}

#[derive(Debug)]
struct Settings {
    files: ClientFiles,
    server_name: Option<String>,
    loaded: Mutex<Loaded>,
}

#[derive(Debug)]
struct Loaded {
    config: Arc<ClientConfig>,
    stamps: Vec<FileStamp>,
}

impl Access {
    /// Loads the TLS files.
    ///
    /// # Errors
    /// A file is unusable, which is wrong usage.
    pub(crate) fn new(tls: Option<&Tls>, login: Option<Login>) -> Result<Access, Error> {
        let tls = tls.map(Settings::new).transpose()?.map(Arc::new);
        Ok(Access { login, tls, ..Access::default() })
    }

    /// Returns a copy with other credentials.
    pub(crate) fn as_user(&self, login: Login) -> Access {
        Access { login: Some(login), tls: self.tls.clone(), ..Access::default() }
    }

    /// Checks whether a connection to `HOST:PORT` may be attempted.
    ///
    /// # Errors
    /// The server recently rejected the login.
    pub(crate) fn check(&self, address: &str) -> Result<(), Failure> {
        let mut refusals = lock(&self.refusals);
        refusals.retain(|_, (at, _)| at.elapsed() < LOGIN_AGAIN_AFTER);
        refusals.get(address).map_or(Ok(()), |(_, failure)| Err(failure.clone()))
    }

    /// Records the failure if the server rejected the login.
    pub(crate) fn refused(&self, address: &str, failure: &Failure) {
        if failure.is_of_login() {
            lock(&self.refusals).insert(address.to_owned(), (Instant::now(), failure.clone()));
        }
    }

    /// Creates the TLS session for a connection to `HOST:PORT`; `None` if TLS is off, and for a
    /// Unix domain socket.
    pub(crate) fn session(&self, address: &str) -> Result<Option<Session>, Failure> {
        let Some(settings) = self.tls.as_ref().filter(|_| !is_unix_socket(address)) else {
            return Ok(None);
        };
        let host = || lock(&self.names).get(address).cloned().unwrap_or_else(|| host_of(address));
        let name = settings.server_name.clone().unwrap_or_else(host);
        let session = Session::client(&settings.config(), &name);
        session.map(Some).map_err(|error| Failure::Tls(error.to_string()))
    }

    /// Records that the server `HOST:PORT` will be contacted by IP address.
    pub(crate) fn found(&self, name: &str, address: SocketAddr) {
        lock(&self.names).insert(address.to_string(), host_of(name));
    }
}

impl Settings {
    fn new(tls: &Tls) -> Result<Settings, Error> {
        let Tls { authority, identity, server_name } = tls.clone();
        let files = ClientFiles { authority, identity };
        let stamps = stamps(files.paths());
        let config = files.load().map_err(|error| {
            let failure = Failure::Tls(error.to_string());
            Error::new(ErrorKind::WrongUsage, Cause::NoServer(failure))
        })?;
        Ok(Settings { files, server_name, loaded: Mutex::new(Loaded { config, stamps }) })
    }

    /// Reloads the files if they changed. Keeps the previous configuration while they are unusable.
    fn config(&self) -> Arc<ClientConfig> {
        let mut loaded = lock(&self.loaded);
        let stamps = stamps(self.files.paths());
        if stamps != loaded.stamps
            && let Ok(config) = self.files.load()
        {
            *loaded = Loaded { config, stamps };
        }
        Arc::clone(&loaded.config)
    }
}

fn host_of(address: &str) -> String {
    address.rsplit_once(':').map_or(address, |(host, _)| host).to_owned()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Ignore poisoning: every update leaves the state consistent.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Options;

    #[test]
    fn a_login_does_not_show_its_password() {
        let login = Login::new("ada", "sesame");
        let options = Options { login: Some(login.clone()), ..Options::default() };
        for shown in [format!("{login:?}"), format!("{options:#?}")] {
            assert!(shown.contains("ada") && !shown.contains("sesame"), "{shown}");
        }
    }

    #[test]
    fn a_file_that_is_missing_is_wrong_usage() {
        let tls = Tls { authority: Some("/does/not/exist".into()), ..Tls::default() };
        let error = Access::new(Some(&tls), None).unwrap_err().to_string();
        assert!(error.contains("/does/not/exist: "), "{error}");
    }
}
