//! The etcd port: limits, users, TLS and the JSON gateway.

mod frames;
mod gateway;
mod limits;
mod pipeline;
mod probes;
mod users;

use kvorum_etcd::messages::{WatchAction, WatchCreateRequest, WatchRequest, WatchResponse};
use kvorum_migrate::etcd::{Call, Client, Error};

use crate::harness::{connect, open_watch};
use crate::support::resp::Resp;
use crate::support::server::Server;

/// A single node with an etcd port.
struct Node {
    server: Server,
    endpoint: String,
}

impl Node {
    fn start(arguments: &[&str]) -> Node {
        let server = Server::start(&[&["--etcd-listen=127.0.0.1:0"], arguments].concat());
        Node { endpoint: server.status("etcd"), server }
    }

    fn client(&self) -> Client {
        connect(&self.endpoint)
    }

    /// Sends a Redis command, and returns its reply.
    fn redis(&self, command: &str) -> String {
        redis(self.server.address(), command)
    }
}

fn redis(address: &str, command: &str) -> String {
    let mut resp = Resp::connect(address);
    resp.send(&command.split(' ').collect::<Vec<_>>());
    resp.next().trim_end().to_owned()
}

/// Returns the gRPC code of a call.
#[track_caller]
fn code<T>(result: Result<T, Error>) -> u32 {
    result.map_or_else(|error| error.status().unwrap_or_else(|| panic!("{error}")).0, |_| 0)
}

/// Opens a stream with one watch, and returns it with its first response.
fn watch(
    client: &Client,
    request: WatchCreateRequest,
) -> (Call<WatchRequest, WatchResponse>, WatchResponse) {
    let mut stream = open_watch(client, [WatchAction::Create(request)]);
    let created = stream.receive().unwrap().unwrap();
    assert!(created.created);
    (stream, created)
}
