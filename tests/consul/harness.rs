//! Starts servers with a Consul port, and sends them requests.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use serde_json::{Value, json};
use socket2::{Domain, Socket, Type};
use tempfile::TempDir;

use crate::support::cluster::Cluster;
use crate::support::ports::free_address;
use crate::support::process::Process;
use crate::support::server::Server;
use crate::support::{PATIENCE, program, until};

/// Starts a single node.
pub fn node(flags: &[&str]) -> (Server, Api) {
    let api = Api::at(&free_address());
    (Server::start(&[&["--consul-listen", &api.address], flags].concat()), api)
}

/// Starts three voters. Returns them with their Consul ports, in id order.
pub fn cluster(flags: &[&str]) -> (Cluster, [Api; 3]) {
    let mut cluster = Cluster::prepare(3, 0, flags);
    let apis = [(); 3].map(|()| Api::at(&free_address()));
    for (id, api) in (1..).zip(&apis) {
        cluster.start_node_with(id, &["--consul-listen", &api.address]);
    }
    cluster.leader();
    (cluster, apis)
}

/// A real Consul server, whose node has the name that kvorum gives to 127.0.0.1.
pub struct Consul {
    pub api: Api,
    pub dns: String,
    _process: (Process, TempDir),
}

impl Consul {
    /// Starts it, or reports the test as skipped.
    pub fn start() -> Option<Consul> {
        let path = program("consul", "consul")?;
        let [http, dns, server, serf] = [(); 4].map(|()| free_address());
        let port = |address: &str| address.parse::<SocketAddr>().unwrap().port();
        let ports = json!({
            "http": port(&http), "dns": port(&dns), "server": port(&server),
            "serf_lan": port(&serf), "serf_wan": -1, "grpc": -1,
        });
        let config = json!({
            "node_name": "ip-127-0-0-1", "bind_addr": "127.0.0.1", "client_addr": "127.0.0.1",
            "ports": ports, "disable_update_check": true, "connect": { "enabled": false },
            "log_level": "err", "check_update_interval": "0s",
        });
        let directory = TempDir::new().unwrap();
        std::fs::write(directory.path().join("consul.json"), config.to_string()).unwrap();
        let mut command = std::process::Command::new(path);
        command.args(["agent", "-dev", "-config-dir"]).arg(directory.path());
        let (process, api) = (Process::start(&mut command), Api::at(&http));
        until("Consul registers itself", || {
            api.try_call("GET", "health/state/passing", "")
                .filter(|it| it.body.contains("serfHealth"))
        });
        Some(Consul { api, dns, _process: (process, directory) })
    }
}

/// A client of a Consul port, with one connection for each request. Paths omit `/v1/`.
#[derive(Clone)]
pub struct Api {
    pub address: String,
    headers: String,
    host: u8,
}

impl Api {
    pub fn at(address: &str) -> Api {
        Api { address: address.to_owned(), headers: String::new(), host: 1 }
    }

    /// Returns a client that adds a header line.
    pub fn with(&self, header: &str) -> Api {
        Api { headers: format!("{}{header}\r\n", self.headers), ..self.clone() }
    }

    /// Returns a client at 127.0.0.`host`, which is another node.
    pub fn on_host(&self, host: u8) -> Api {
        Api { host, ..self.clone() }
    }

    /// Sends a request, without waiting for its response.
    pub fn begin(&self, method: &str, path: &str, body: impl ToString) -> Option<Pending> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        if self.host != 1 {
            socket.bind(&SocketAddr::from(([127, 0, 0, self.host], 0)).into()).unwrap();
        }
        socket.connect(&self.address.parse::<SocketAddr>().unwrap().into()).ok()?;
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let (mut stream, body) = (TcpStream::from(socket), body.to_string());
        // HTTP/1.0 keeps Consul from sending chunks.
        let (headers, length) = (&self.headers, body.len());
        let head = format!("{method} /v1/{path} HTTP/1.0\r\n{headers}Content-Length: {length}");
        stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).ok()?;
        Some(Pending(BufReader::new(stream)))
    }

    pub fn try_call(&self, method: &str, path: &str, body: impl ToString) -> Option<Answer> {
        self.begin(method, path, body)?.answer()
    }

    #[track_caller]
    pub fn call(&self, method: &str, path: &str, body: impl ToString) -> Answer {
        self.try_call(method, path, body)
            .unwrap_or_else(|| panic!("no response to {method} {path}"))
    }

    #[track_caller]
    pub fn get(&self, path: &str) -> Answer {
        self.call("GET", path, "")
    }

    /// Sends a PUT that must succeed, and returns its JSON.
    #[track_caller]
    pub fn put(&self, path: &str, body: impl ToString) -> Value {
        self.call("PUT", path, body).json()
    }

    /// Creates a session, and returns its id.
    #[track_caller]
    pub fn session(&self, body: impl ToString) -> String {
        self.put("session/create", body)["ID"].as_str().unwrap().to_owned()
    }
}

/// A connection whose responses are not read yet.
pub struct Pending(pub BufReader<TcpStream>);

impl Pending {
    /// Reads the next response. Returns `None` if the connection fails.
    pub fn answer(&mut self) -> Option<Answer> {
        let (mut head, mut body) = (String::new(), Vec::new());
        while !head.ends_with("\r\n\r\n") {
            self.0.read_line(&mut head).ok().filter(|count| *count > 0)?;
        }
        let number = |name| head.lines().find_map(|line| line.strip_prefix(name)?.parse().ok());
        let (length, index) = (number("Content-Length: "), number("X-Consul-Index: ").unwrap_or(0));
        let count = (&mut self.0).take(length.unwrap_or(u64::MAX)).read_to_end(&mut body).ok()?;
        let (status, body) =
            (head.split(' ').nth(1)?.parse().ok()?, String::from_utf8_lossy(&body).into());
        length.is_none_or(|length| length == count as u64).then_some(Answer {
            status,
            index,
            head,
            body,
        })
    }
}

#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    /// `X-Consul-Index`, or 0.
    pub index: u64,
    pub head: String,
    pub body: String,
}

impl Answer {
    /// Returns the body of a successful response; `null` if it is empty.
    #[track_caller]
    pub fn json(&self) -> Value {
        assert_eq!(self.status, 200, "{self:?}");
        if self.body.is_empty() { Value::Null } else { serde_json::from_str(&self.body).unwrap() }
    }
}
