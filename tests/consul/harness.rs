//! Starts servers with a Consul port, and sends them requests.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use serde_json::{Value, json};
use socket2::{Domain, Socket, Type};
use tempfile::TempDir;

use crate::support::cluster::{Cluster, Place};
use crate::support::http::metric;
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

/// Starts voters that also serve metrics. They keep both ports when they restart.
pub fn monitored<const N: usize>(flags: &[&str]) -> (Cluster, [Member; N]) {
    let members =
        [(); N].map(|()| Member { api: Api::at(&free_address()), monitor: free_address() });
    let places = members.iter().map(|Member { api, monitor }| Place {
        arguments: vec![
            format!("--consul-listen={}", api.address),
            format!("--http-listen={monitor}"),
        ],
        ..Place::free()
    });
    let mut cluster = Cluster::prepare_at(places.collect(), N, flags);
    (1..=N).for_each(|id| cluster.start_node(id));
    cluster.leader();
    (cluster, members)
}

/// The Consul port and the monitoring endpoint of a node.
pub struct Member {
    pub api: Api,
    monitor: String,
}

impl Member {
    /// Waits for the value of a metric, whose name omits `kvorum_consul_`.
    pub fn await_metric(&self, name: &str, value: u32) {
        let name = format!("kvorum_consul_{name}");
        until(&format!("{name} is {value}"), || {
            (metric(&self.monitor, &name) == Some(value.into())).then_some(())
        });
    }

    /// Sends the node's only blocking queries, and returns once all wait. Each path has a `?`.
    pub fn block<const N: usize>(&self, paths: [&str; N]) -> [Pending; N] {
        self.block_at(paths, paths.map(|path| self.api.get(path).index))
    }

    /// Like [`block`](Self::block), with an index for each path.
    pub fn block_at<const N: usize>(&self, paths: [&str; N], indexes: [u64; N]) -> [Pending; N] {
        self.await_metric("blocking_queries", 0);
        let queries = std::array::from_fn(|at| {
            self.api.begin("GET", &format!("{}&index={}", paths[at], indexes[at]), "").unwrap()
        });
        self.await_metric("blocking_queries", N.try_into().unwrap());
        queries
    }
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

    /// Opens a connection, and sends any text.
    pub fn open(&self, text: &str) -> Option<Pending> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        if self.host != 1 {
            socket.bind(&SocketAddr::from(([127, 0, 0, self.host], 0)).into()).unwrap();
        }
        socket.connect(&self.address.parse::<SocketAddr>().unwrap().into()).ok()?;
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        (&socket).write_all(text.as_bytes()).ok()?;
        Some(Pending(BufReader::new(socket.into())))
    }

    /// Sends a request, without waiting for its response.
    pub fn begin(&self, method: &str, path: &str, body: impl ToString) -> Option<Pending> {
        let body = body.to_string();
        // HTTP/1.0 keeps Consul from sending chunks.
        let (headers, length) = (&self.headers, body.len());
        let head = format!("{method} /v1/{path} HTTP/1.0\r\n{headers}Content-Length: {length}");
        self.open(&format!("{head}\r\n\r\n{body}"))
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
    pub fn send(&mut self, text: &str) {
        self.0.get_mut().write_all(text.as_bytes()).unwrap();
    }

    /// Asserts the status of the next response, and a part of its body.
    #[track_caller]
    pub fn assert_next(&mut self, status: u16, part: &str) {
        let answer = self.answer().expect("a response arrives");
        assert!(answer.status == status && answer.body.contains(part), "{answer:?}");
    }

    /// Asserts that the server closes the connection without further output.
    #[track_caller]
    pub fn assert_closed(mut self) {
        assert_eq!(self.0.fill_buf().unwrap(), b"");
    }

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
