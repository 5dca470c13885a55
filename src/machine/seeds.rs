//! The servers through which a store is reached.

use std::time::Duration;

use kvorum_client::{Client, Error, Options, Quorum};

use crate::polling::ask_all;

/// The timeout for checking that the servers belong to one cluster.
const CHECK_TIMEOUT: Duration = Duration::from_millis(300);

/// The timeout for finding out which group a server belongs to.
const MAP_TIMEOUT: Duration = Duration::from_secs(2);

/// The servers to contact first, which may belong to several groups of a store.
#[derive(Clone)]
pub struct Seeds {
    /// Each is `HOST:PORT` or a path.
    pub servers: Vec<String>,
    /// The options of all connections to the store.
    pub options: Options,
}

impl Seeds {
    /// Returns the servers, or those of one group if they belong to several groups of a store.
    pub fn of_one_group(&self) -> Result<Vec<String>, Error> {
        self.check_clusters()
            .map(|()| self.servers.clone())
            .or_else(|error| self.first_group(error))
    }

    /// Fails if the servers that answer promptly belong to different clusters.
    pub fn check_clusters(&self) -> Result<(), Error> {
        if self.servers.len() == 1 {
            return Ok(());
        }
        let options = Options { timeout: CHECK_TIMEOUT, ..self.options.clone() };
        match Client::connect_to_all(&self.servers, options) {
            Err(error) if error.is_of_another_cluster() => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns the servers of the first group that responds, if the only cause of `error` is that
    /// the servers belong to several groups of one store.
    pub fn first_group(&self, error: Error) -> Result<Vec<String>, Error> {
        if !error.is_of_another_cluster() {
            return Err(error);
        }
        let options = self.options.clone();
        let timeout = options.timeout.min(MAP_TIMEOUT);
        let options = Options { timeout, read_quorum: Some(Quorum::Count(1)), ..options };
        let maps = ask_all(self.servers.clone(), |server| {
            let map = Client::unrouted([server], options.clone()).and_then(|it| it.shard_map());
            map.map(|map| map.map(|map| (map.store, map.own)))
        });
        let places: Vec<_> = maps.into_iter().filter_map(|(at, it)| Some((at, it.ok()?))).collect();
        let Some(&(_, Some(first))) = places.first() else { return Err(error) };
        if !places.iter().all(|(_, place)| place.is_some_and(|(store, _)| store == first.0)) {
            return Err(error);
        }
        Ok(places.into_iter().filter(|(_, it)| *it == Some(first)).map(|(at, _)| at).collect())
    }
}
