//! Queries the endpoints of a machine's members.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use std::{io, thread};

use ureq::Agent;

use super::MachineStatus;
use crate::admin::query::CACHE_TTL;

/// A member whose reactor is stuck responds after 0.6 s, and a Kubernetes probe waits for 1 s.
const RESPONSE_MAX: Duration = Duration::from_millis(850);

/// The result of a query.
#[derive(Clone)]
pub enum Reply {
    /// The body of a response with status 200.
    Ok(String),
    /// The body of any other response.
    Failed(String),
    /// The member has not responded to any query since this time.
    Silent(Instant),
    /// The member is not running.
    Down,
}

/// The replies by group.
pub type Replies = BTreeMap<u32, Reply>;

impl Reply {
    pub fn body(&self) -> Option<&str> {
        if let Reply::Ok(body) = self { Some(body) } else { None }
    }
}

/// The last reply to each query, with the time at which the query ended.
#[derive(Default)]
pub struct Cache(BTreeMap<(SocketAddr, &'static str), (Instant, Reply)>);

impl Cache {
    /// Queries a path in each of several groups at once. Requests that have arrived during a query
    /// share its result, so their timeouts do not add up.
    pub fn fetch(
        &mut self,
        machine: &MachineStatus,
        queries: impl IntoIterator<Item = (u32, &'static str)>,
        arrived_at: Instant,
    ) -> Replies {
        self.0.retain(|key, _| machine.processes.values().any(|it| it.address == Some(key.0)));
        let key = |(group, path)| (group, machine.process(group).address.map(|it| (it, path)));
        let (keys, start) = (BTreeMap::from_iter(queries.into_iter().map(key)), Instant::now());
        let stale = keys.values().flatten().copied();
        let stale =
            stale.filter(|key| self.0.get(key).is_none_or(|it| it.0 + CACHE_TTL < arrived_at));
        let spawn = |(address, path)| thread::Builder::new().spawn(move || get(address, path));
        let running = Vec::from_iter(stale.map(|key| (key, spawn(key))));
        let received = Vec::from_iter(
            running
                .into_iter()
                .map(|(key, query)| (key, query.ok().and_then(|it| it.join().ok()?))),
        );
        for (key, reply) in received {
            let since =
                if let Some((_, Reply::Silent(at))) = self.0.get(&key) { *at } else { start };
            self.0.insert(key, (Instant::now(), reply.unwrap_or(Reply::Silent(since))));
        }
        let reply = |key| self.0[&key].1.clone();
        keys.into_iter().map(|(group, key)| (group, key.map_or(Reply::Down, reply))).collect()
    }
}

fn get(address: SocketAddr, path: &str) -> Option<Reply> {
    let config = Agent::config_builder()
        .proxy(None)
        .http_status_as_error(false)
        .timeout_connect(Some(RESPONSE_MAX))
        .timeout_per_read(Some(RESPONSE_MAX));
    let response = config.build().new_agent().get(format!("http://{address}{path}")).call().ok()?;
    let reply = if response.status() == 200 { Reply::Ok } else { Reply::Failed };
    io::read_to_string(response.into_body().into_reader()).ok().map(reply)
}
