//! Calls that fail over between the members of a cluster.

use std::time::Instant;

use kvorum_etcd::{Code, Error as EtcdError};
use prost::Message;

use super::client::RESPONSE_BYTES_DEFAULT;
use super::{Client, Error, Options};

/// The members of an etcd or kvorum cluster, and a connection to one of them.
pub struct Endpoints {
    addresses: Vec<String>,
    options: Options,
    /// A user name and a password.
    credentials: Option<(String, String)>,
    pause: fn(),
    /// The index of the member in use.
    current: usize,
    client: Option<Client>,
    has_responded: bool,
    /// The longest response that the next calls accept.
    pub(super) response_bytes_max: usize,
}

impl Endpoints {
    /// Does not connect yet. `pause` is called between two attempts.
    ///
    /// # Panics
    /// There is no address.
    pub fn new(
        addresses: Vec<String>,
        options: Options,
        credentials: Option<(String, String)>,
        pause: fn(),
    ) -> Endpoints {
        assert!(!addresses.is_empty());
        Endpoints {
            addresses,
            options,
            credentials,
            pause,
            current: 0,
            client: None,
            has_responded: false,
            response_bytes_max: RESPONSE_BYTES_DEFAULT,
        }
    }

    /// Returns the address of the latest attempt.
    pub(super) fn address(&self) -> &str {
        &self.addresses[self.current]
    }

    /// Makes a call that is safe to repeat. After a transient failure, it tries every other member,
    /// and then continues until the timeout, unless no member has ever responded.
    pub(super) fn call<Response: Message + Default>(
        &mut self,
        path: &str,
        request: &impl Message,
    ) -> Result<Response, Error> {
        let (mut deadline, mut attempts) = (None, 0);
        loop {
            let outcome = self.attempt(path, request);
            self.has_responded |= outcome.as_ref().err().is_none_or(|it| it.status().is_some());
            if !outcome.as_ref().is_err_and(is_transient) {
                return outcome;
            }
            attempts += 1;
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + self.options.timeout);
            let may_continue = self.has_responded && Instant::now() < deadline;
            if attempts >= self.addresses.len() && !may_continue {
                return outcome;
            }
            self.client = None;
            self.current = (self.current + 1) % self.addresses.len();
            (self.pause)();
        }
    }

    fn attempt<Response: Message + Default>(
        &mut self,
        path: &str,
        request: &impl Message,
    ) -> Result<Response, Error> {
        let mut client = self.client.take().map_or_else(|| self.connect(), Ok)?;
        client.response_bytes_max = self.response_bytes_max;
        self.client.insert(client).call(path, request)
    }

    fn connect(&self) -> Result<Client, Error> {
        let mut client = Client::connect(self.address(), &self.options)?;
        let Some((name, password)) = &self.credentials else { return Ok(client) };
        match client.authenticate(name, password) {
            Err(error) if !error.is(EtcdError::AuthNotEnabled) => Err(error),
            _ => Ok(client),
        }
    }
}

/// Returns whether another member, a new connection or a new token may help.
fn is_transient(error: &Error) -> bool {
    match error {
        Error::Status { code, .. } => {
            (*code == Code::Unavailable as u32 && !error.is(EtcdError::Importing))
                || error.is(EtcdError::InvalidAuthToken)
                || error.is(EtcdError::TooManyRequests)
        }
        Error::Transport(_) | Error::TimedOut => true,
        Error::TooLarge => false,
    }
}
