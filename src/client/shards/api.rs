//! Access to the map and to single groups.

use std::sync::Arc;
use std::time::Instant;

use kvorum_protocol::shards::{Map, ROOT};

use crate::client::Client;
use crate::error::{Cause, Error};
use crate::options::Options;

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
}

fn is_unsupported(error: &Error) -> bool {
    matches!(error.cause(), Cause::UnknownCommand | Cause::CommandFailed | Cause::BadRequest)
}
