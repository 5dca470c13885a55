//! Access to the map and to single groups.

use std::sync::Arc;
use std::time::Instant;

use kvorum_protocol::Op;
use kvorum_protocol::command::Call;
use kvorum_protocol::shards::{Map, ROOT, StepError};

use crate::calls::Calls;
use crate::client::Client;
use crate::error::{Cause, Error, ErrorKind};
use crate::options::Options;
use crate::reply::Reply;
use crate::value::Value;

impl Client {
    /// Fetches the groups and their slots, as the group of the client's servers has them. While
    /// that group is down, another one answers. Returns `None` if the cluster is not sharded.
    ///
    /// # Errors
    /// No group answered in time.
    pub fn shard_map(&self) -> Result<Option<Map>, Error> {
        let calls = self.calls();
        if self.cluster.store.get().is_some() {
            let routed = calls.routed(Instant::now())?;
            return routed.fetch_any_map().map(Some);
        }
        let map = match calls.direct().fetch_map() {
            Ok((_, map)) => map,
            // The release or the cluster version has no sharding.
            Err(error) if is_unsupported(&error) && !self.cluster.home.is_sharded() => None,
            Err(error) => return Err(error),
        };
        if self.cluster.routes {
            calls.adopt(map.as_ref());
        }
        Ok(map)
    }

    /// Returns a client of one group, which does not route: a call may have keys of several slots,
    /// `list`, `scan` and watches cover only that group, and `MOVED` is an error. A cluster that is
    /// not sharded counts as group 1.
    ///
    /// # Errors
    /// The store has no such group, the map could not be fetched, or this is a client of one group.
    pub fn group(&self, number: u32) -> Result<Client, Error> {
        if !self.cluster.routes {
            return Err(Error::wrong_usage("a client of one group cannot reach other groups"));
        }
        let known = || self.cluster.store.get()?.view().groups.get(&number).cloned();
        if known().is_none() && self.shard_map()?.is_none() && number == ROOT {
            return Ok(self.pinned());
        }
        let message = || format!("the store has no group {number}; see `kvorum shard list`");
        Ok(Client { cluster: known().ok_or_else(|| Error::wrong_usage(&message()))? })
    }

    /// Like [`group`](Client::group), for the group of these servers. Contacts no server before the
    /// first call.
    ///
    /// # Errors
    /// As [`new`](Client::new).
    #[doc(hidden)]
    pub fn unrouted<S: AsRef<str>>(
        servers: impl IntoIterator<Item = S>,
        options: Options,
    ) -> Result<Client, Error> {
        Ok(Client::new(servers, options)?.pinned())
    }

    fn pinned(&self) -> Client {
        let seed = &self.cluster;
        Client { cluster: Arc::new(seed.pinned(0, seed.fork_router(), seed.home.aware())) }
    }

    /// [`Calls::step`] under the client's options.
    ///
    /// # Errors
    /// As [`Calls::step`].
    #[doc(hidden)]
    pub fn step(&self, call: &[u8]) -> Result<Vec<u8>, StepError> {
        self.calls().step(call)
    }
}

impl Calls<'_> {
    /// Sends the result of `Envelope::encode_call` as a write, and returns the reply string. With
    /// [`Options::exactly_once`], the step is resent in a session until the timeout. Without, it is
    /// not resent once it may have arrived.
    ///
    /// # Errors
    /// The group's error. Timeouts, network errors and rejected logins are [`StepError::Retry`].
    #[doc(hidden)]
    pub fn step(&self, call: &[u8]) -> Result<Vec<u8>, StepError> {
        let call = Call::decode(call).map_err(|error| StepError::Refused(error.to_string()))?;
        let value = match self.direct().write(Op::Call(call)).map_err(|it| step_error(&it))? {
            Reply::Value { value, .. } => Value::decode(&value),
            _ => None,
        };
        match value {
            Some(Value::Bytes(bytes)) => Ok(bytes),
            Some(Value::Status(word)) => Ok(word.into_bytes()),
            Some(Value::Error(words)) if words.starts_with("REPLYGONE") => {
                Err(StepError::Retry(words))
            }
            Some(Value::Error(words)) => Err(StepError::parse(&words)),
            _ => Err(StepError::Retry(Cause::WrongAnswer.to_string())),
        }
    }
}

fn is_unsupported(error: &Error) -> bool {
    matches!(error.cause(), Cause::UnknownCommand | Cause::CommandFailed | Cause::BadRequest)
}

fn step_error(error: &Error) -> StepError {
    // A group accepts the password of the store only once it has applied `Join`.
    let is_final = error.kind() == ErrorKind::WrongUsage && !error.is_lasting();
    match error.cause() {
        Cause::MemoryLimit => StepError::Refused(error.to_string()),
        _ if is_final => StepError::Refused(error.to_string()),
        _ => StepError::Retry(error.to_string()),
    }
}
