//! Queries the endpoints of a machine's members.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use kvorum_http::{Framing, ResponseHead};

use super::MachineStatus;
use crate::admin::query::CACHE_TTL;

/// A member whose reactor is stuck responds after 0.6 s, and a Kubernetes probe waits for 1 s.
const RESPONSE_MAX: Duration = Duration::from_millis(850);

/// The timeouts for connecting, and for reading after the deadline. Neither waits for the member.
const CONNECT_MAX: Duration = Duration::from_millis(50);
const LATE_READ_MAX: Duration = Duration::from_millis(5);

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
        let sent = Vec::from_iter(stale.map(|key| (key, send(key.0, key.1))));
        let received = Vec::from_iter(sent.into_iter().map(|(key, socket)| {
            (key, socket.and_then(|socket| receive(socket, start + RESPONSE_MAX)))
        }));
        for (key, reply) in received {
            let since =
                if let Some((_, Reply::Silent(at))) = self.0.get(&key) { *at } else { start };
            self.0.insert(key, (Instant::now(), reply.unwrap_or(Reply::Silent(since))));
        }
        let reply = |key| self.0[&key].1.clone();
        keys.into_iter().map(|(group, key)| (group, key.map_or(Reply::Down, reply))).collect()
    }
}

fn send(address: SocketAddr, path: &str) -> Option<TcpStream> {
    let mut socket = TcpStream::connect_timeout(&address, CONNECT_MAX).ok()?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).ok().map(|()| socket)
}

/// Reads a response. After the deadline, it still reads one that has arrived.
fn receive(mut socket: TcpStream, deadline: Instant) -> Option<Reply> {
    let timeout = deadline.saturating_duration_since(Instant::now()).max(LATE_READ_MAX);
    socket.set_read_timeout(Some(timeout)).ok()?;
    let mut response = Vec::new();
    socket.read_to_end(&mut response).ok()?;
    let (head, body) = ResponseHead::parse(&response).ok()??;
    let is_complete = matches!(head.framing("GET"), Framing::Length(it) if it == body.len());
    let reply = if head.status == 200 { Reply::Ok } else { Reply::Failed };
    is_complete.then(|| reply(String::from_utf8_lossy(body).into_owned()))
}
